//! The protocols of ringkv: bytes to requests and replies, and back. The crate does no I/O. It is internal to ringkv and has no stable API.
//!
//! A native request passes these in order; `docs/reference/protocol.md` spells out every byte:
//!
//! 1. [`frame::FrameReader`] cuts a stream into frames.
//! 2. [`native::decode_request`] reads a frame as a [`command::Request`], which holds a [`command::Command`].
//! 3. [`native::encode_reply`] writes the [`command::Reply`].
//!
//! A client routes by [`routes`] and [`commands`], repeats writes under a [`call_id`], and sends a [`transaction`] as one call.
//!
//! A Redis request is cut into [`resp::Args`] by [`resp::RequestReader`], and answered through [`resp::Answer`]. `reply` reads such answers
//! for a client.
//!
//! The modules `peer*` are the messages between the cores of different nodes, and `relay` those to the databases of a cluster. `fuzz` has
//! the entry points that must survive any input.

pub mod call;
pub mod call_id;
pub mod command;
pub mod commands;
pub mod frame;
pub mod fuzz;
// Its bytes are stable, but its Rust items are not.
#[doc(hidden)]
pub mod key_map;
mod lists;
pub mod native;
pub mod number;
pub mod peer;
mod peer_body;
pub mod peer_hello;
pub mod peer_moves;
pub mod peer_repair;
pub mod peer_stream;
pub mod relay;
pub mod reply;
pub mod resp;
pub mod routes;
pub mod transaction;

#[cfg(test)]
mod peer_repair_tests;
#[cfg(test)]
mod peer_tests;
#[cfg(test)]
mod routing_tests;
#[cfg(test)]
mod tests;
