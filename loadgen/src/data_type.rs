//! The commands of Redis that stand for get, put and del in a list, a set or a hash.
//!
//! The rest of the generator treats each element as a key of its own. So a fill writes every element, and the ledger judges each.

use crate::plan::OpKind;
use crate::protocol::{Answer, Request, WRONG_KIND};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum DataType {
    /// GET, SET, DEL
    String,
    /// LINDEX, LPUSH, RPOP
    List,
    /// SISMEMBER, SADD, SREM
    Set,
    /// HGET, HSET, HDEL
    Hash,
}

/// The reply to such a command.
pub enum Scalar<'a> {
    Null,
    Number(i64),
    Bytes(&'a [u8]),
}

impl DataType {
    pub fn name(self) -> &'static str {
        ["string", "list", "set", "hash"][self as usize]
    }

    /// Each type has its own keys, so that one run causes no `WRONGTYPE` in the next.
    pub fn key_prefix(self) -> &'static str {
        ["key:", "list:", "set:", "hash:"][self as usize]
    }

    /// Calls `take` with the words of a request.
    pub fn with_words<T>(self, request: Request<'_>, take: impl FnOnce(&[&[u8]]) -> T) -> T {
        let (Request { key, value, .. }, element) = (request, request.element.to_string());
        let element = element.as_bytes();
        match (self, request.kind) {
            (DataType::String, _) => unreachable!("each protocol encodes strings itself"),
            (DataType::List, OpKind::Get) => take(&[b"LINDEX", key, element]),
            (DataType::List, OpKind::Put) => take(&[b"LPUSH", key, value]),
            (DataType::List, OpKind::Del) => take(&[b"RPOP", key]),
            (DataType::Set, OpKind::Get) => take(&[b"SISMEMBER", key, element]),
            (DataType::Set, OpKind::Put) => take(&[b"SADD", key, element]),
            (DataType::Set, OpKind::Del) => take(&[b"SREM", key, element]),
            (DataType::Hash, OpKind::Get) => take(&[b"HGET", key, element]),
            (DataType::Hash, OpKind::Put) => take(&[b"HSET", key, element, value]),
            (DataType::Hash, OpKind::Del) => take(&[b"HDEL", key, element]),
        }
    }

    pub fn answer(self, kind: OpKind, reply: Scalar<'_>) -> Result<Answer<'_>, &'static str> {
        match (self, kind, reply) {
            (DataType::Set, OpKind::Get, Scalar::Number(1)) => Ok(Answer::Present),
            (DataType::Set, OpKind::Get, Scalar::Number(0)) => Ok(Answer::Absent),
            (DataType::List | DataType::Hash, OpKind::Get, Scalar::Null) => Ok(Answer::Absent),
            (DataType::List | DataType::Hash, OpKind::Get, Scalar::Bytes(value)) => Ok(Answer::Value(value)),
            (DataType::List, OpKind::Del, Scalar::Null | Scalar::Bytes(_)) => Ok(Answer::Done),
            (_, OpKind::Put | OpKind::Del, Scalar::Number(_)) => Ok(Answer::Done),
            _ => Err(WRONG_KIND),
        }
    }
}
