//! WATCH and EXEC. The commands of a transaction run in one turn, or have the database alone until all are through.

use super::{Alone, Carried, Session, SessionError, Step, Steps, Watched, Work};
use crate::flow::admit::Admit;
use crate::flow::budget::Reservation;
use crate::front::redis::monitor::Giver;
use crate::front::redis::serve::serve_all_waiters;
use crate::front::rights::as_it_came;
use crate::front::shard::Shard;
use crate::keyspace::program::{Portion, Program};
use ringkv_base::limits::DATABASES;
use ringkv_command::db::{CommandError, Space};
use ringkv_command::expiry::pexpiretime;
use ringkv_command::strings::integer;
use ringkv_command::table::{Action, CommandSpec, Flag, How, Server};
use ringkv_command::words::row_of;
use ringkv_io::Class;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Memory that a transaction asks for at a time. The first of it is free.
const RESERVED_AT_ONCE: usize = 256 * 1024;
/// The memory of a larger transaction is given back in pieces.
const LARGE_BYTES: usize = 4 * 1024 * 1024;
const SELECTS_SWAPPED: &str = "EXECABORT Transaction discarded: it selects a database that SWAPDB has brought to another core meanwhile.";

impl Session {
    pub(super) fn enqueue(&mut self, row: &'static CommandSpec, args: Args<'_>) {
        if row.has_flag(Flag::NoMulti) {
            return self.refuse("ERR Command not allowed inside a transaction");
        }
        if let Some(why) = self.cannot_join(row, args) {
            return self.refuse(why);
        }
        let admit = self.shard.common.admit.clone();
        let Some(queue) = &mut self.queue else { return };
        if !queue.is_covered(&admit) {
            return self
                .refuse("ERR the transaction is too large: others have queued commands, too, or it takes half of the node's memory");
        }
        queue.queued.checked.get_or_insert(self.shard.common.users.generation());
        queue.queued.add(row, args, self.client.about.borrow().user);
        self.client.queued.set(Some(queue.len()));
        self.client.tally.queue_bytes.set(queue.bytes());
        self.answer().status("QUEUED");
    }

