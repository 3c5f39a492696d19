//! How far the node is behind the source. A thread asks the source for its replication offset ten times a second.
//!
//! When the node has reached an offset, it has all that the source had when it was asked. The lag is the age of the oldest offset that the
//! node has not reached. Silence of the source never counts as a lag of zero.
//!
//! The thread also notices when the import has to leave the source: see `state` and `harm`.

use super::harm;
use crate::import::link::{Link, Server};
use crate::import::masters::Slots;
use crate::import::state::State;
use ringkv_base::time::{Mono, WallMs};
use ringkv_io::host;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_millis(100);
/// Answers that are kept until the node reaches them.
const PROBES_MAX: usize = 4096;

/// A place in the replication stream of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The replication id, which names the stream.
    pub id: String,
    pub offset: u64,
}

/// Where the source was, at the earliest at this time.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    position: Position,
    pub asked: Mono,
    pub asked_ms: WallMs,
    pub is_shutting_down: bool,
}

pub(super) struct Lag {
    probes: Receiver<Probe>,
    ahead: VecDeque<Probe>,
    /// The last one that the node has reached.
    pub reached: Option<Probe>,
    /// Why the import has to leave the source. No probe comes after it.
    pub hindrance: Arc<OnceLock<String>>,
}

struct Prober {
    slots: Option<Slots>,
    hindrance: Arc<OnceLock<String>>,
    say: fn(&str),
    /// The line about a FAILOVER at the last probe.
    said: Option<String>,
}

impl Prober {
    fn probe(&mut self, link: &mut Link) -> Option<Probe> {
        let (asked, asked_ms) = (host::mono(), host::wall_ms());
        let state = State::ask(link, self.slots.is_some()).ok()?;
        let line = harm::abort_vain_failover(link, &state).ok()?;
        if let (Some(line), None) = (&line, &self.said) {
            (self.say)(line);
        }
        self.said = line;
        if let Some(why) = state.check(self.slots.as_ref()).err().or(harm::lack_of_replicas(link, &state).ok()?) {
            _ = self.hindrance.set(why);
            return None;
        }
        let position = Position { id: state.field("master_replid")?.to_owned(), offset: state.offset()? };
        Some(Probe { position, asked, asked_ms, is_shutting_down: harm::is_shutting_down(&state) })
    }
}

impl Lag {
    /// The thread ends at a hindrance, or with the `Lag`.
    pub(super) fn watch(source: Server, slots: Option<Slots>, say: fn(&str)) -> Result<Lag, String> {
        let ((sender, probes), hindrance) = (sync_channel(PROBES_MAX), Arc::new(OnceLock::new()));
        let mut prober = Prober { slots, hindrance: hindrance.clone(), say, said: None };
        let ask = move || {
            let mut link = None;
            while Arc::strong_count(&prober.hindrance) > 1 && prober.hindrance.get().is_none() {
                link = link.or_else(|| Link::connect(&source, Rc::new(|| false)).ok());
                match link.as_mut().and_then(|link| prober.probe(link)) {
                    Some(probe) => _ = sender.try_send(probe),
                    None => link = None,
                }
                host::sleep(if link.is_some() { ASK_EVERY } else { 5 * ASK_EVERY });
            }
        };
        host::spawn_thread("import-lag", ask).map_err(|error| format!("no thread can be started: {error}"))?;
        Ok(Lag { probes, ahead: VecDeque::new(), reached: None, hindrance })
    }

    /// Takes in the answers so far. The node has the stream up to `applied`.
    pub(super) fn advance(&mut self, applied: &Position) {
        for probe in self.probes.try_iter() {
            if self.ahead.len() == PROBES_MAX {
                self.ahead.pop_back();
            }
            self.ahead.push_back(probe);
        }
        while let Some(probe) = self.ahead.front() {
            let is_of_stream = probe.position.id == applied.id;
            if is_of_stream && probe.position.offset > applied.offset {
                break;
            }
            self.reached = self.ahead.pop_front().filter(|_| is_of_stream).or(self.reached.take());
        }
    }

    /// The node has all that the source had at that time.
    pub(super) fn has_reached(&self, time: Mono) -> bool {
        self.reached.as_ref().is_some_and(|probe| probe.asked >= time)
    }

    /// The source is known to have more than the node.
    pub(super) fn is_behind(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// The lag for people.
    pub(super) fn describe(&self, applied: &Position, now: Mono) -> String {
        match (self.ahead.front().zip(self.ahead.back()), &self.reached) {
            (Some((oldest, newest)), _) => {
                let bytes = newest.position.offset.saturating_sub(applied.offset);
                format!("lag {:.1} s, {bytes} bytes", now.since(oldest.asked).as_secs_f64())
            }
            (None, Some(probe)) if now.since(probe.asked) < 20 * ASK_EVERY => "lag 0.0 s, 0 bytes".to_owned(),
            (None, _) => "lag unknown, the source does not answer".to_owned(),
        }
    }
}
