//! HTTP: [`serve`] is the server of a process, `client` sends single requests to other servers.

#[cfg(feature = "alerts")]
pub mod client;
#[cfg(feature = "alerts")]
mod request_first;
#[cfg(feature = "http")]
mod server;

use tokio::io::{AsyncRead, AsyncWrite};

#[cfg(feature = "http")]
pub use server::{AliasKey, Client};
#[cfg(feature = "http")]
pub use server::{CONNECTIONS_MAX, HttpService, Incoming, serve, serve_callers, tcp, unix};

/// A connection of any transport.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> ByteStream for T {}
