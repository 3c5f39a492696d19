//! Runs the commands of a client over several partitions or databases: one command, a script or a transaction.

use super::Crossing;
use super::draft::Draft;
use super::hints::Extent;
use super::messages::Wishes;
use super::transaction::{Outcome, Stop, Transaction};
use crate::execution::program::{Portion, Step, Work};
use crate::execution::run::{HasRoom, is_nothing, lacks_room, note_misses};
use crate::execution::scripting::gate_of;
use crate::execution::yielder::Yielder;
use crate::places::{VolumeSet, is_strict};
use crate::volumes::Volumes;
use ringkv_acl::{NODE, UserId};
use ringkv_base::limits::DATABASES;
use ringkv_command::db::{Class, CommandError, Done, NOT_INTEGER, SYNTAX};
use ringkv_command::keys::{put_copy, take};
use ringkv_command::server::in_script;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_feed::change::Found;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::locks::Mode;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::ops::Range;
use std::rc::Rc;

/// The keys of so many commands are collected without a pause.
const STEPS_AT_ONCE: usize = 1024;
/// A batch gets room for a key in each argument, up to so many.
const KEYS_EXPECTED_MAX: usize = 1024;
/// Replies get room for the fetched values from the start, up to this size.
const REPLIES_BYTES_USUAL: usize = 32 * 1024;

pub const LEAVES_NAMESPACE: &str = "ERR a key cannot leave a strict namespace";

/// Commands that run atomically.
pub struct Commands<'a> {
    pub portion: Portion,
    /// The database in which they begin.
    pub number: u8,
    pub is_resp3: bool,
    /// The id of the client, or 0.
    pub client: u64,
    /// KEYS and SCAN list only what this user may see.
    pub user: UserId,
    /// Watched keys with their volumes. They are locked, too.
    pub watched: &'a [(u8, Vec<u8>)],
    /// Asked once they are. If it says true, nothing runs.
    pub is_lost: &'a dyn Fn() -> bool,
    pub has_room: HasRoom<'a>,
    /// Set for a batch of several clients: the steps of each command or transaction. See `batch`.
    pub units: &'a [Range<usize>],
}

impl Commands<'_> {
    /// One command without a client.
    pub fn one(number: u8, step: Step<'_>) -> Commands<'static> {
        let portion = Portion::of(&[step]);
        Commands {
            portion,
            number,
            is_resp3: false,
            client: 0,
            user: NODE,
            watched: &[],
            is_lost: &|| false,
            has_room: &|_| true,
            units: &[],
        }
    }
}

#[derive(Default)]
pub struct Ran {
    pub replies: Vec<u8>,
    /// For a batch: how many units have run, and where the reply to each of their steps ends.
    pub units: usize,
    pub ends: Vec<usize>,
    /// The commands about the connection or the server, which the session runs afterwards. Each has its index in the program, and the
    /// offset in `replies` at which its reply belongs.
    pub left: Vec<(usize, usize)>,
    /// The database that is selected in the end.
    pub number: u8,
    /// The volumes that were emptied.
    pub emptied: VolumeSet,
    pub receipt: Receipt,
}

impl Crossing {
    /// Runs commands wherever their keys lie. With `Mode::Shared` they write nothing. Returns `None` if they are lost.
    pub async fn run(self: &Rc<Crossing>, commands: &Commands<'_>, mode: Mode, wishes: Wishes) -> Result<Option<Ran>, Stop> {
        let each_try = async |transaction: &mut Transaction| {
            let Some((ran, outcome)) = transaction.run(commands).await? else { return Ok(None) };
            if lacks_room(commands.has_room, ran.replies.len()) {
                return Err(Stop::NoRoom(ran.replies.len()));
            }
            if transaction.visited.len() > 1 && ran.emptied.is_empty() && !transaction.is_replay {
                self.tally.borrow_mut().count(
                    commands.number,
                    &commands.portion,
                    &commands.units[..ran.units],
                    mode,
                    transaction.fetched.borrow().names().args(),
                );
            }
            Ok(Some(Ran { receipt: transaction.commit(outcome, commands.client).await?, ..ran }))
        };
        let ran = Transaction::new(self, mode, wishes).repeat(each_try).await?;
        // INFO takes no locks, and must not count the keys of an emptied database after the reply.
        if let Some(Ran { emptied, .. }) = ran
            && !emptied.is_empty()
            && self.outbox_rows() > 0
        {
            for volume in emptied.iter() {
                // The command has happened, even if a host cannot be reached now.
                let _ = Box::pin(self.wait_for_deliveries(volume)).await;
            }
        }
        Ok(ran)
    }
}

