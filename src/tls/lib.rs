//! TLS 1.2 and 1.3 by rustls, without sockets. This crate is internal to ringkv and has no stable API.
//!
//! 1. [`pem`] reads certificates and keys. For a node, `node::Credentials` checks them, and `issue` makes new ones.
//! 2. [`session::Session`] is one connection. It turns plain bytes into records and back.
//! 3. [`pipe::Secured`] does that over any stream, and [`pipe::Pipe`] holds the bytes in between.

#[cfg(feature = "server")]
mod caller;
#[cfg(feature = "server")]
pub mod issue;
#[cfg(feature = "server")]
pub mod node;
pub mod pem;
pub mod pipe;
pub mod session;
#[cfg(all(test, feature = "server"))]
mod tests;
#[cfg(feature = "server")]
mod x509;
