//! What commands of operators tell and ask the other cores: pauses, monitors, slow commands, and how long things took.
//!
//! Core 0 keeps the slow log and the events of LATENCY for the whole node, so they have one order.

use crate::Redis;
use crate::cores::words::{OperatorQuestion, OperatorWord, Question, Told, Word};
use ringkv_command::db::CommandError;
use ringkv_engine::EngineError;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Answer;
use std::rc::Rc;
use std::time::Duration;

/// How long a group waits for its replicas before it says how many have its writes.
const COPIES_WAIT: Duration = Duration::from_millis(100);

/// Tells all cores, and waits until they have heard it.
pub(crate) async fn tell_all(redis: &Rc<Redis>, word: OperatorWord) -> Result<(), EngineError> {
    Word::from(word.clone()).tell_others(&redis.common);
    hear_operator(redis, usize::from(redis.common.core()), word.clone());
    redis.ask_nodes(Some(word.into()), Question::Nothing).await;
    redis.ask_cores(Question::Nothing).await.map(drop)
}

pub(crate) fn hear_operator(redis: &Rc<Redis>, from: usize, word: OperatorWord) {
    match word {
        OperatorWord::Pause { ms, is_for_all } => {
            let now = redis.common.io.now();
            redis.pause.begin(now, Duration::from_millis(ms), is_for_all);
            redis.common.stats.pause_until(redis.pause.until(now).unwrap_or(now));
        }
        OperatorWord::Unpause => {
            redis.pause.end();
            redis.common.stats.pause_until(redis.common.io.now());
        }
        OperatorWord::Monitors { count } if from != usize::from(redis.common.core()) => {
            redis.monitors.set_elsewhere(from, count);
            redis.show_scripts_of_leaders();
        }
        OperatorWord::Monitors { .. } => {}
        OperatorWord::Command(line) => redis.monitors.show_line(&line),
        OperatorWord::Slow(entry) => redis.profiler.add_slow(*entry),
        OperatorWord::Span(span) => redis.profiler.latency.add(span),
    }
}

pub(crate) async fn answer_operator(redis: &Rc<Redis>, question: OperatorQuestion) -> Result<Told, EngineError> {
    let mut told = Told::default();
    match question {
        OperatorQuestion::Log { words, is_resp3, shows_arguments } => {
            let (args, mut answer) = (words.args(), Answer { out: &mut told.text, is_resp3 });
            let done = if args.is(0, "slowlog") {
                redis.profiler.slow.command(args, shows_arguments, &mut answer)
            } else {
                redis.profiler.latency.command(args, redis.common.io.wall_ms() / 1000, redis.profiler.latency_threshold_ms(), &mut answer)
            };
            if let Err(CommandError::Reply(text)) = done {
                told.text = format!("-{text}\r\n").into_bytes();
            }
        }
        OperatorQuestion::Times => told.times = redis.profiler.times.all(),
        OperatorQuestion::Save => Receipt::of_all(&redis.common.engine).synced(&redis.common.engine).await?,
        OperatorQuestion::Copies(wanted) => {
            let (engine, io) = (&redis.common.engine, &redis.common.io);
            let has_all = wanted == 0 || io.within(COPIES_WAIT, redis.crossing.await_deliveries()).await.is_some();
            let receipt = Receipt::of_all(engine);
            receipt.synced(engine).await?;
            io.within(COPIES_WAIT, receipt.copied(engine, io, wanted)).await;
            let (have, all) = receipt.copies(engine);
            told.text = vec![if has_all { have as u8 } else { 0 }, all as u8];
        }
    }
    Ok(told)
}
