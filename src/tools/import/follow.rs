//! `ringkv import --follow`: acts as a replica of a Redis server. It asks with PSYNC, loads the snapshot, and replays what follows.
//!
//! After a broken connection it asks for the stream from where it was. If the source has that no more, the node is emptied and copied
//! again. The source sees a replica without a port, which Sentinel can never promote.

use super::address::Source;
use super::deadlines::Deadlines;
use super::input::{Fault, Input};
use super::lag::{Lag, Position};
use super::link::{Link, PATIENCE, find};
use super::load::{Failure, Then, load};
use super::replay::Replay;
use super::snapshot::Snapshot;
use super::target::{Stop, Target};
use super::{Signals, facts, show};
use ringkv_base::time::Mono;
use ringkv_command::rdb::decoder::Input as _;
use ringkv_io::host;
use ringkv_wire::reply::{Batch, Reply};
use ringkv_wire::resp::OwnedArgs;
use std::cell::Cell;
use std::io::{self, ErrorKind, Read};
use std::rc::Rc;
use std::time::Duration;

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

/// What the user has asked for.
#[derive(Clone, Copy)]
pub(super) struct Options {
    pub deletes: bool,
    pub until_idle: Option<Duration>,
}

/// The connection over which the source sends its stream.
struct Stream {
    link: Link,
    signals: Signals,
    heard: Mono,
    wait: Wait,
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
    source: &'t Source,
    target: &'t mut Target<'a>,
    options: Options,
    lag: Lag,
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

/// Follows until a signal, or until the source is idle. Then the node has all that the source had.
pub(super) fn follow(source: &Source, target: &mut Target<'_>, options: Options) -> Result<(), String> {
    if !options.deletes {
        target.check_empty().map_err(Stop::why)?;
    }
    target.deadlines = Some(Deadlines::new());
    let (lag, replay) = (Lag::watch(source.server.clone())?, Replay::default());
    let mut follower = Follower { source, target, options, lag, replay, position: None, copied_from: None, has_begun: false, copies: 0 };
    let outcome = follower.run();
    let position = target.finish(outcome)?;
    target.tally.say(&format!("the node has all writes of {} up to offset {}", source.server.address(), position.offset));
    Ok(())
}

impl Follower<'_, '_> {
    fn run(&mut self) -> Result<Position, String> {
        loop {
            let stop = match self.session() {
                Ok(position) => return Ok(position),
                Err(stop) => stop,
            };
            let why = match stop {
                Stop::Source(why) if self.has_begun => match self.rest() {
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
        }
    }

    /// Keeps the node in order while the source is away.
    fn rest(&mut self) -> Result<(), Stop> {
        if self.position.is_none() {
            return Ok(());
        }
        self.replay.flush(self.target)?;
        self.target.tend(self.lag.reached.as_ref().map_or(0, |probe| probe.asked_ms))
    }

    /// Gives the cause to tell if a new copy can help.
    fn give_up_copy(&mut self, stop: Stop) -> Result<String, String> {
        self.position = None;
        match stop {
            Stop::Node(why) if self.has_begun => Ok(format!("{why}, so a new copy is needed")),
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
        let (address, why) = (self.source.server.address(), answer.strip_prefix(b"-").unwrap_or(answer));
        if [&b"LOADING"[..], b"NOMASTERLINK", b"MASTERDOWN", b"BUSY", b"BGSAVE", b"failing over"].iter().any(|word| find(why, word)) {
            return Stop::Source(format!("{address} refuses: {}", show(why)));
        }
        Stop::Fatal(format!("{address} forbids PSYNC, so it cannot be followed ({}); {TWO_PASSES}", show(why)))
    }

    /// Logs in and sends PSYNC. Also gives the number of keys that are to be copied.
    fn connect(&mut self) -> Result<(Input<Stream>, u64), Stop> {
        let (server, signals) = (&self.source.server, self.target.signals.clone());
        let (address, is_streaming) = (server.address(), Rc::new(Cell::new(false)));
        let (gives_up, is_signalled) = (is_streaming.clone(), signals.after(1));
        let mut link = Link::connect(server, Rc::new(move || gives_up.get() || is_signalled())).map_err(Stop::Source)?;
        let info = match link.one(&[b"INFO"]).map_err(Stop::Source)? {
            Reply::Bulk(info) => String::from_utf8_lossy(&info).into_owned(),
            Reply::Error(why) if why.starts_with(b"NOPERM") || why.starts_with(b"ERR") => {
                return Err(Stop::Fatal(format!("{}; --follow needs INFO, REPLCONF and PSYNC; or {TWO_PASSES}", link.refused(&why))));
            }
            Reply::Error(why) => return Err(Stop::Source(link.refused(&why))),
            _ => return Err(Stop::Fatal(format!("{address} does not tell what it has"))),
        };
        if facts::is_of_cluster(&info) || facts::field(&info, "ringkv_version").is_some() {
            let what = if facts::is_of_cluster(&info) { "one node of a Redis Cluster" } else { "a ringkv node" };
            let way = "run `ringkv import URL` now, stop the writers, and run it again";
            return Err(Stop::Fatal(format!("{address} is {what}, which cannot be followed; import in two passes instead: {way}")));
        }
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
        link.send(&batch).map_err(Stop::Source)?;
        if !self.has_begun {
            self.target.tally.say(&format!("asking {address} for a snapshot"));
        }
        is_streaming.set(true);
        Ok((Input::new(Stream { link, signals, heard: host::mono(), wait: Wait::ForSnapshot }), keys))
    }

    fn broken(&self, fault: Fault) -> Stop {
        let address = self.source.server.address();
        match fault {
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
        if self.has_begun {
            self.target.tally.say("emptying the node and copying the source again");
        }
        (self.has_begun, self.position, self.copies) = (true, None, self.copies + 1);
        let head = self.line(input)?;
        if !head.starts_with(b"$") {
            return Err(Stop::Source(format!("{} sends no snapshot: {}", self.source.server.address(), show(&head))));
        }
        input.begin_counting();
        let mut snapshot = Snapshot::open(input).map_err(|fault| self.broken(fault))?;
        self.target.reconnect().map_err(Stop::node)?;
        self.target.empty()?;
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
        input.from.heard = began;
        loop {
            let writes = self.replay.writes;
            let is_asked = self.receive(input, &mut position)?;
            self.replay.flush(self.target)?;
            let now = host::mono();
            if self.replay.writes != writes {
                written = now;
            }
            let applied = Position { offset: self.replay.open_at.unwrap_or(position.offset), ..position.clone() };
            self.lag.advance(&applied);
            if is_asked || acknowledged.is_none_or(|time| now.since(time) >= ACK_EVERY) {
                let mut batch = Batch::default();
                batch.add(&[b"REPLCONF", b"ACK", applied.offset.to_string().as_bytes()]);
                input.from.link.send(&batch).map_err(Stop::Source)?;
                acknowledged = Some(now);
            }
            if !is_in_sync && self.lag.has_reached(began) && self.lag.reached.as_ref().is_some_and(|probe| now.since(probe.asked) < IN_SYNC)
            {
                (is_in_sync, self.copies) = (true, 0);
                self.target.tally.recovered();
                self.target.tally.say(&format!("in sync with {}", self.source.server.address()));
            }
            self.target.tally.show_following(|| self.lag.describe(&applied, now));
            if self.target.signals.count() > 0 {
                signalled.get_or_insert(now);
            }
            let is_idle = self.options.until_idle.is_some_and(|idle| self.lag.has_reached(written.plus(idle)) && !self.lag.is_behind());
            if is_idle || signalled.is_some_and(|time| self.lag.has_reached(time)) {
                return Ok(applied);
            }
            if signalled.is_some_and(|time| now.since(time) > LAST_ANSWER_PATIENCE) && !self.lag.is_behind() {
                return Err(Stop::Source(format!("{} does not answer", self.source.server.address())));
            }
            if self.target.should_tend() {
                self.target.tend(self.lag.reached.as_ref().map_or(0, |probe| probe.asked_ms))?;
            }
        }
    }

    /// Takes the commands that have arrived, waiting only briefly for the first. Returns whether the source asks for an acknowledgement.
    fn receive(&mut self, input: &mut Input<Stream>, position: &mut Position) -> Result<bool, Stop> {
        input.from.wait = Wait::Briefly;
        match input.fill() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            filled => filled.map_err(|error| self.broken(Fault::Read(error)))?,
        };
        input.from.wait = Wait::ForRestOfCommand;
        self.target.check_deadlines()?;
        let (mut words, mut is_asked) = (OwnedArgs::default(), false);
        let end = input.offset() + input.buffered().len() as u64;
        while input.offset() < end {
            let began = input.offset();
            let fits = input.command(&mut words).map_err(|error| self.broken(input.fault(error, began)))?;
            is_asked |= words.args().is(0, "replconf") && words.args().is(1, "getack");
            self.replay.take(self.target, words.args(), fits, position.offset)?;
            position.offset += input.offset() - began;
            if let Some(taken) = &mut self.position {
                taken.offset = position.offset;
            }
        }
        Ok(is_asked)
    }
}