impl Transaction {
    fn want_keys(&self, volume: u8, row: &CommandSpec, step: Step<'_>) {
        let (mut extent, later) = Extent::of(row, step.args);
        let element = step.args.get(row.element.into()).filter(|_| row.element > 0);
        step.for_each_key_as(row, |key| self.want(volume, key, std::mem::replace(&mut extent, later), element));
    }

    /// Locks the keys of commands and runs them, but does not commit.
    pub async fn run(&mut self, commands: &Commands<'_>) -> Result<Option<(Ran, Outcome)>, Stop> {
        let volumes = self.crossing.databases.volumes();
        if !commands.units.is_empty() {
            let fetched = &mut *self.fetched.borrow_mut();
            fetched.expect(commands.portion.steps().map(|step| step.args.len() - 1).sum::<usize>().min(KEYS_EXPECTED_MAX));
            fetched.has_named_keys = commands.portion.steps().all(|step| matches!(step.run, Work::Pure(_)));
        }
        self.fetched.borrow_mut().in_place = Some(self.mode);
        commands.watched.iter().for_each(|(volume, key)| self.want(*volume, key, Extent::Metadata, None));
        let (mut number, mut row) = (commands.number, None::<&CommandSpec>);
        for (step, count) in commands.portion.steps().zip(1_usize..) {
            let volume = volume_of(&volumes, number);
            row = row.filter(|row| row.is_named(step.args)).or_else(|| row_of(step.args));
            if let Some(row) = row {
                self.want_keys(volume, row, step);
            }
            match step.run {
                Work::Own(row) if matches!(row.how, How::Own(Server::Select)) => number = number_of(&step.args[1]).unwrap_or(number),
                Work::Script(_) if commands.units.is_empty() && self.script.is_none() => {
                    self.script = Some((volume, step.args.to_owned(), commands.portion.range.len() == 1));
                }
                Work::Replay => self.want_keys_of_effect(&volumes, step.args),
                _ => {}
            }
            if count.is_multiple_of(STEPS_AT_ONCE) {
                self.fetch().await?;
            }
        }
        if commands.watched.is_empty() && commands.portion.steps().all(|step| matches!(step.run, Work::Pure(_))) {
            self.expect_no_more_keys();
        }
        self.fetch().await?;
        if (commands.is_lost)() {
            return Ok(None);
        }
        let (portion, number, is_resp3, user) = (commands.portion.clone(), commands.number, commands.is_resp3, commands.user);
        let done = if self.is_replay {
            Box::pin(self.compute(move |draft| draft.replay_all(&portion, &volumes))).await?
        } else if commands.units.is_empty() {
            self.compute(move |draft| draft.run_all(&portion, &volumes, (number, user), is_resp3)).await?
        } else {
            Box::pin(self.run_batch(commands, volume_of(&volumes, number))).await?
        };
        self.fetched.borrow().note_used(&mut self.crossing.hot_nodes.borrow_mut());
        if self.crossing.groups.is_some() {
            self.fetched.borrow().record_heavy(&mut self.crossing.heavy_keys.borrow_mut(), done.0.units.max(1), done.0.replies.len());
        }
        // SWAPDB cannot begin while the locks are held, and it has told every core before it frees its own.
        if self.crossing.databases.volumes() == volumes { Ok(Some(done)) } else { Err(Stop::Again) }
    }
}

