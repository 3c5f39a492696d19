//! What the command line says about siblings, conflict policies and merge functions.

use super::command::{Input, Namespaces, path};
use super::target::{StatusFlags, TargetFlags};
use clap::{Args, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

/// A request of the shell client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflicts {
    Siblings {
        key: Vec<u8>,
    },
    /// Without a value it deletes what was read.
    Resolve {
        key: Vec<u8>,
        context: String,
        value: Option<Input>,
        ttl: Option<Duration>,
    },
    Create {
        namespace: Namespaces,
        policy: String,
        redis_database: Option<u8>,
    },
    Database {
        name: String,
        number: Option<u8>,
    },
    Functions,
    /// Without a file it is removed.
    Function {
        name: String,
        file: Option<PathBuf>,
    },
}

/// A function and examples.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct MergeTest {
    /// A file with Lua, or max, min, longest, union or json
    #[arg(value_parser = path())]
    pub function: PathBuf,
    /// Two to twelve values
    #[arg(required = true, num_args = 2..=12, allow_negative_numbers = true)]
    pub examples: Vec<String>,
}

#[derive(Subcommand)]
pub(super) enum MergeVerb {
    /// Try a function on examples for the laws that it needs; no node is asked
    Test(MergeTest),
    /// Store a Lua function, or replace it. It finds KEY and VALUES, the oldest first, and returns a string
    Store {
        name: String,
        #[arg(value_parser = path())]
        file: PathBuf,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Remove a function that no namespace uses
    Delete {
        name: String,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Print the names of all functions
    List(StatusFlags),
}
