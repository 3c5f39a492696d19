//! `call` of the native protocol: commands of this port for clients of the other one.
//!
//! The core that has the database carries a call out, with the same rows of the table as for its own clients: at once where memory can
//! answer, else through a `Dispatcher`. The calls of one connection to one database are a lane: they take effect in the order in which
//! they came, so what comes behind one that waits for a disk waits, too. A command that waits for others (BLPOP) lets its lane go on.
//!
//! In a cluster, the shard queues calls by partition. Only those that need a dispatcher come here, through `dispatch_call`.
//!
//! An answer that is too large to be made unasked waits until its client's connection has room, and so does its lane. Where the connection
//! lies on another core, that core fetches the answer when there is room.

use super::dispatch::Dispatcher;
use super::forward::RETURNED;
use super::gate::NO_ROOM_IN_TIME;
use super::output::Output;
use crate::Redis;
use crate::calls::commands::{CallCommands, aborted, connection_error, is_transaction};
use crate::calls::replicas::TOO_FEW_REPLICAS;
use crate::calls::{Job, Lane, NO_ANSWER, Ran, Terms};
use crate::client::{About, Client};
use crate::cores::words::Word;
use crate::jobs::call_ids::{IN_DOUBT, NOT_RECORDED};
use ringkv_acl::{DEFAULT, UserId};
use ringkv_base::limits::{CHUNK_BYTES, DATABASES};
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Flag, How, Server};
use ringkv_io::Boxed;
use ringkv_io::{Class, SocketAddr, within};
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_keyspace::execution::run::{Attempt, CLUSTER_DOWN, is_nothing};
use ringkv_keyspace::figures::Count;
use ringkv_runtime::answers::{ANSWER_BYTES_GUESS, TOO_LATE, TOO_MANY_FORWARDS, TOO_MANY_WAIT};
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::flow::commits::Pending;
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::{Holds, Mail};
use ringkv_runtime::stats::DataKind;
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::call::{CANCEL, Item};
use ringkv_wire::call_id::CallId;
use ringkv_wire::command::{Call, Command, ErrorCode, LevelsAsked, List, Reply, Request};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::{Form, encode_request};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Answer;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

const NO_DATABASE: &str = "there are databases 0 to 15";
/// A call that goes to another core may begin with a word of this, its user's id and its client's address. A plain command of the user
/// `default` does not.
const AS_USER: &[u8] = b"\0user";

fn named_login(word: &[u8]) -> Option<(UserId, Option<SocketAddr>)> {
    let (user, from) = word.strip_prefix(AS_USER)?.split_first_chunk()?;
    Some((UserId::from_le_bytes(*user), std::str::from_utf8(from).ok().and_then(|from| from.parse().ok())))
}

/// The word for `named_login`. Only a command about the server needs the address, for the audit log.
fn login_word(ticket: &Ticket, user: UserId, name: &[u8]) -> Option<Vec<u8>> {
    let is_audited = [&b"acl"[..], b"config", b"feed", b"multi"].iter().any(|audited| name.eq_ignore_ascii_case(audited));
    let from = ticket.client().and_then(|conn| conn.login.get()).filter(|_| is_audited).map(|(_, from)| from.to_string());
    (user != DEFAULT || from.is_some()).then(|| [AS_USER, &user.to_le_bytes(), from.unwrap_or_default().as_bytes()].concat())
}

const NO_PASSWORD: &str = "the databases have a password (--redis-password-file), which this port cannot ask for: give the node a \
                           --secret-file, too";
const GONE: &str = "its connection has ended";
const NO_ROOM: &str = "answers wait to be read, and there was no room for this one in time";
const SWAPPED: &str = "SWAPDB has given this number to another database meanwhile; nothing was done, so send it again";
/// Between cores, in the place of a database: fetches the answer of this number.
const FETCH: u8 = u8::MAX;
const _: () = assert!(DATABASES < FETCH);