    /// Why a transaction cannot have this command: it would happen by itself, before or after the others.
    fn cannot_join(&self, row: &CommandSpec, args: Args<'_>) -> Option<&'static str> {
        let is_other = |at: usize| args.get(at).is_some_and(|text| parse_i64(text) != Some(i64::from(self.client.about.borrow().database)));
        match row.how {
            How::Own(Server::Select) if !is_same_core(&self.shard, args) => {
                Some("ERR SELECT inside a transaction is not supported for a database of another core")
            }
            How::Own(Server::Flushall) => Some("ERR FLUSHALL is not supported inside a transaction"),
            How::Own(Server::Migrate) => Some("ERR MIGRATE is not supported inside a transaction"),
            How::Own(Server::Swapdb) => Some("ERR SWAPDB is not supported inside a transaction"),
            How::Between(_) if row.action == Action::Move || (3..args.len()).any(|at| args.is(at, "db") && is_other(at + 1)) => {
                Some("ERR MOVE, and COPY to another database, are not supported inside a transaction")
            }
            _ => None,
        }
    }

    pub(super) fn forget_transaction(&mut self) {
        self.queue = None;
        self.slots.iter_mut().for_each(|slots| (slots.key, slots.guards) = Default::default());
        self.watched.clear();
        self.client.tally.watched.borrow_mut().clear();
        self.client.tally.queue_bytes.set(0);
        self.client.about.borrow_mut().has_lost_watch = false;
        self.client.queued.set(None);
    }

    pub(super) async fn watch(&mut self, args: Args<'_>) -> Carried {
        for key in args.from(1).iter() {
            let touched = self.database.watchers.watch(Space::Keys, key);
            let mut asked = OwnedArgs::default();
            [b"watch", key].into_iter().for_each(|word| asked.push(word));
            let at = self.run(&[Step { run: Work::Pure(pexpiretime), args: asked.args() }], None).await?;
            let said = self.out.split_off(at);
            let deadline_ms =
                std::str::from_utf8(said.get(1..).unwrap_or_default()).ok().and_then(|text| text.trim_end().parse().ok()).unwrap_or(0);
            if said == b":-2\r\n" {
                self.database.watchers.note_absent(&touched);
            }
            self.client.tally.watched.borrow_mut().push(touched.clone());
            self.watched.push(Watched { touched, deadline_ms });
            self.yield_within(args).await;
        }
        self.answer().ok();
        Ok(())
    }

    /// Whether a transaction may run now: its databases have room for what it writes, and no script keeps them for too long. If not, the
    /// client was told, and nothing will run.
    pub(super) async fn can_exec(&mut self) -> bool {
        let Some(queue) = self.queue.as_ref().map(|queue| &queue.queued).filter(|queue| !queue.is_void) else { return true };
        let unchecked = if queue.checked == Some(self.shard.common.users.generation()) { 0 } else { queue.program.len() };
        let lost = queue.program.steps(0..unchecked).find_map(|step| self.lost_right(step.args));
        if let Some(why) = lost {
            self.forget_transaction();
            self.answer().error(&why);
            return false;
        }
        let (may_add, needs_all) = (queue.may_add, queue.is_write || !queue.own.is_empty());
        let shard = self.shard.clone();
        let selected = queue.databases.iter().filter_map(|number| shard.redis.databases.get(*number));
        let databases: Vec<_> = selected.chain([&self.database]).cloned().collect();
        for database in databases {
            let mut ready = if may_add { self.find_room(&database, false).await } else { Ok(()) };
            if ready.is_ok() && needs_all && !database.turns.admits(true) {
                self.give();
                ready = match database.wait_for_script().await {
                    Err(CommandError::Reply(text)) => Err(text.to_string()),
                    _ => Ok(()),
                };
            }
            if let Err(text) = ready {
                self.forget_transaction();
                self.answer().error(&format!("EXECABORT Transaction discarded because of: {text}"));
                return false;
            }
        }
        true
    }

    pub(super) async fn exec(&mut self) -> Carried {
        let Some(mut queue) = self.queue.take() else {
            self.answer().error("ERR EXEC without MULTI");
            return Ok(());
        };
        let program = Rc::new(std::mem::take(&mut queue.queued.program));
        let done = self.run_queue(&queue.queued, &program).await;
        if matches!(done, Err(SessionError::Swapped)) {
            // It runs when the session has the other database.
            queue.queued.program = Rc::into_inner(program).expect("nobody runs it any more");
            self.queue = Some(queue);
        } else if program.bytes() > LARGE_BYTES
            && let Some(mut program) = Rc::into_inner(program)
        {
            let io = self.shard.common.io.clone();
            drop(self.shard.common.io.spawn(Class::Background, async move {
                while program.dismantle() {
                    io.yield_now().await;
                }
                // Its share of the budget.
                drop(queue);
            }));
        }
        done
    }

    async fn run_queue(&mut self, queue: &Queued, program: &Rc<Program>) -> Carried {
        let (shard, watched) = (self.shard.clone(), std::mem::take(&mut self.watched));
        let has_expired = |watched: &Watched| watched.deadline_ms != 0 && watched.deadline_ms <= shard.common.io.wall_ms();
        // Others may change a watched key until the moment in which the commands run.
        let is_changed = || watched.iter().any(|watched| watched.touched.get() || has_expired(watched));
        let is_lost = self.client.about.borrow().has_lost_watch || is_changed();
        self.forget_transaction();
        if queue.is_void {
            self.answer().error("EXECABORT Transaction discarded because of previous errors.");
            return Ok(());
        }
        if is_lost {
            self.answer().null_array();
            return Ok(());
        }
        let bytes = queue.is_write.then(|| program.bytes());
        if shard.redis.monitors.is_on() {
            for Step { args, .. } in program.steps(0..program.len()) {
                row_of(args)
                    .iter()
                    .for_each(|row| shard.redis.monitors.show(Giver::Client(&self.client), self.database.number.get(), row, args));
            }
        }
        if queue.own.is_empty() {
            let portion = Portion { range: 0..program.len(), program: program.clone() };
            let len = portion.range.len();
            match self.run_unless(&is_changed, false, Steps::Many(&portion), bytes).await? {
                Some(at) => self.answer().array_from(at, len),
                None => self.answer().null_array(),
            }
            return Ok(());
        }
        // Commands about the server or a whole database stand among them: nobody else has the databases until all are through.
        self.give();
        let alone = self.take_all(&queue.databases).await;
        if is_changed() {
            self.answer().null_array();
            return Ok(());
        }
        let Some(alone) = alone? else {
            self.answer().error(SELECTS_SWAPPED);
            return Ok(());
        };
        self.answer().array(program.len());
        let mut at = 0;
        for end in queue.own.iter().copied().chain([program.len()]) {
            if end > at {
                let portion = Portion { range: at..end, program: program.clone() };
                self.run_alone(Steps::Many(&portion), bytes).await?;
            }
            if end < program.len()
                && let Step { run: Work::Own(row), args } = program.step(end)
            {
                self.own_queued(row, args).await?;
            }
            at = end + 1;
        }
        drop(alone);
        Ok(())
    }

    /// Has the client's database alone, and those that it selects. None: SWAPDB has brought one of them to another core.
    async fn take_all(&self, selected: &[u8]) -> Result<Option<Vec<Alone>>, SessionError> {
        let redis = &self.shard.redis;
        loop {
            let numbers = || selected.iter().copied().filter(|number| *number < DATABASES);
            let Some(databases) = numbers().map(|number| redis.databases.get(number)).collect::<Option<Vec<_>>>() else { return Ok(None) };
            // In the order of volumes, as SWAPDB does, so that two who do so never wait for each other.
            let in_order: BTreeMap<u8, _> = databases.into_iter().chain([&self.database]).map(|found| (found.volume, found)).collect();
            let mut alone = Vec::new();
            for database in in_order.values() {
                alone.push(database.turns.take().await);
            }
            if self.is_swapped() {
                return Err(SessionError::Swapped);
            }
            if numbers().all(|number| redis.databases.get(number).is_some_and(|database| in_order.contains_key(&database.volume))) {
                return Ok(Some(alone));
            }
        }
    }

    async fn own_queued(&mut self, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        match row.how {
            How::Own(Server::Flushdb) => {
                let (shard, database) = (self.shard.clone(), self.database.clone());
                let emptied = database.empty().await;
                shard.redis.tracking.void_all();
                self.needed = self.needed.and(emptied?);
                serve_all_waiters(&shard.redis, &database);
                self.answer().ok();
                Ok(())
            }
            How::Own(what) => Box::pin(self.own(what, row, args)).await,
            _ => Ok(()),
        }
    }
}

/// The commands of a transaction that is being told.
#[derive(Default)]
pub(super) struct Queued {
    program: Program,
    /// Something in it may write.
    is_write: bool,
    /// Something in it may need room.
    may_add: bool,
    /// It may write, or it may tell others something: CLIENT PAUSE holds it back with the writes.
    pub may_write: bool,
    /// A command could not be queued: none will run.
    pub is_void: bool,
    /// The places of those that the session carries out by itself.
    own: Vec<usize>,
    /// Those that it selects.
    databases: Vec<u8>,
    /// The generation of the users by which its first command was allowed.
    checked: Option<u64>,
}

/// The same with its share of the core's budget for transactions.
#[derive(Default)]
pub(super) struct Queue {
    pub queued: Queued,
    reservations: Vec<Reservation>,
    /// The memory that the reservations cover.
    reserved: usize,
}

impl Queue {
    /// On another core. Where there is no room for it, none of it will run.
    pub(crate) fn of(queued: Queued, admit: &Admit) -> Queue {
        let mut queue = Queue { queued, ..Queue::default() };
        if !queue.is_covered(admit) {
            queue.queued = Queued { is_void: true, ..Queued::default() };
        }
        queue
    }

