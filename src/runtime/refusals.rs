//! Why a node refuses requests or clients, counted by reason.
//!
//! Each reason is one row of `REASONS`: its label in `ringkv_refused_total`, and what the operator's page says about it.
//! `scripts/alerts.yml` has an alert for each, with the same remedy. What only the sender can mend, such as a key that is too long, is
//! not among them.

use ringkv_base::metrics::{Meaning, Report, counter};
use ringkv_wire::command::ErrorCode;
use std::cell::Cell;

/// Its number is its place in `REASONS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Stopped,
    DiskFull,
    Damaged,
    Maxmemory,
    Overloaded,
    Connections,
    NoPassword,
    Credentials,
    Protocol,
    Replicas,
    NoLeader,
    NoNamespace,
    Late,
}

/// What there is to say about a reason.
#[derive(Debug)]
pub struct Row {
    pub reason: Reason,
    /// The label of the metric.
    pub name: &'static str,
    /// What an operator is told, and what helps.
    pub what: &'static str,
    pub remedy: &'static str,
}

const fn row(reason: Reason, name: &'static str, what: &'static str, remedy: &'static str) -> Row {
    Row { reason, name, what, remedy }
}

/// In the order in which the page shows them.
pub static REASONS: [Row; 13] = [
    row(
        Reason::Stopped,
        "stopped",
        "Writes are refused: the disk or the data folder failed.",
        "See the node's log, mend the disk, and start the node again. ringkv verify checks the folder.",
    ),
    row(
        Reason::DiskFull,
        "disk_full",
        "Writes are refused: the disk is full.",
        "Make room on the disk, or delete keys. Reads and deletes go on.",
    ),
    row(
        Reason::Damaged,
        "damaged",
        "Requests fail: data on the disk cannot be read.",
        "See the disk's errors in the system log, and repair the data: ringkv verify shows how much is damaged.",
    ),
    row(
        Reason::Maxmemory,
        "maxmemory",
        "Writes of Redis clients are refused: a database has reached its maxmemory.",
        "Raise maxmemory, delete keys, or choose a maxmemory-policy that removes keys.",
    ),
    row(
        Reason::Overloaded,
        "overloaded",
        "Requests are refused: too many are under way.",
        "Send fewer at once, or add cores. In a cluster, add a node.",
    ),
    row(
        Reason::Connections,
        "connections",
        "Clients are refused: too many are connected.",
        "Let programs share connections in a pool, and close idle ones with --idle-seconds.",
    ),
    row(
        Reason::NoPassword,
        "no_password",
        "Redis clients on other machines are refused: this node has no password.",
        "Start the node with --redis-password-file.",
    ),
    row(
        Reason::Credentials,
        "credentials",
        "Clients are refused: their secret or password is missing or wrong.",
        "Give them the secret of --secret-file, and Redis clients the password of --redis-password-file.",
    ),
    row(
        Reason::Protocol,
        "protocol",
        "Clients are refused: they know no protocol version that this node knows.",
        "Upgrade the older one of client and node.",
    ),
    row(
        Reason::Replicas,
        "replicas",
        "Requests are refused: too few replicas answer.",
        "Start the nodes that are down, or replace them: ringkv cluster replace DEAD NEW.",
    ),
    row(
        Reason::NoLeader,
        "no_leader",
        "Clients are refused with CLUSTERDOWN: this node reaches no leader of the databases.",
        "ringkv cluster databases says why. Ask another node too.",
    ),
    row(
        Reason::NoNamespace,
        "no_namespace",
        "Clients of Redis Cluster are refused: there is no spread database or strict namespace for them.",
        "Run ringkv database spread 0, or ringkv namespace create NAME --strict.",
    ),
    row(
        Reason::Late,
        "late",
        "Requests fail: their deadlines pass before they are carried out.",
        "Look for a slow disk, a slow network or too much load.",
    ),
];

const _: () = {
    let mut at = 0;
    while at < REASONS.len() {
        assert!(REASONS[at].reason as usize == at, "a reason's number is its row");
        at += 1;
    }
};

static REFUSED: Meaning = counter("refused_total", "Requests and clients refused, by reason.");

impl Reason {
    /// None: only the sender can mend it, or it passes by itself.
    pub fn of(code: ErrorCode) -> Option<Reason> {
        match code {
            ErrorCode::Stopped => Some(Reason::Stopped),
            ErrorCode::DiskFull => Some(Reason::DiskFull),
            ErrorCode::Overloaded => Some(Reason::Overloaded),
            ErrorCode::Unauthorized => Some(Reason::Credentials),
            ErrorCode::UnsupportedVersion => Some(Reason::Protocol),
            ErrorCode::Unavailable => Some(Reason::Replicas),
            ErrorCode::DeadlinePassed | ErrorCode::Unknown => Some(Reason::Late),
            _ => None,
        }
    }

    /// The same of an error in the words of Redis.
    pub fn of_redis(text: &str) -> Option<Reason> {
        let begins = |word: &str| text.starts_with(word);
        match () {
            () if begins("OOM command not allowed: the disk") => Some(Reason::DiskFull),
            () if begins(crate::sizes::SIZE_REACHED) => None,
            () if begins("OOM ") => Some(Reason::Maxmemory),
            () if begins("MISCONF this shard stopped") => Some(Reason::Stopped),
            () if begins("MISCONF overloaded") => Some(Reason::Overloaded),
            () if begins("MISCONF ") => Some(Reason::Damaged),
            () if begins("NOAUTH ") || begins("WRONGPASS ") => Some(Reason::Credentials),
            // Other causes of CLUSTERDOWN are counted where they arise.
            () if begins("CLUSTERDOWN there is no strict namespace") => Some(Reason::NoNamespace),
            () => None,
        }
    }
}

/// How often a core has refused something.
#[derive(Default)]
pub struct Refusals([Cell<u64>; REASONS.len()]);

impl Refusals {
    pub fn add(&self, reason: Reason) {
        let count = &self.0[reason as usize];
        count.set(count.get() + 1);
    }
}

/// All reasons, also those that never were: so a rate is known from the first refusal on.
pub fn report(counted: &[&Refusals], report: &mut Report) {
    for (at, row) in REASONS.iter().enumerate() {
        report.count(&REFUSED, &[("reason", row.name)], counted.iter().map(|refusals| refusals.0[at].get()).sum());
    }
}
