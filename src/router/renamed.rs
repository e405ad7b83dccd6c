//! Names of version 0.2, so that programs that embed it still compile. Other such names stand beside their successors.
#![allow(missing_docs, reason = "each names its successor")]

use crate::agent::{Agent, AgentParts};
use pilothouse_ops::ServiceStatus;

#[deprecated(note = "use `AgentParts`")]
pub type Parts = AgentParts;

impl Agent {
    #[doc(hidden)]
    #[deprecated(note = "use `service_status`")]
    #[must_use]
    pub fn vitals(&self) -> ServiceStatus {
        self.service_status()
    }

    #[cfg(feature = "http")]
    #[doc(hidden)]
    #[deprecated(note = "use `http_service`")]
    #[must_use]
    pub fn surface(&self) -> pilothouse_ops::HttpService {
        self.http_service()
    }
}

#[deprecated(note = "use `list_store`")]
pub mod generations {
    pub use crate::list_store::{
        Disk, FileDefect as Unusable, FileState, FileView, FloorPolicy as Floors, Generation, HostDisk, Inspection,
        ListStore as Generations, ListView, OpenError, QuarantinedFile as SetAside, RESERVE_MAX,
        RegistrationId as Registered, ReserveController as Reserved, SaveError, SavedState as Loaded, Trust,
        TrustChange as Trusted, TrustError, inspect, trust,
    };
}

#[deprecated(note = "use `telemetry`")]
pub mod instruments {
    pub use crate::reporting::telemetry::Telemetry as Instruments;
}

#[cfg(feature = "http")]
#[deprecated(note = "use the function `listen` of the crate")]
pub mod listen {
    pub use crate::http::listen;
}
