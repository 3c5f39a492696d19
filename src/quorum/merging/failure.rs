//! Why a request to a namespace with a conflict policy has no answer, for clients of both protocols.

use ringkv_cluster::coordinator::Outcome;
use ringkv_conflict::edit::EditError;
use ringkv_engine::EngineError;
use ringkv_runtime::Common;
use ringkv_runtime::answers::{TOO_LATE, code_of};
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{ErrorCode, ErrorReply, Reply};
use std::borrow::Cow;

/// See the module.
#[derive(Clone, Debug)]
pub struct Failure {
    pub code: ErrorCode,
    pub message: Cow<'static, str>,
    /// Replicas that were needed, and that could be reached.
    pub replicas: (u16, u16),
    /// This replica has met damage when it read the key, so nothing was written.
    pub is_damage: bool,
}

impl Failure {
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Failure {
        Failure { code, message: message.into(), replicas: (0, 0), is_damage: false }
    }

    pub fn unavailable((need, alive): (u16, u16)) -> Failure {
        let message = format!("{need} replicas are needed, and {alive} can be reached");
        Failure { replicas: (need, alive), ..Failure::new(ErrorCode::Unavailable, message) }
    }

    pub(crate) fn damaged(node: u64) -> Failure {
        format!("damage on disk has cost node {node} these keys, and too few replicas are left; see ringkv cluster damage").into()
    }

    /// Of a read that has failed.
    pub(super) fn of_read(outcome: Outcome) -> Failure {
        match outcome {
            Outcome::Unavailable { need, alive, .. } => Failure::unavailable((need, alive)),
            Outcome::Damaged { node } => Failure::damaged(node),
            _ => Failure::late(),
        }
    }

    pub fn late() -> Failure {
        Failure::new(ErrorCode::DeadlinePassed, TOO_LATE)
    }

    /// It has no version, so clients do not repeat the write by themselves.
    pub fn unknown() -> Failure {
        Failure::new(ErrorCode::Unknown, "too few replicas confirmed the write in time; it may still happen")
    }

    pub fn of_reply(error: &ErrorReply<'_>) -> Failure {
        Failure { replicas: (error.need, error.alive), ..Failure::new(error.code, error.message.to_owned()) }
    }

    pub fn reply(&self) -> Reply<'_> {
        Reply::Error(ErrorReply { need: self.replicas.0, alive: self.replicas.1, ..ErrorReply::new(self.code, &self.message) })
    }

    pub fn tell(&self, common: &Common, ticket: &Ticket) {
        common.stats.error(self.code);
        common.answer(ticket, &self.reply());
    }

    /// As the Redis port says it.
    pub fn in_redis_words(&self) -> String {
        let word = match self.code {
            ErrorCode::Failed if ["ERR ", "WRONGTYPE ", "OOM "].iter().any(|word| self.message.starts_with(word)) => "",
            ErrorCode::Unavailable => "NOREPLICAS ",
            ErrorCode::Unknown => "UNKNOWN ",
            ErrorCode::TooLarge => "TOOLARGE ",
            ErrorCode::Overloaded | ErrorCode::DeadlinePassed => "TRYAGAIN ",
            _ => "ERR ",
        };
        format!("{word}{}", self.message)
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Failure {
        Failure { is_damage: error.is_damage(), ..Failure::new(code_of(&error), error.to_string()) }
    }
}

impl From<EditError> for Failure {
    fn from(error: EditError) -> Failure {
        match error {
            EditError::Refused(text) => Failure::new(ErrorCode::Failed, text),
            EditError::TooLarge(text) => Failure::new(ErrorCode::TooLarge, text),
            EditError::Again => Failure::late(),
        }
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        Failure::new(ErrorCode::Failed, text)
    }
}

impl From<&'static str> for Failure {
    fn from(text: &'static str) -> Failure {
        Failure::new(ErrorCode::Failed, text)
    }
}