    /// The words of its commands. None: it is void.
    pub(crate) fn into_steps(self) -> Option<Vec<OwnedArgs>> {
        let Queued { program, is_void, .. } = self.queued;
        (!is_void).then(|| program.steps(0..program.len()).filter_map(|step| Some(as_it_came(step.args)?.1)).collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.queued.program.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.queued.program.bytes()
    }

    /// Covers the memory that it takes. False: there is none.
    fn is_covered(&mut self, admit: &Admit) -> bool {
        while self.bytes() > self.reserved {
            if self.reserved > 0 {
                let Some(reservation) = admit.queued.try_take(RESERVED_AT_ONCE) else { return false };
                self.reservations.push(reservation);
            }
            self.reserved += RESERVED_AT_ONCE;
        }
        true
    }
}

impl Queued {
    fn add(&mut self, row: &'static CommandSpec, args: Args<'_>, user: ringkv_acl::UserId) {
        self.is_write |= row.is_write || matches!(row.how, How::Eval);
        self.may_add |= row.may_add && !matches!(row.how, How::Eval);
        self.may_write |= row.is_write || row.has_flag(Flag::MayWrite);
        let work = match row.how {
            How::Eval => Work::Script(user),
            // The form that does not wait, whose time limit does not stand in front.
            How::Wait(run, place) if place > 0 => {
                return self.program.push(Work::Pure(run), args.iter().enumerate().filter(|(at, _)| *at != place).map(|(_, word)| word));
            }
            How::Run(run) | How::WaitIf(run) | How::Between(run) | How::Wait(run, _) => Work::Pure(run),
            How::Own(what) => {
                self.own.push(self.program.len());
                let selected = args.get(1).filter(|_| what == Server::Select).and_then(parse_i64);
                self.databases.extend(selected.and_then(|number| u8::try_from(number).ok()));
                Work::Own(row)
            }
        };
        self.program.push(work, args.iter());
    }
}

fn is_same_core(shard: &Shard, args: Args<'_>) -> bool {
    integer(&args[1])
        .ok()
        .and_then(|number| u8::try_from(number).ok())
        .is_none_or(|number| number >= DATABASES || shard.redis.databases.get(number).is_some())
}
