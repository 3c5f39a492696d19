//! A client whose keys live for minutes or weeks. It sets them, appends to them, renews them and makes them permanent, in any order.

use super::{Talker, add};
use crate::databases::lines;
use crate::faults::ages::{MINUTE_MS, draw_span_ms};
use std::collections::BTreeMap;

/// Nearer to a deadline than this, a key may be there or not: clocks differ, and a command takes its time.
const MARGIN_MS: u64 = MINUTE_MS;

#[derive(Clone)]
pub(super) struct Session {
    value: String,
    /// The deadline lies between these.
    deadline_ms: Option<(u64, u64)>,
}

pub(super) type Sessions = BTreeMap<String, Session>;

impl Talker {
    /// The time of the clients, whose clock is always right.
    fn now_ms(&self) -> u64 {
        self.watcher.io.wall_ms()
    }

    pub(super) async fn use_sessions(mut self) {
        let (keys, bytes) = (self.prng.between(20, 300), self.prng.between(100, 4_000));
        let mut names = Vec::from_iter((0..keys).map(|key| format!("s{key}")));
        while self.goes_on(40).await {
            let at = self.prng.below(keys) as usize;
            if !self.use_session(&names[at], bytes).await {
                // The command may still arrive, so nothing is known of this key any more.
                self.history.known.borrow_mut().sessions.remove(&names[at]);
                names[at] = format!("s{}", self.prng.next_u64());
            }
        }
    }

    /// Returns false if the outcome is unknown.
    async fn use_session(&mut self, key: &str, bytes: u64) -> bool {
        let had = self.history.known.borrow().sessions.get(key).cloned();
        let (began_ms, ttl_ms, word) = (self.now_ms(), draw_span_ms(&mut self.prng), format!("{:x}", self.prng.next_u64()));
        let live = had.clone().filter(|had| had.deadline_ms.is_none_or(|(least_ms, _)| least_ms > began_ms));
        let (line, value, deadline) = match (live, self.prng.below(6)) {
            (Some(had), 0) => (format!("persist {key}"), had.value, Some(false)),
            (Some(had), 1) => (format!("pexpire {key} {ttl_ms}"), had.value, Some(true)),
            (Some(had), 2) => (format!("append {key} {word}"), had.value + &word, None),
            (Some(_), 3) => return self.check_session(key).await,
            _ => {
                let value = word.repeat(1 + self.prng.below(bytes) as usize / word.len());
                (format!("set {key} {value} px {ttl_ms}"), value, Some(true))
            }
        };
        if self.say(&line).await.is_none() {
            return false;
        }
        let (ended_ms, had_ms) = (self.now_ms(), had.and_then(|had| had.deadline_ms));
        if !line.starts_with("set") && had_ms.is_some_and(|(least_ms, _)| least_ms <= ended_ms) {
            return false;
        }
        let new_ms = (began_ms + ttl_ms - MARGIN_MS, ended_ms + ttl_ms + MARGIN_MS);
        let deadline_ms = deadline.map_or(had_ms, |has_one| has_one.then_some(new_ms));
        self.history.known.borrow_mut().sessions.insert(key.to_owned(), Session { value, deadline_ms });
        add(&self.history.writes, 1);
        true
    }

    /// Returns false if the read got no answer.
    async fn check_session(&mut self, key: &str) -> bool {
        let (Session { value, deadline_ms }, began_ms) = (self.history.known.borrow().sessions[key].clone(), self.now_ms());
        let Some(found) = self.ask(&lines(&[&format!("get {key}")])).await.map(|answers| answers.concat()) else { return false };
        let (least_ms, most_ms) = deadline_ms.unwrap_or((u64::MAX, u64::MAX));
        match &found[..] {
            [] if self.now_ms() < least_ms => self.history.fail(format!("the session {key} is gone before its deadline")),
            [_] if began_ms > most_ms => self.history.fail(format!("the session {key} has outlived its deadline")),
            [found] if *found != value => self.history.fail(format!("the session {key} has {} bytes, not {}", found.len(), value.len())),
            _ => {}
        }
        true
    }

    pub(super) async fn check_sessions(&mut self) {
        let keys = Vec::from_iter(self.history.known.borrow().sessions.keys().cloned());
        for key in keys {
            while !self.check_session(&key).await {
                self.goes_on(100).await;
            }
        }
    }
}
