//! `ringkv import --follow`: acts as a replica of a Redis server. It asks with PSYNC, loads the snapshot, and replays what follows.
//!
//! After a broken connection it asks for the stream from where it was. If the source has that no more, the node is emptied and copied
//! again. `team` starts the followers, `lag` watches the source, and `harm` keeps the source from relying on them.

mod harm;
mod lag;
mod team;

pub(super) use team::follow;

use super::cluster::Master;
use super::input::{Fault, Input};
use super::link::{Link, PATIENCE, Server, find};
use super::load::{Failure, Then, load};
use super::masters::MOVED;
use super::replay::Replay;
use super::snapshot::Snapshot;
use super::state::{Goal, State};
use super::target::{Stop, Target};
use super::{Signals, facts, show};
use lag::{Lag, Position};
use ringkv_base::time::{Mono, WallMs};
use ringkv_command::rdb::decoder::Input as _;
use ringkv_io::host;
use ringkv_wire::reply::{Batch, Reply};
use ringkv_wire::resp::OwnedArgs;
use std::cell::Cell;
use std::io::{self, ErrorKind, Read};
use std::rc::Rc;
use std::time::Duration;
use team::{Progress, Team};

const RETRY_EVERY: Duration = Duration::from_millis(250);
const ACK_EVERY: Duration = Duration::from_millis(500);
/// The node counts as in sync below this lag.
const IN_SYNC: Duration = Duration::from_secs(1);
/// After a signal, the source has so long to tell where it is.
const LAST_ANSWER_PATIENCE: Duration = Duration::from_secs(5);
/// So many copies in a row may end without the node being in sync.
const COPIES_MAX: u32 = 5;
/// Valkey leaves out newer types for a replica that names no version.
const VALKEY_VERSION: &[u8] = b"9.1.0";
const TWO_PASSES: &str = "import in two passes instead: run `ringkv import URL` now, stop the writers, and run it again with --delete";

/// The connection over which the source sends its stream. A read fails with `Unsupported` when the import has to leave the source.
struct Stream {
    link: Link,
    signals: Signals,
    heard: Mono,
    wait: Wait,
    lag: Lag,
    acknowledgement: Batch,
}

/// What a read does while the source is silent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// It waits, but fails after the first signal.
    ForSnapshot,
    /// It waits, but fails after the second signal.
    ForRestOfCommand,
    /// It fails with `WouldBlock` after a moment.
    Briefly,
}

impl Read for Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let asked = host::mono();
        loop {
            if self.signals.count() > u32::from(self.wait != Wait::ForSnapshot) {
                return Err(io::Error::other("interrupted"));
            }
            if let Some(why) = self.lag.hindrance.get() {
                return Err(io::Error::new(ErrorKind::Unsupported, why.clone()));
            }
            match self.link.read(into) {
                // The link gives up after each moment of silence.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Ok(0) => return Err(io::Error::other("the source has closed it")),
                outcome => {
                    self.heard = host::mono();
                    return outcome;
                }
            }
            if host::mono().since(if self.wait == Wait::Briefly { self.heard } else { asked }) > PATIENCE {
                return Err(io::Error::other("the source does not answer"));
            }
            if self.wait == Wait::Briefly {
                return Err(ErrorKind::WouldBlock.into());
            }
        }
    }
}

struct Follower<'t, 'a> {
    team: &'t Team<'t>,
    /// Its place in the team.
    at: usize,
    /// None: the source is no cluster.
    master: Option<Master>,
    target: &'t mut Target<'a>,
    /// The node has all that the source had at this time; 0 if no such time is known.
    passed_ms: WallMs,
    replay: Replay,
    /// The end of the last command that `replay` has taken. None: the node needs a new copy.
    position: Option<Position>,
    /// The replication id of the last complete copy.
    copied_from: Option<String>,
    /// Whether the source has ever agreed to PSYNC. Errors before that end the import.
    has_begun: bool,
    /// Copies since the node was last in sync.
    copies: u32,
}

impl<'t, 'a> Follower<'t, 'a> {
    fn new(team: &'t Team<'t>, at: usize, master: Option<Master>, target: &'t mut Target<'a>) -> Follower<'t, 'a> {
        let replay = Replay::default();
        Follower { team, at, master, target, passed_ms: 0, replay, position: None, copied_from: None, has_begun: false, copies: 0 }
    }

    fn server(&self) -> &Server {
        self.master.as_ref().map_or(&self.team.source.server, |master| &master.server)
    }

