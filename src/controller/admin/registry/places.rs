//! Limits the streams of one controller.

use std::sync::Arc;

use parking_lot::Mutex;

use pilothouse_domain::access::Caller;
use pilothouse_domain::ids::AdminId;
use pilothouse_domain::principal::Role;
use pilothouse_rpc::errors::AdminError;

/// Most streams. With a connection each, they leave half of the admin port to other requests.
const STREAMS_MAX: usize = 128;
/// Most streams of one viewer, so that a faulty program does not lock out the others.
const STREAMS_PER_VIEWER_MAX: usize = 32;

/// The viewer of each open stream; `None` for an admin.
#[derive(Default)]
pub(super) struct Places(Mutex<Vec<Option<AdminId>>>);

/// Counts a stream until it is dropped.
pub(super) struct Place {
    places: Arc<Places>,
    viewer: Option<AdminId>,
}

impl Places {
    pub(super) fn take(self: &Arc<Self>, caller: &Caller) -> Result<Place, AdminError> {
        let viewer = match caller.role() {
            Some(Role::Viewer(viewer)) => Some(viewer.clone()),
            _ => None,
        };
        let mut taken = self.0.lock();
        if taken.len() >= STREAMS_MAX {
            return Err(AdminError::TooManyStreams {
                limit: STREAMS_MAX,
                of_viewer: false,
            });
        }
        if viewer.is_some() && taken.iter().filter(|other| **other == viewer).count() >= STREAMS_PER_VIEWER_MAX {
            return Err(AdminError::TooManyStreams {
                limit: STREAMS_PER_VIEWER_MAX,
                of_viewer: true,
            });
        }
        taken.push(viewer.clone());
        let places = self.clone();
        Ok(Place { places, viewer })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.0.lock();
        if let Some(own) = taken.iter().position(|viewer| *viewer == self.viewer) {
            taken.swap_remove(own);
        }
    }
}
