//! The log filter of this process, which operators can replace while it runs. It is global, because the log is.

use parking_lot::Mutex;

/// Puts a filter into effect, or says why it is invalid.
type Apply = Box<dyn Fn(&str) -> Result<(), String> + Send>;

static FILTER: Mutex<Option<(String, Apply)>> = Mutex::new(None);

/// Records the filter with which the log was started, and how to replace it.
pub fn install(filter: &str, apply: impl Fn(&str) -> Result<(), String> + Send + 'static) {
    *FILTER.lock() = Some((filter.to_owned(), Box::new(apply)));
}

/// The filter in effect; `None` in a program that sets up its own log.
pub fn current() -> Option<String> {
    FILTER.lock().as_ref().map(|(filter, _)| filter.clone())
}

/// Replaces the filter, and returns the previous one.
///
/// # Errors
/// The reason why the filter is invalid. The previous one then stays.
pub fn replace(filter: &str) -> Result<String, String> {
    let mut installed = FILTER.lock();
    let (current, apply) = installed.as_mut().ok_or("this program sets up its own log")?;
    apply(filter)?;
    Ok(std::mem::replace(current, filter.to_owned()))
}
