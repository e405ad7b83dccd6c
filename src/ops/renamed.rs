//! Names of version 0.2 that programs with an embedded router used.

use tokio_util::sync::CancellationToken;

use crate::events::{Events, NumberedEvent};
use crate::health::service_manager::{NotifierHandle, ReadySignal, ServiceManager, ServiceStatus};

#[cfg(feature = "http")]
#[deprecated(note = "use `HttpService`")]
pub type Surface = crate::http::HttpService;
#[deprecated(note = "use `ReadySignal`")]
pub type Ready = ReadySignal;
#[deprecated(note = "use `ServiceStatus`")]
pub type Vitals = ServiceStatus;

#[deprecated(note = "use `service_manager`")]
pub mod supervisor {
    pub use crate::health::service_manager::{
        NotifierHandle as Attended, ReadySignal as Ready, ServiceManager as Supervisor, ServiceStatus as Vitals,
    };
}

impl ServiceManager {
    #[doc(hidden)]
    #[deprecated(note = "use `from_env`")]
    #[must_use]
    pub fn of_this_process() -> Self {
        Self::from_env()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `notify_in_background`")]
    pub fn attend(self, stop: CancellationToken) -> (ReadySignal, NotifierHandle) {
        self.notify_in_background(stop)
    }
}

impl NotifierHandle {
    #[doc(hidden)]
    #[deprecated(note = "use `finish`")]
    pub async fn ended(self) {
        self.finish().await;
    }
}

impl ReadySignal {
    #[doc(hidden)]
    #[deprecated(note = "use `notify`")]
    pub fn serving(self, status: ServiceStatus) {
        self.notify(status);
    }
}

impl Events {
    #[doc(hidden)]
    #[deprecated(note = "use `active_conditions`")]
    #[must_use]
    pub fn lasting(&self) -> Vec<NumberedEvent> {
        self.active_conditions()
    }
}
