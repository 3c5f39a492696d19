//! The cause of an error. Databases refuse in the words of Redis, and namespaces by a code. This reads both alike.

use crate::answer::ClientError;
use ringkv_wire::command::ErrorCode;

/// Why a request has failed, whatever the kind of its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The write may take effect, now or later. After any other cause it does not.
    Unknown,
    /// Too few replicas are up.
    Unavailable,
    /// The deadline has passed.
    TimedOut,
    /// No node of the client's cluster could be reached.
    Disconnected,
    /// The node or the client is busy. A later try may succeed.
    Overloaded,
    /// The password is wrong, or the user lacks a right.
    Unauthorized,
    /// The namespace does not exist.
    NoSuchNamespace,
    /// A key, a value, a request or an answer is over its limit.
    TooLarge,
    /// A disk is full.
    DiskFull,
    /// The condition of a write was not met.
    NotMet,
    /// The key has another type.
    WrongType,
    /// The error's text says why.
    Other,
    /// The namespace has reached its limit of size. Reads and deletes go on.
    SizeLimit,
}

/// How errors of Redis begin.
const BEGINNINGS: [(&str, Cause); 19] = [
    ("UNKNOWN ", Cause::Unknown),
    ("CLUSTERDOWN ", Cause::Unavailable),
    ("NOREPLICAS ", Cause::Unavailable),
    ("TRYAGAIN ", Cause::Overloaded),
    ("BUSY ", Cause::Overloaded),
    ("LOADING ", Cause::Overloaded),
    ("NOPERM ", Cause::Unauthorized),
    ("NOAUTH ", Cause::Unauthorized),
    ("TOOLARGE ", Cause::TooLarge),
    ("ERR a key has at most", Cause::TooLarge),
    ("ERR an element of a collection has at most", Cause::TooLarge),
    ("ERR a value in a list or a hash has at most", Cause::TooLarge),
    ("ERR string exceeds maximum", Cause::TooLarge),
    ("ERR the answer is over", Cause::TooLarge),
    ("ERR the command or transaction writes more", Cause::TooLarge),
    ("ERR a command over several partitions", Cause::TooLarge),
    ("OOM command not allowed: the disk is full", Cause::DiskFull),
    ("OOM size limit reached: ", Cause::SizeLimit),
    ("WRONGTYPE ", Cause::WrongType),
];

impl Cause {
    /// Of an error in the words of Redis, such as a `Data::Error`.
    pub fn of_message(message: &str) -> Cause {
        BEGINNINGS.iter().find(|(beginning, _)| message.starts_with(beginning)).map_or(Cause::Other, |(_, cause)| *cause)
    }
}

impl ClientError {
    /// The cause. It is the same in namespaces and databases, although the variants differ.
    pub fn why(&self) -> Cause {
        match self {
            ClientError::Unknown { .. } => Cause::Unknown,
            ClientError::Unavailable { .. } => Cause::Unavailable,
            ClientError::NotMet { .. } => Cause::NotMet,
            ClientError::TimedOut | ClientError::Failed { code: ErrorCode::DeadlinePassed, .. } => Cause::TimedOut,
            ClientError::Disconnected(_) | ClientError::Failed { code: ErrorCode::ShuttingDown, .. } => Cause::Disconnected,
            ClientError::Full | ClientError::Failed { code: ErrorCode::Overloaded, .. } => Cause::Overloaded,
            ClientError::Failed { code: ErrorCode::Unauthorized, .. } => Cause::Unauthorized,
            ClientError::Failed { code: ErrorCode::NoSuchNamespace, .. } => Cause::NoSuchNamespace,
            ClientError::Failed { code: ErrorCode::TooLarge, .. } => Cause::TooLarge,
            ClientError::Failed { code: ErrorCode::DiskFull, .. } => Cause::DiskFull,
            ClientError::Failed { message, .. } => Cause::of_message(message),
            ClientError::Protocol(_) => Cause::Other,
        }
    }
}