    fn run(&mut self) -> Result<Position, String> {
        loop {
            let stop = match self.session() {
                Ok(position) => return Ok(position),
                Err(stop) => stop,
            };
            self.team.report(self.at, Progress::default());
            let why = match stop {
                Stop::Source(why) if self.has_begun && why != MOVED => match self.rest() {
                    Ok(()) => why,
                    Err(stop) => self.give_up_copy(stop)?,
                },
                stop => self.give_up_copy(stop)?,
            };
            if self.target.signals.count() > 0 {
                return Err(match self.position {
                    Some(_) => format!("{why}; the node has all that was received, but the source may have later writes"),
                    None => "interrupted; the copy is incomplete".to_owned(),
                });
            }
            self.target.tally.trouble(&format!("{why}; trying again"));
            host::sleep(RETRY_EVERY);
            if let (Some(cluster), Some(master)) = (&self.team.cluster, &mut self.master)
                && let Some(successor) = cluster.successor(master, &self.target.signals)?
            {
                self.target.tally.say(&format!("{} has taken over", successor.server.address()));
                *master = successor;
            }
        }
    }

    /// Keeps the node in order while the source is away.
    fn rest(&mut self) -> Result<(), Stop> {
        if self.position.is_none() {
            return Ok(());
        }
        self.replay.flush(self.target)?;
        self.target.tend(self.passed_ms)
    }

    /// Gives the cause to tell if a new copy can help.
    fn give_up_copy(&mut self, stop: Stop) -> Result<String, String> {
        self.position = None;
        match stop {
            Stop::Node(why) if self.has_begun => match self.team.job.evictions.look() {
                // The node may have evicted the mark, and would do so again.
                Ok(Some(evicted)) => Err(evicted),
                _ => Ok(format!("{why}, so a new copy is needed")),
            },
            Stop::Fatal(why) if why == "interrupted" => Err("interrupted; the copy is incomplete".to_owned()),
            stop => Err(stop.why()),
        }
    }

    /// One connection to the source, from its handshake to the end of the import.
    fn session(&mut self) -> Result<Position, Stop> {
        if self.position.is_none() && self.has_begun {
            // The source is not asked for a snapshot that nobody could take.
            self.target.reconnect().and_then(|()| self.target.link.must(&[b"DBSIZE"])).map_err(Stop::node)?;
        }
        let (mut input, keys) = self.connect()?;
        let answer = self.line(&mut input)?;
        let words: Vec<&str> = std::str::from_utf8(&answer).unwrap_or_default().split(' ').collect();
        let position = match (&words[..], self.position.clone()) {
            (["+FULLRESYNC", id, offset], _) if offset.parse::<u64>().is_ok() => {
                let position = Position { id: (*id).to_owned(), offset: offset.parse().unwrap_or(0) };
                self.copy(&mut input, &position, keys)?;
                position
            }
            (["+CONTINUE", id @ ..], Some(position)) => {
                self.target.tally.say(&format!("the source goes on at offset {}", position.offset));
                Position { id: id.first().map_or(position.id, |id| (*id).to_owned()), offset: position.offset }
            }
            _ => return Err(self.refusal(&answer)),
        };
        self.position = Some(position.clone());
        self.stream(&mut input, position)
    }

    fn refusal(&self, answer: &[u8]) -> Stop {
        let (address, why) = (self.server().address(), answer.strip_prefix(b"-").unwrap_or(answer));
        if [&b"LOADING"[..], b"NOMASTERLINK", b"MASTERDOWN", b"BUSY", b"BGSAVE", b"failing over"].iter().any(|word| find(why, word)) {
            return Stop::Source(format!("{address} refuses: {}", show(why)));
        }
        Stop::Fatal(format!("{address} forbids PSYNC, so it cannot be followed ({}); {TWO_PASSES}", show(why)))
    }