pub(super) fn volume_of(volumes: &Volumes, number: u8) -> u8 {
    volumes.of(number).expect("numbers are checked where they come in")
}

/// Parses the number of a database.
pub fn number_of(text: &[u8]) -> Result<u8, CommandError> {
    let number = parse_i64(text).ok_or(NOT_INTEGER)?;
    u8::try_from(number).ok().filter(|number| *number < DATABASES).ok_or_else(|| "ERR DB index is out of range".into())
}

/// The database that MOVE or COPY names.
pub fn target_of(args: Args<'_>) -> Result<Option<u8>, CommandError> {
    if args.is(0, "move") {
        return number_of(&args[2]).map(Some);
    }
    let (mut target, mut at) = (None, 3);
    while at < args.len() {
        if args.is(at, "db") && at + 1 < args.len() {
            target = Some(number_of(&args[at + 1])?);
            at += 1;
        } else if !args.is(at, "replace") {
            return Err(SYNTAX.into());
        }
        at += 1;
    }
    Ok(target)
}

/// Whether a command of the session is about keys or messages, so that it must run within the transaction.
fn is_about_data(how: How) -> bool {
    use Server::{Dbsize, Flushall, Flushdb, Keys, Publish, Randomkey, Scan, Select, Spublish};
    matches!(how, How::Between(_) | How::Own(Dbsize | Flushall | Flushdb | Keys | Publish | Randomkey | Scan | Select | Spublish))
}

