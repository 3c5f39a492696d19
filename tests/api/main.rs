//! Programs that were written for the last release still compile. There is nothing to run.
//!
//! `released` uses what `ringkv` exports with the features `client` and `tokio`. Its module `client` is the crate `ringkv-client`.

#[rustfmt::skip]
mod released;

#[expect(unused_imports, reason = "the import is the check")]
use ringkv_client::{Command, Compression, Condition, Durability, ErrorCode, Level, LevelsAsked, NamespaceId, Version};

const _: fn(ringkv::client::Client) -> ringkv_client::Client = |client| client;