    /// Logs in and sends PSYNC. Also gives the number of keys that are to be copied.
    fn connect(&mut self) -> Result<(Input<Stream>, u64), Stop> {
        let (server, signals) = (self.server().clone(), self.target.signals.clone());
        let (address, is_streaming) = (server.address(), Rc::new(Cell::new(false)));
        let (gives_up, is_signalled) = (is_streaming.clone(), signals.after(1));
        let mut link = Link::connect(&server, Rc::new(move || gives_up.get() || is_signalled())).map_err(Stop::Source)?;
        let info = match link.one(&[b"INFO"]).map_err(Stop::Source)? {
            Reply::Bulk(info) => String::from_utf8_lossy(&info).into_owned(),
            Reply::Error(why) if why.starts_with(b"NOPERM") || why.starts_with(b"ERR") => {
                return Err(Stop::Fatal(format!("{}; --follow needs INFO, REPLCONF and PSYNC; or {TWO_PASSES}", link.refused(&why))));
            }
            Reply::Error(why) => return Err(Stop::Source(link.refused(&why))),
            _ => return Err(Stop::Fatal(format!("{address} does not tell what it has"))),
        };
        if facts::field(&info, "ringkv_version").is_some() {
            return Err(Stop::Fatal(format!("{address} is a ringkv node, which cannot be followed; {TWO_PASSES}")));
        }
        if facts::is_of_cluster(&info) && self.master.is_none() {
            return Err(Stop::Fatal(format!(
                "{address} is one node of a Redis Cluster, which cannot be followed alone; add --all-masters"
            )));
        }
        let acknowledgement = harm::acknowledgement(&self.check_source(&mut link).map_err(Stop::Source)?);
        let databases = facts::databases(&info).into_iter();
        let keys = databases.filter(|database| self.target.database(database.number).is_some()).map(|database| database.keys).sum();
        let mut batch = Batch::default();
        batch.add(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]);
        if facts::field(&info, "valkey_version").is_some() {
            batch.add(&[b"REPLCONF", b"version", VALKEY_VERSION]);
        }
        if let Some(Reply::Error(why)) = link.ask(&batch).map_err(Stop::Source)?.first() {
            return Err(self.refusal(why));
        }
        batch = Batch::default();
        match &self.position {
            Some(Position { id, offset }) => batch.add(&[b"PSYNC", id.as_bytes(), (offset + 1).to_string().as_bytes()]),
            None => batch.add(&[b"PSYNC", b"?", b"-1"]),
        }
        batch.bytes.extend_from_slice(&acknowledgement.bytes);
        let lag = Lag::watch(server, self.target.slots.clone(), self.team.job.say).map_err(Stop::Fatal)?;
        link.send(&batch).map_err(Stop::Source)?;
        if !self.has_begun {
            self.target.tally.say(&format!("asking {address} for a snapshot"));
        }
        is_streaming.set(true);
        Ok((Input::new(Stream { link, signals, heard: host::mono(), wait: Wait::ForSnapshot, lag, acknowledgement }), keys))
    }

    /// Fails if the source cannot be trusted, or would be harmed by a follower.
    fn check_source(&self, link: &mut Link) -> Result<State, String> {
        let state = State::ask(link, self.master.is_some())?;
        state.check(self.target.slots.as_ref())?;
        if harm::is_shutting_down(&state) {
            return Err(format!("{} is shutting down", link.address()));
        }
        harm::lack_of_replicas(link, &state)?.map_or(Ok(state), Err)
    }

    /// The offset that the node has to reach before the import ends.
    fn goal(&self) -> Result<Goal, String> {
        if let (Some(cluster), Some(master)) = (&self.team.cluster, &self.master) {
            cluster.confirm(master, &self.target.signals)?;
        }
        let state = State::ask(&mut Link::connect(self.server(), self.target.signals.after(2))?, self.master.is_some())?;
        state.check(self.target.slots.as_ref())?;
        Ok(state.goal(self.server()))
    }

    fn broken(&self, fault: Fault) -> Stop {
        let address = self.server().address();
        match fault {
            Fault::Read(error) if error.kind() == ErrorKind::Unsupported => Stop::Source(error.to_string()),
            Fault::Read(error) => Stop::Source(format!("the connection to {address} is lost: {error}")),
            fault => Stop::Fatal(format!("the data from {address}: {fault}")),
        }
    }

    /// The next line that is not empty. The source sends empty ones while it prepares a snapshot.
    fn line(&self, input: &mut Input<Stream>) -> Result<Vec<u8>, Stop> {
        loop {
            let offset = input.offset();
            let line = input.line().map_err(|error| self.broken(input.fault(error, offset)))?;
            if !line.is_empty() {
                return Ok(line);
            }
        }
    }

    /// Empties the node and loads the snapshot, which has the stream up to `position`.
    fn copy(&mut self, input: &mut Input<Stream>, position: &Position, keys: u64) -> Result<(), Stop> {
        if keys == 0
            && self.target.tally.done() + self.target.tally.commands > 0
            && self.copied_from.as_ref().is_some_and(|id| *id != position.id)
        {
            return Err(Stop::Fatal("the source has started again without keys; the node keeps what it has".to_owned()));
        }
        if self.copies == COPIES_MAX {
            let advice = "raise client-output-buffer-limit for replicas and repl-backlog-size on the source";
            return Err(Stop::Fatal(format!("the node did not catch up after {COPIES_MAX} copies; {advice}")));
        }
        let is_again = self.has_begun;
        if is_again {
            let what = if self.master.is_some() { "its slots" } else { "the node" };
            self.target.tally.say(&format!("emptying {what} and copying the source again"));
        }
        (self.has_begun, self.position, self.copies) = (true, None, self.copies + 1);
        let head = self.line(input)?;
        if !head.starts_with(b"$") {
            return Err(Stop::Source(format!("{} sends no snapshot: {}", self.server().address(), show(&head))));
        }
        input.begin_counting();
        let mut snapshot = Snapshot::open(input).map_err(|fault| self.broken(fault))?;
        self.target.reconnect().map_err(Stop::node)?;
        self.team.empty_once(self.target)?;
        if is_again {
            self.target.empty_own()?;
        }
        self.target.mark(self.target.databases.start).map_err(Stop::node)?;
        self.target.tally.begin_again(keys);
        load(&mut snapshot, self.target, Then::Follow).map_err(|failure| match failure {
            Failure::Input(fault) => self.broken(fault),
            Failure::Node(stop) => stop,
        })?;
        self.replay = Replay::beginning_in(snapshot.stream_database);
        // A snapshot that comes straight from memory has no length. A mark stands before and behind it.
        let (offset, mark) = (input.offset(), head.strip_prefix(b"$EOF:"));
        let is_whole = match mark {
            Some(mark) => *(&mut *input).take(mark.len()).map_err(|error| self.broken(input.fault(error, offset)))? == *mark,
            None => head == format!("${offset}").as_bytes(),
        };
        if !is_whole {
            return Err(self.broken(Fault::Damaged(format!("the snapshot does not end at offset {offset}"))));
        }
        self.copied_from = Some(position.id.clone());
        self.target.begin_following();
        self.target.tally.end_copy();
        Ok(())
    }

    /// Replays the stream from `position` on, until it is time to end.
    fn stream(&mut self, input: &mut Input<Stream>, mut position: Position) -> Result<Position, Stop> {
        let began = host::mono();
        let (mut written, mut acknowledged, mut signalled, mut is_in_sync) = (began, None, None, false);
        let mut goal: Option<Goal> = None;
        input.from.heard = began;
        loop {
            let writes = self.replay.writes;
            self.receive(input, &mut position)?;
            self.replay.flush(self.target)?;
            let now = host::mono();
            if self.replay.writes != writes {
                written = now;
            }
            let applied = Position { offset: self.replay.open_at.unwrap_or(position.offset), ..position.clone() };
            let Stream { link, lag, acknowledgement, .. } = &mut input.from;
            lag.advance(&applied);
            self.passed_ms = lag.reached.as_ref().map_or(self.passed_ms, |probe| probe.asked_ms);
            if acknowledged.is_none_or(|time| now.since(time) >= ACK_EVERY) {
                link.send(acknowledgement).map_err(Stop::Source)?;
                acknowledged = Some(now);
            }
            if !is_in_sync && lag.has_reached(began) && lag.reached.as_ref().is_some_and(|probe| now.since(probe.asked) < IN_SYNC) {
                (is_in_sync, self.copies) = (true, 0);
                self.target.tally.recovered();
            }
            let is_idle = self.team.job.run.until_idle.is_some_and(|idle| lag.has_reached(written.plus(idle)) && !lag.is_behind());
            self.team.report(self.at, Progress { is_in_sync, is_idle });
            self.target.tally.show_following(|| lag.describe(&applied, now));
            if self.target.signals.count() > 0 {
                let signalled = *signalled.get_or_insert(now);
                if goal.is_none() && lag.has_reached(signalled) {
                    goal = Some(self.goal().map_err(Stop::Source)?);
                }
                if let Some(goal) = &mut goal {
                    if goal.is_reached(applied.offset).map_err(Stop::Source)? {
                        return Ok(applied);
                    }
                } else if now.since(signalled) > LAST_ANSWER_PATIENCE && !lag.is_behind() {
                    return Err(Stop::Source(format!("{} does not answer", link.address())));
                }
            }
            if lag.reached.as_ref().is_some_and(|probe| probe.is_shutting_down) {
                return Err(Stop::Source(format!("{} is shutting down", link.address())));
            }
            if self.target.should_tend() {
                self.target.tend(self.passed_ms)?;
            }
        }
    }

    /// Takes the commands that have arrived, waiting only briefly for the first.
    fn receive(&mut self, input: &mut Input<Stream>, position: &mut Position) -> Result<(), Stop> {
        input.from.wait = Wait::Briefly;
        match input.fill() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            filled => filled.map_err(|error| self.broken(Fault::Read(error)))?,
        };
        input.from.wait = Wait::ForRestOfCommand;
        self.target.check_deadlines()?;
        let mut words = OwnedArgs::default();
        let end = input.offset() + input.buffered().len() as u64;
        while input.offset() < end {
            let began = input.offset();
            let fits = input.command(&mut words, self.target.request_bytes_max).map_err(|error| self.broken(input.fault(error, began)))?;
            self.replay.take(self.target, words.args(), fits, position.offset)?;
            position.offset += input.offset() - began;
            if let Some(taken) = &mut self.position {
                taken.offset = position.offset;
            }
        }
        Ok(())
    }
}