/// A call from a client of this core, or from another core.
pub fn serve_call(redis: &Rc<Redis>, ticket: Ticket, request: &Request<'_>, call: &Call<'_>) {
    let (database, deadline_ms) = (call.database as u8, request.deadline_ms);
    let ((user, from), words) = match (&ticket.origin, named_login(call.words[0])) {
        (Origin::Core { .. }, Some(login)) if database != FETCH => (login, &call.words[1..]),
        (Origin::Core { .. }, _) => ((DEFAULT, None), &call.words[..]),
        (_, Some(_)) => return redis.common.fail(&ticket, ErrorCode::BadRequest, "no command has such a name"),
        (_, None) => ((ticket.user(), None), &call.words[..]),
    };
    let lane = match &ticket.origin {
        Origin::Core { .. } if database == FETCH => return give_kept(redis, &ticket, call),
        Origin::Core { core, .. } => Lane { core: *core, connection: call.database >> 8, database },
        _ if call.database >= u32::from(DATABASES) => return redis.common.fail(&ticket, ErrorCode::BadRequest, NO_DATABASE),
        _ if lacks_password(redis, user) => {
            return redis.common.fail(&ticket, ErrorCode::Unauthorized, NO_PASSWORD);
        }
        origin => {
            let connection = if let Origin::Connection(conn) = origin { redis.port.calls.number_of(conn) } else { 0 };
            let owner = core_for(redis, origin, database);
            if owner != redis.common.core() {
                let mark = login_word(&ticket, user, words[0]);
                let words = mark.as_deref().map_or(List::Borrowed(words), |mark| [&[mark], words].concat().into());
                let call = Call { database: connection << 8 | call.database, words };
                return pass_call_on(redis, owner, ticket, encoded(deadline_ms, call));
            }
            Lane { core: owner, connection, database }
        }
    };
    if let [CANCEL, id] = words
        && let Ok(id) = <[u8; 8]>::try_from(*id)
    {
        let was_waiting = redis.port.calls.cancel(lane, u64::from_le_bytes(id));
        return redis.common.answer(&ticket, &Reply::Called(vec![Item::Number(was_waiting.into())].into()));
    }
    let args: OwnedArgs = words.iter().copied().collect();
    let is_forwarded = count_route(redis, &ticket, database, args.args());
    let terms = Terms { is_forwarded, from: from.map(Box::new), ..Terms::default() };
    begin_call(redis, lane, Job::new(ticket, (database, user), args, redis.common.deadline(deadline_ms), terms, None));
}

/// The core that runs a connection's calls: its own if that has a part of the database, or else the database's home. The choice changes
/// only while the connection has no other request, which keeps the order of calls.
fn core_for(redis: &Redis, origin: &Origin, database: u8) -> u16 {
    let (here, home) = (redis.common.core(), redis.databases.core_of(database));
    if here == home || redis.has_databases_elsewhere() {
        return here;
    }
    let (Origin::Connection(conn), Some(part)) = (origin, redis.databases.get(database)) else { return home };
    let (mut staying, name) = (redis.port.calls.staying.borrow_mut(), (conn.calls_as.get(), database));
    if conn.pending() <= 1 {
        _ = if part.is_spread() { staying.insert(name) } else { staying.remove(&name) };
    }
    if staying.contains(&name) { here } else { home }
}

/// On a single node: counts a call that has a key. Returns whether its client has sent it to another core than that of the key.
fn count_route(redis: &Redis, ticket: &Ticket, database: u8, args: Args<'_>) -> bool {
    let mut first = None;
    let count = is_transaction(args).then(|| parse_i64(&args[1])).flatten().and_then(|count| usize::try_from(count).ok());
    let args = count.filter(|count| *count <= args.len() - 2).map_or(args, |count| args.from(2).first(count));
    if let Some(row) = row_of(args).filter(|row| row.takes(args.len()) && !redis.has_databases_elsewhere()) {
        row.for_each_key(args, |key| first = first.or(Some(key)));
    }
    let Some((key, volume)) = first.zip(redis.databases.volumes().of(database)) else { return false };
    let is_direct = !ticket.is_from_within() && redis.databases.is_here(redis.databases.map(volume).owner(key));
    redis.common.stats.routed(DataKind::Database, is_direct);
    !is_direct
}

