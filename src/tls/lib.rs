//! TLS 1.2 and 1.3 by rustls, without sockets. `session` turns bytes into records and back, and `pipe` does that over any stream. `pem`
//! reads certificates and keys, `node` checks those of a node, and `issue` makes new ones.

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