impl Draft<'_> {
    /// A command that fails gets an error reply, and the others still run: see `DatabasePart::run`.
    fn run_all(&mut self, portion: &Portion, volumes: &Volumes, (number, user): (u8, UserId), is_resp3: bool) -> Result<Ran, CommandError> {
        let (mut ran, mut replies) =
            (Ran { number, ..Ran::default() }, Vec::with_capacity((self.fetched.borrow().bytes * 5 / 4).clamp(64, REPLIES_BYTES_USUAL)));
        let (answer, mut own) = (&mut Answer { out: &mut replies, is_resp3 }, None);
        let wants_misses = self.databases.shared.events.borrow().contains(Class::Miss as u8 as char);
        for (Step { run, args }, index) in portion.steps().zip(portion.range.clone()) {
            let (at, volume) = (answer.out.len(), volume_of(volumes, ran.number));
            let shared = &self.databases.shared;
            let done = match run {
                Work::Own(row) if is_about_data(row.how) => self.run_own((row.how, user), args, volumes, &mut ran, answer),
                Work::Own(_) => {
                    ran.left.push((index, at));
                    continue;
                }
                Work::Script(_) if self.yielder.is_some() && shared.scripting.prepare_own(&mut own, args).is_some() => {
                    let scripting = &own.as_ref().expect("it is prepared").scripting;
                    self.with(volume, |db| shared.run_step_on(scripting, db, volume, Step { run, args }, answer))
                }
                // A core has one Lua machine. Who holds it must not wait for a lock.
                Work::Script(_) if self.yielder.is_some() => self.need_whole(VolumeSet::of(volume), false).and_then(|()| {
                    let yielder = self.yielder.expect("the command is long");
                    yielder.with_machine(|| self.with(volume, |db| shared.run_step(db, volume, Step { run, args }, answer)))
                }),
                _ => self.with(volume, |db| shared.run_step(db, volume, Step { run, args }, answer)),
            };
            match done {
                Ok(()) if matches!(run, Work::Waiting(_)) && is_nothing(&answer.out[at..]) => self.clear(),
                Ok(()) if matches!(run, Work::Trial(_)) => self.clear(),
                Ok(()) => self.ran.looked(args, self.looks),
                Err(CommandError::Reply(text)) => {
                    if portion.range.len() == 1 && (!matches!(run, Work::Script(_)) || self.yielder.is_some_and(Yielder::is_ended)) {
                        self.clear();
                    }
                    answer.out.truncate(at);
                    answer.error(&text);
                    self.ran.failed(text);
                }
                Err(CommandError::Retry) => return Err(CommandError::Retry),
            }
            if wants_misses {
                self.with(volume, |db| note_misses(db, args));
            }
            self.check_bounds(at)?;
        }
        if is_strict(number) {
            self.with(number, |db| db.write_whole())?;
        }
        Ok(Ran { replies, ..ran })
    }

    pub(super) fn run_own(
        &mut self,
        (how, user): (How, UserId),
        args: Args<'_>,
        volumes: &Volumes,
        ran: &mut Ran,
        answer: &mut Answer<'_>,
    ) -> Done {
        let volume = volume_of(volumes, ran.number);
        let writes = matches!(how, How::Between(_) | How::Own(Server::Flushdb | Server::Flushall));
        self.with(volume, |db| if writes { db.check_writable(args).and_then(|()| db.work(1)) } else { db.work(1) })?;
        match how {
            How::Own(Server::Select) => ran.number = number_of(&args[1])?,
            How::Own(what @ (Server::Flushdb | Server::Flushall)) => {
                if args.len() > 2 || args.len() == 2 && !args.is(1, "sync") && !args.is(1, "async") {
                    return Err(SYNTAX.into());
                }
                let is_all = what == Server::Flushall && !is_strict(volume);
                let (emptied, name) = if is_all { (VolumeSet::NUMBERED, "FLUSHALL") } else { (VolumeSet::of(volume), "FLUSHDB") };
                self.need_whole(emptied, true)?;
                emptied.iter().for_each(|volume| self.empty(volume));
                self.with(volume, |db| db.record_own(&[], &[name.as_bytes()]));
                ran.emptied = ran.emptied.and(emptied);
            }
            How::Own(what) => {
                let gate = gate_of(&self.databases.shared.common, user, volume, args);
                return self.with(volume, |db| {
                    db.gate = gate;
                    in_script(db, what, args, answer)
                });
            }
            _ => {
                let target = target_of(args)?.map_or(volume, |number| volume_of(volumes, number));
                // The node replays what an earlier release has allowed.
                if target != volume && is_strict(volume) && user != NODE {
                    return Err(LEAVES_NAMESPACE.into());
                }
                answer.int(i64::from(self.copy(args, volume, target)?));
                return Ok(());
            }
        }
        answer.ok();
        Ok(())
    }

    /// MOVE or COPY. Returns whether the value has arrived.
    fn copy(&mut self, args: Args<'_>, source: u8, target: u8) -> Result<bool, CommandError> {
        let is_move = args.is(0, "move");
        let (from, to) = (&args[1], &args[if is_move { 1 } else { 2 }]);
        if source == target && from == to {
            return Err("ERR source and destination objects are the same".into());
        }
        let Some(value) = self.with(source, |db| take(db, from))? else { return Ok(false) };
        if self.with(target, |db| db.exists(to))? && !(3..args.len()).any(|at| args.is(at, "replace")) {
            return Ok(false);
        }
        self.with(target, |db| {
            put_copy(db, from, to, value).map(|()| db.event(Class::Generic, if is_move { "move_to" } else { "copy_to" }, to))
        })?;
        if is_move {
            self.with(source, |db| db.remove(from).map(|_| db.event(Class::Generic, "move_from", from)))?;
        }
        if self.recorder.is_some() {
            let (number, keys) = (self.databases.volumes().number_of(target).to_string(), [(from, Found::Present), (to, Found::Unread)]);
            self.with(source, |db| match (is_move, source == target) {
                (true, _) => db.record_own(&keys[..1], &[b"MOVE", from, number.as_bytes()]),
                (false, false) => db.record_own(&keys[..1], &[b"COPY", from, to, b"DB", number.as_bytes(), b"REPLACE"]),
                (false, true) => db.record_own(&keys, &[b"COPY", from, to, b"REPLACE"]),
            });
        }
        Ok(true)
    }
}