/// The Redis port asks `default` for a password, and the native port has not.
pub fn lacks_password(redis: &Redis, user: UserId) -> bool {
    user == DEFAULT
        && redis.common.node.redis().password.is_some()
        && redis.common.node.secret.is_none()
        && redis.common.users.table().is_open()
}

/// No room is held for its answer: that would be missing for the answers before it in its lane, and they for it.
fn pass_call_on(redis: &Redis, owner: u16, ticket: Ticket, (form, body): (Form, Vec<u8>)) {
    redis.common.stats.forwarded();
    let held = Holds { kept: redis.common.keep(&ticket, body.len()), room: None, bytes: ANSWER_BYTES_GUESS };
    if let Err(ticket) = redis.common.mailbox.forward(usize::from(owner), ticket, held, form, &body) {
        redis.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_FORWARDS);
    }
}

fn begin_call(redis: &Rc<Redis>, lane: Lane, mut job: Job) {
    let is_first = !redis.port.calls.lanes.borrow().contains_key(&lane);
    if is_first {
        run_at_once(redis, lane.database, &mut job);
        if show_at_once(redis, &job) {
            return;
        }
    }
    keep_answer(redis, &mut job);
    if !redis.common.admit.begin() {
        return match job.stamp().filter(|_| job.ran.is_some()) {
            Some(version) => redis.common.unknown(&job.ticket, version, TOO_MANY_WAIT),
            None => redis.common.fail(&job.ticket, ErrorCode::Overloaded, TOO_MANY_WAIT),
        };
    }
    job._bytes = redis.common.keep(&job.ticket, job.args.args().bytes());
    redis.port.calls.lanes.borrow_mut().entry(lane).or_default().push_back(job);
    if is_first {
        let (io, redis) = (&redis.common.io, redis.clone());
        drop(io.spawn(Class::Foreground, async move {
            while let Some(job) = redis.port.calls.next(lane) {
                work_off(&redis, lane, job, &|| redis.port.calls.has_ended(lane)).await;
                redis.common.admit.end();
            }
        }));
    }
}

/// Runs a call if that needs nothing but memory. Else nothing has happened, and a dispatcher finds out what is in the way.
fn run_at_once(redis: &Rc<Redis>, number: u8, job: &mut Job) {
    let (args, Some(database)) = (job.args.args(), redis.databases.get(number)) else { return };
    // A dispatcher waits for the end of a pause, and shows what it does to monitors.
    if redis.is_paused_or_monitored() {
        return;
    }
    let Some(row) = job.row().filter(|row| {
        !row.has_words
            && row.takes(args.len())
            && !redis.has_databases_elsewhere()
            && !redis.needs_session(row, args)
            && database.turns.admits(row.is_write || matches!(row.how, How::Eval))
    }) else {
        return;
    };
    let run = match row.how {
        How::Run(run) => Work::Pure(run),
        How::Eval => Work::Script(job.user),
        _ => return,
    };
    // A dispatcher makes room in a database that has reached its limit, or says that there is none.
    if row.may_add && !database.room.is_enough(redis.shared.limit.get()) {
        return;
    }
    if !row.has_flag(Flag::ReadOnly) && !redis.common.may_write(pace::cost(args.bytes(), 1)) {
        return;
    }
    let mut out = Vec::new();
    let mut answer = Answer { out: &mut out, is_resp3: true };
    let lease = RefCell::new(None);
    let has_room = |bytes| {
        lease.replace(redis.common.admit.account.holder(Stage::Call).try_reserve(bytes));
        lease.borrow().is_some()
    };
    if let Ok(receipt) = database.run_if(&has_room, [Step { run, args }].into_iter(), &Attempt::new(database), &mut answer) {
        redis.figures.add(Count::Commands, 1);
        job.ran(receipt, &out);
        job.reservation = lease.take();
    }
}

