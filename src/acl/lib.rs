//! Users and their permissions, modelled on the ACL of Redis 7.4. The same rules apply on every port of a node.
//!
//! The crate only decides: it does no I/O and reads no clock. It is internal to ringkv and has no stable API.
//!
//! # Main types
//!
//! - [`UserTable`](table::UserTable) holds all users. Nodes merge their tables user by user, and the later change wins.
//! - [`User`](user::User) has password hashes and one or more selectors.
//! - [`Selector`](selector::Selector) is one set of rules for commands, keys, channels and namespaces.
//! - [`Right`](rights::Right) says which places and keys an operation reaches. Each operation has one.
//! - [`Meter`](meter::Meter) says when the next request of a user with limits may run.
//! - [`Audit`](audit::Audit) holds the entries of the audit log until they are written.
//! - [`Log`](log::Log) records denied requests and failed logins for ACL LOG.
//!
//! # Order of calls
//!
//! 1. At the start, `UserTable::merge` reads the stored users, and `UserTable::load_file` reads an aclfile.
//! 2. When a client authenticates, `UserTable::log_in` returns its [`UserId`].
//! 3. For a request, `UserTable::get` finds the user, and `User::check` allows the request if one selector allows all of it. Otherwise it
//!    returns a [`Denial`](selector::Denial), which the caller records with `Log::add`.
//! 4. ACL SETUSER applies rules with `User::with` and stores the result with `UserTable::set`. `UserTable::encode` gives the bytes for the
//!    disk and for other nodes.

pub mod audit;
pub mod commands;
pub mod files;
pub mod log;
pub mod meter;
mod patterns;
pub mod rights;
pub mod selector;
pub mod table;
#[cfg(test)]
mod tests;
pub mod user;

/// Names a user from its creation to its deletion. A new user of the same name has another.
pub type UserId = u64;
/// The user `default`.
pub const DEFAULT: UserId = 0;
/// The node itself, which may do everything.
pub const NODE: UserId = u64::MAX;
