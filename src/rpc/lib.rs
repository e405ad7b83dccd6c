//! What controllers, routers and operators say to each other: clients, and the conversion between wire and domain types.
//! The services are in `pilothouse-controller`.
//!
//! | module | what it is |
//! |---|---|
//! | [`list_codec`] | encodes controller lists, and checks each encoding as a router would |
//! | [`convert`] | converts all other messages |
//! | [`errors`], [`status`] | why a controller refuses something, and how gRPC says it |
//! | [`client`] | the client for operators |
//! | [`fleet`] | filters and counts routers |
//! | `problems` | what needs repair, for `check` and the dashboard |
//! | `readiness` | whether a server is ready, from a status and its trials |
//! | [`session`] | the state of a router's session |
//! | [`join_token`] | the text form of a join token |
//! | [`view`] | how current a response to an operator is |

pub mod client;
pub mod convert;
pub mod errors;
pub mod fleet;
pub mod join_token;
pub mod list_codec;
pub mod problems;
pub mod readiness;
pub mod session;
pub mod status;
pub mod view;