/// Answers a call that has run, once the log has what the answer depends on. False: it has not run, or the answer has to wait for room.
fn show_at_once(redis: &Redis, job: &Job) -> bool {
    let room = job.ticket.room().min(CHUNK_BYTES);
    let Some(Ran { receipt, frames }) = job.ran.as_ref().filter(|ran| ran.frames.len() <= room) else { return false };
    if receipt.is_fulfilled(&redis.common.engine) {
        redis.common.answer_frame(&job.ticket, &frames[..], true);
    } else {
        let held = Pending { receipt: *receipt, deadline: job.deadline, ticket: job.ticket.clone(), stamp: job.stamp() };
        redis.common.hold(held, |out| out.extend_from_slice(frames));
    }
    true
}

/// In a cluster: runs and answers a call of a connection of this core. It returns early if the call blocks.
pub fn dispatch_call<'a>(redis: &'a Rc<Redis>, connection: u32, job: Job, has_ended: &'a dyn Fn() -> bool) -> Boxed<'a, ()> {
    Box::pin(work_off(redis, Lane { core: redis.common.core(), connection, database: job.database }, job, has_ended))
}

/// Carries out what had to wait, in its lane. `has_ended` says whether its connection has.
async fn work_off(redis: &Rc<Redis>, lane: Lane, mut job: Job, has_ended: &dyn Fn() -> bool) {
    if job.ran.is_some() {
        return show(redis, job).await;
    }
    if redis.common.io.now() >= job.deadline {
        return redis.common.fail(&job.ticket, ErrorCode::DeadlinePassed, TOO_LATE);
    }
    if let Some(error) = job.row().filter(|_| !is_transaction(job.args.args())).and_then(connection_error) {
        job.ran(Receipt::FULFILLED, format!("-{error}\r\n").as_bytes());
        return show(redis, job).await;
    }
    if has_ended() && job.row().is_some_and(|row| matches!(row.how, How::Wait(..) | How::WaitIf(_))) {
        return redis.common.fail(&job.ticket, ErrorCode::Stopped, GONE);
    }
    let (client, id) = (client_of_call(redis, job.database, job.user), job.ticket.id);
    if let Some(from) = job.ticket.client().and_then(|conn| conn.login.get()).map(|(_, from)| from).or(job.terms.from.as_deref().copied()) {
        client.about.borrow_mut().address = from;
    }
    let mut running = Box::pin(run_and_answer(redis.clone(), client.clone(), job));
    let is_over = poll_fn(|context| match running.as_mut().poll(context) {
        Poll::Ready(()) => Poll::Ready(true),
        Poll::Pending if client.is_waiting.get() => Poll::Ready(false),
        Poll::Pending => Poll::Pending,
    });
    if !is_over.await {
        if has_ended() {
            client.conn.close();
        }
        let mut patient = redis.port.calls.patient.borrow_mut();
        patient.retain(|(.., client)| client.strong_count() > 0);
        patient.push((lane, id, Rc::downgrade(&client)));
        drop(redis.common.io.spawn(Class::Foreground, running));
    }
}

