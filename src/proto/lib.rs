//! The generated messages and services of `proto/`. The modules `codec`, `elements` and `encoded` are not generated.
#![allow(
    clippy::too_many_lines,
    missing_docs,
    reason = "generated; the .proto files carry the documentation"
)]
#![allow(
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::unwrap_used,
    unreachable_pub,
    reason = "generated"
)]

pub mod codec;
pub mod elements;
#[doc(hidden)]
pub mod encoded;

macro_rules! package {
    ($(#[$doc:meta])* $name:ident, $package:literal) => {
        $(#[$doc])*
        pub mod $name {
            // The nesting is the generated code's: it names its neighbours by package.
            #[doc(hidden)]
            pub mod v1 {
                tonic::include_proto!($package);
            }
            pub use v1::*;
        }
    };
}

package!(
    /// The router protocol.
    router, "pilothouse.router.v1"
);
package!(
    /// The operators' protocol.
    admin, "pilothouse.admin.v1"
);
package!(
    /// Raft between controllers.
    peer, "pilothouse.peer.v1"
);
package!(
    /// Everything else between controllers.
    relay, "pilothouse.relay.v1"
);
package!(
    /// Issues certificates to routers that have a join token.
    enrolment, "pilothouse.enrolment.v1"
);
package!(
    /// What controllers write to disk.
    store, "pilothouse.store.v1"
);

/// The key of the metadata with the stable code of a refusal.
pub const REASON_KEY: &str = "pilothouse-reason";

/// Descriptors of all of the above, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
