//! A shared pointer that shortens the build.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// An `Arc<T>` behind a trait object, which is `Send` and `Sync` by its type.
///
/// Otherwise the compiler proves both through every type inside `T`, again for each future that holds the pointer. So
/// use it for the large parts of a handle that many futures hold. Each access costs an indirect call.
pub struct OpaqueArc<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> OpaqueArc<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for OpaqueArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}

impl<T> Clone for OpaqueArc<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: Default + Send + Sync + 'static> Default for OpaqueArc<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T: fmt::Debug> fmt::Debug for OpaqueArc<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, formatter)
    }
}