async fn run_and_answer(redis: Rc<Redis>, client: Rc<Client>, mut job: Job) {
    let (common, how) = (&redis.common, job.row().map(|row| row.how));
    // SHUTDOWN means this node. Until the cluster has databases, the node answers what needs none.
    if let Some(watcher) = redis.first_watcher().filter(|_| !matches!(how, Some(How::Own(Server::Shutdown)))) {
        within(&common.io, job.deadline, watcher.find_any()).await;
    }
    let Some(Output { needed: receipt, bytes: answer, reservations, .. }) =
        Dispatcher::run_call(&redis, client.clone(), job.deadline, job.terms.id, &job.args).await
    else {
        return common.fail(&job.ticket, ErrorCode::Overloaded, SWAPPED);
    };
    // It will wait for `Stage::Reply`, so it may keep only a lease of an earlier stage.
    job.reservation = reservations.into_iter().find(|lease| lease.holder().stage == Stage::Call);
    if answer.strip_prefix(b"-").is_some_and(|error| error.starts_with(NO_ROOM_IN_TIME.as_bytes())) {
        return common.fail(&job.ticket, ErrorCode::Overloaded, NO_ROOM);
    }
    if let Some(lanes) = &redis.lanes {
        let error = String::from_utf8_lossy(answer.strip_prefix(b"-").unwrap_or_default().trim_ascii_end());
        match &answer[..] {
            [] if job.stamp().is_none() => return common.fail(&job.ticket, ErrorCode::Overloaded, NO_ANSWER),
            [] => return common.unknown(&job.ticket, Version::ZERO, NO_ANSWER),
            IN_DOUBT => return common.unknown(&job.ticket, Version::ZERO, NOT_RECORDED),
            _ if error.starts_with(CLUSTER_DOWN) => return common.fail(&job.ticket, ErrorCode::Failed, &error),
            _ if error == RETURNED => return common.fail(&job.ticket, ErrorCode::Overloaded, &error),
            _ => {}
        }
        let has_timed_out = matches!(how, Some(How::Wait(..) | How::WaitIf(_))) && is_nothing(&answer);
        if !job.terms.replicas.is_empty() && !has_timed_out {
            let _kept = common.keep(&job.ticket, answer.len());
            // The calls behind it go on.
            client.is_waiting.set(true);
            if within(&common.io, job.deadline, job.terms.replicas.confirm(lanes).wait()).await != Some(true) {
                return common.unknown(&job.ticket, Version::ZERO, TOO_FEW_REPLICAS);
            }
        }
    }
    job.ran(receipt, &answer);
    drop(answer);
    show(&redis, job).await;
}

impl Dispatcher {
    /// Runs one command of a native `call`, and returns the receipt and the answer. Returns `None`, with nothing done, if another core owns
    /// the database now.
    async fn run_call(redis: &Rc<Redis>, client: Rc<Client>, deadline: Mono, id: Option<CallId>, args: &OwnedArgs) -> Option<Output> {
        let mut call = Dispatcher::open(redis.clone(), client).await.ok()?;
        call.responder.deadline = Some(deadline);
        call.responder.call_id = id.map(Box::new);
        if !is_transaction(args.args()) {
            call.handle(&mut None, args.args()).await;
        } else if let Err(text) = Box::pin(call.handle_transaction(args)).await {
            call.forget_transaction();
            call.answer().error(&text);
        }
        while let Some(again) = call.blocking.again.take() {
            if call.responder.output.end.is_some() {
                return None;
            }
            call.blocking.resumed = Some(again.until);
            call.handle(&mut None, again.words.args()).await;
        }
        call.responder.deliver_published().await;
        Some(call.responder.output)
    }

    /// Runs the transaction of a native call. Only the reply to EXEC stays in the output.
    async fn handle_transaction(&mut self, words: &OwnedArgs) -> Result<(), String> {
        let commands = CallCommands::parse(words.args().to_owned())?;
        self.responder.output.is_kept = true;
        for args in std::iter::once(words.args().first(1)).chain(commands.iter().map(|(_, args)| args)) {
            self.handle(&mut None, args).await;
            match std::mem::take(&mut self.responder.output.bytes).split_first() {
                Some((b'+', _)) => self.client.take_turns(1).await,
                Some((_, error)) => return Err(aborted(&String::from_utf8_lossy(error.trim_ascii_end()))),
                None => {
                    self.blocking.again = None;
                    return Err(aborted("TRYAGAIN the database was swapped or paused"));
                }
            }
        }
        self.handle(&mut None, OwnedArgs::from_iter([&b"exec"[..]]).args()).await;
        Ok(())
    }
}

/// Runs one command or transaction of a user in a database of this core, however long it waits. See `Dispatcher::run_call`.
pub fn run_apart<'a>(
    redis: &'a Rc<Redis>,
    (database, user): (u8, UserId),
    until: Mono,
    args: &'a OwnedArgs,
) -> Boxed<'a, Option<(Receipt, Vec<u8>)>> {
    Box::pin(async move {
        let output = Dispatcher::run_call(redis, client_of_call(redis, database, user), until, None, args).await?;
        Some((output.needed, output.bytes))
    })
}

