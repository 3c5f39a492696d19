//! `ringkv database`: where the keys of a Redis database lie.

use super::Word;
use crate::target::{StatusFlags, TargetFlags};
use clap::{Args, Subcommand};
use ringkv_base::limits::DATABASES;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

#[derive(Subcommand)]
pub(super) enum DatabaseVerb {
    /// Spread the keys of a database over all cores, or only those with a prefix
    Spread {
        #[command(flatten)]
        change: Change,
        prefix: Option<OsString>,
        /// Also spread the keys of known job queues, which are otherwise kept together
        #[arg(long)]
        queues_too: bool,
    },
    /// Keep all keys with a prefix on one core; `jobs:*:` makes a group of each name in the place of the star
    Together {
        #[command(flatten)]
        change: Change,
        prefix: OsString,
    },
    /// Bring the keys back to the database's own core, or only those with a prefix; this also undoes a move that is under way
    Gather {
        #[command(flatten)]
        change: Change,
        prefix: Option<OsString>,
    },
    /// Correct each collection whose count and elements disagree, in one database, or in all and in the strict namespaces
    Mend {
        #[arg(value_name = "N", value_parser = number())]
        number: Option<u8>,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Compare the replicas of all databases and strict namespaces, and name the keys that differ
    Compare {
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Print the rules, the keys on each core, and the commands that cross cores
    Show {
        #[arg(value_name = "N", value_parser = number())]
        number: Option<u8>,
        #[command(flatten)]
        target: StatusFlags,
    },
}

#[derive(Args)]
pub(super) struct Change {
    /// The database
    #[arg(value_name = "N", value_parser = number())]
    number: u8,
    /// Return at once; the keys move anyway
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: TargetFlags,
}

fn number() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(0..i64::from(DATABASES))
}

impl DatabaseVerb {
    pub(super) fn word(self, json: &mut bool) -> (TargetFlags, Word) {
        let (action, Change { number, no_wait, target }, prefix, is_only) = match self {
            DatabaseVerb::Spread { change, prefix, queues_too } => ("spread", change, prefix, queues_too),
            DatabaseVerb::Together { change, prefix } => ("together", change, Some(prefix), false),
            DatabaseVerb::Gather { change, prefix } => ("gather", change, prefix, false),
            DatabaseVerb::Mend { number, target } => return (target, Word::Mend { number }),
            DatabaseVerb::Compare { target } => return (target, Word::Compare),
            DatabaseVerb::Show { number, target } => {
                return (target.split(json), Word::Database { change: Vec::new(), number, waits: false });
            }
        };
        let mut change = vec![action.into(), number.to_string().into(), prefix.unwrap_or_default().into_vec()];
        change.extend(is_only.then(|| "only".into()));
        (target, Word::Database { change, number: Some(number), waits: !no_wait })
    }
}
