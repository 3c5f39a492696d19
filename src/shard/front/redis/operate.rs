//! What commands of operators tell and ask the other cores: pauses, monitors, slow commands, and how long things took.
//!
//! Core 0 keeps the slow log and the events of LATENCY for the whole node, so they have one order.

use super::words::{OperatorQuestion, OperatorWord, Question, Told, Word};
use crate::flow::receipt::Receipt;
use crate::front::shard::Shard;
use ringkv_command::db::CommandError;
use ringkv_engine::EngineError;
use ringkv_wire::resp::Answer;
use std::rc::Rc;
use std::time::Duration;

/// The core that keeps the logs of the node.
pub(crate) const KEEPER: u16 = 0;

impl Shard {
    /// Tells all cores, and waits until they have heard it.
    pub(super) async fn tell_all(self: &Rc<Shard>, word: OperatorWord) -> Result<(), EngineError> {
        Word::from(word.clone()).tell_others(&self.common);
        self.hear_operator(usize::from(self.core()), word);
        self.ask_cores(Question::Nothing).await.map(drop)
    }

    /// Tells the core that keeps the logs of the node.
    pub(super) fn tell_keeper(self: &Rc<Shard>, word: OperatorWord) {
        if self.core() == KEEPER {
            self.hear_operator(usize::from(KEEPER), word);
        } else if !self.mailbox.is_far_behind(usize::from(KEEPER)) {
            Word::from(word).send(&self.common, usize::from(KEEPER));
        }
    }

    pub(super) fn hear_operator(self: &Rc<Shard>, from: usize, word: OperatorWord) {
        let redis = &self.redis;
        match word {
            OperatorWord::Pause { ms, is_for_all } => redis.pause.begin(self.io.now(), Duration::from_millis(ms), is_for_all),
            OperatorWord::Unpause => redis.pause.end(),
            OperatorWord::Monitors { count } if from != usize::from(self.core()) => {
                redis.monitors.set_elsewhere(from, count);
            }
            OperatorWord::Monitors { .. } => {}
            OperatorWord::Command(line) => self.redis.monitors.show_line(&line),
            OperatorWord::Slow(entry) => redis.slow.add(*entry, redis.settings.values.slowlog_len_max.get()),
            OperatorWord::Span(span) => redis.latency.add(span),
        }
    }

    pub(super) async fn answer_operator(self: &Rc<Shard>, question: OperatorQuestion) -> Result<Told, EngineError> {
        let mut told = Told::default();
        match question {
            OperatorQuestion::Log(words, is_resp3) => {
                let (args, mut answer) = (words.args(), Answer { out: &mut told.text, is_resp3 });
                let done = if args.is(0, "slowlog") {
                    self.redis.slow.command(args, &mut answer)
                } else {
                    self.redis.latency.command(args, self.io.wall_ms() / 1000, self.latency_threshold_ms(), &mut answer)
                };
                if let Err(CommandError::Reply(text)) = done {
                    told.text = format!("-{text}\r\n").into_bytes();
                }
            }
            OperatorQuestion::Times => told.times = self.redis.times.all(),
            OperatorQuestion::Save => Receipt::of_all(&self.engine).synced(&self.engine).await?,
        }
        Ok(told)
    }
}