/// The client of one call. Nothing is sent on its connection: the answer is taken out.
fn client_of_call(redis: &Redis, database: u8, user: UserId) -> Rc<Client> {
    let about = About {
        is_resp3: true,
        is_known: true,
        user,
        database,
        ..About::new(0, SocketAddr::from(([0, 0, 0, 0], 0)), redis.common.io.now())
    };
    Rc::new(Client::new(about, Rc::new(Conn::of_call(&redis.common.admit)), &redis.clients))
}

/// Counts an answer that has to wait. A large one has had its room since before its commit.
fn keep_answer(redis: &Redis, job: &mut Job) {
    if let Some(ran) = job.ran.as_ref().filter(|_| job.reservation.is_none()) {
        job.reservation = Some(redis.common.admit.account.charge(Stage::Call, ran.frames.len()));
    }
}

/// Answers a call that has run, when the log has what the answer depends on and the client's connection has room.
async fn show(redis: &Rc<Redis>, mut job: Job) {
    if show_at_once(redis, &job) {
        return;
    }
    keep_answer(redis, &mut job);
    let Some(Ran { receipt, frames }) = job.ran.take() else { return };
    let give_up = |code: ErrorCode, why: &str| match job.stamp() {
        Some(version) => redis.common.unknown(&job.ticket, version, why),
        None => redis.common.fail(&job.ticket, code, why),
    };
    if let Err(error) = receipt.fulfilled(&redis.common.engine).await {
        return give_up(ErrorCode::Stopped, &error.to_string());
    }
    let Origin::Core { core, ticket, .. } = job.ticket.origin else {
        return match redis.common.room_for(&job.ticket, frames.len(), job.deadline).await {
            Err((code, why)) => give_up(code, why),
            Ok(_room) => redis.common.answer_frame(&job.ticket, frames, true),
        };
    };
    let calls = &redis.port.calls;
    let number = calls.last_kept.get() + 1;
    calls.last_kept.set(number);
    let bytes = frames.len();
    calls.kept.borrow_mut().insert(number, frames);
    let left_ms = job.deadline.since(redis.common.io.now()).as_millis().max(1);
    let name = number.to_le_bytes();
    let (form, body) = encoded(left_ms as u32, Call { database: u32::from(FETCH), words: List::Borrowed(&[&name]) });
    redis.common.mailbox.send(usize::from(core), Mail::NeedsRoom { ticket, bytes, form, body });
    within(&redis.common.io, job.deadline, calls.fetched.until(|| !calls.kept.borrow().contains_key(&number))).await;
    calls.kept.borrow_mut().remove(&number);
}

/// The connection of another core has room for an answer that waits here.
fn give_kept(redis: &Redis, ticket: &Ticket, call: &Call<'_>) {
    let number = call.words.first().and_then(|name| Some(u64::from_le_bytes((*name).try_into().ok()?)));
    let frames = number.and_then(|number| redis.port.calls.kept.borrow_mut().remove(&number));
    redis.port.calls.fetched.raise();
    match frames {
        Some(frames) => redis.common.answer_frame(ticket, frames, true),
        None => redis.common.unknown(ticket, Version::ZERO, NO_ROOM),
    }
}

/// A native connection takes in nothing more: its calls wait for nobody any longer.
pub fn end_calls(redis: &Redis, conn: &Conn) {
    let connection = conn.calls_as.get();
    if connection == 0 {
        return;
    }
    redis.port.calls.staying.borrow_mut().extract_if((connection, 0)..=(connection, u8::MAX), |_| true).for_each(drop);
    redis.port.calls.end_waiting(redis.common.core(), connection);
    for core in (0..redis.common.mailbox.cores()).filter(|core| *core != usize::from(redis.common.core())) {
        Word::Ended { connection }.send(&redis.common, core);
    }
}

/// A call as it travels between cores.
fn encoded(deadline_ms: u32, call: Call<'_>) -> (Form, Vec<u8>) {
    let request = Request { deadline_ms, namespace: 0, levels: LevelsAsked::default(), command: Command::Call(call) };
    let mut frame = Vec::new();
    encode_request(&mut frame, 0, &request);
    (Form::from(&request), frame.split_off(HEADER_BYTES))
}
