//! `call` of the native protocol: commands of this port for clients of the other one.
//!
//! The core that has the database carries a call out, with the same rows of the table as for its own clients: at once where memory can
//! answer, else as a session of one command. The calls of one connection to one database are a lane: they take effect in the order in which
//! they came, so what comes behind one that waits for a disk waits, too. A command that waits for others (BLPOP) lets its lane go on.
//!
//! An answer that is too large to be made unasked waits until its client's connection has room, and so does its lane. Where the connection
//! lies on another core, that core fetches the answer when there is room.

use super::Session;
use super::call_jobs::{fail_call, is_plain, read_nearest, send_calls};
use crate::front::redis::calls::{Job, Lane, Ran};
use crate::front::redis::client::{About, Client};
use crate::front::redis::jobs::Unanswered;
use crate::front::redis::words::Word;
use crate::front::shard::Shard;
use ringkv_acl::{DEFAULT, NODE, UserId};
use ringkv_base::limits::{CHUNK_BYTES, DATABASES};
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use ringkv_command::table::{CommandSpec, Flag, How, Server};
use ringkv_io::{Class, SocketAddr, within};
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::program::{Step, Work};
use ringkv_keyspace::run::{Attempt, CLUSTER_DOWN};
use ringkv_runtime::answers::{ANSWER_BYTES_GUESS, TOO_LATE, TOO_MANY_FORWARDS, TOO_MANY_WAIT};
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::commits::Pending;
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::{Holds, Mail};
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::command::{Call, Command, ErrorCode, Level, LevelsAsked, List, Request};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::{Form, encode_request};
use ringkv_wire::resp::Answer;
use ringkv_wire::resp::OwnedArgs;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

const NO_DATABASE: &str = "there are databases 0 to 15";
/// A call that goes to another core for a user other than `default` begins with a word of this and the user's id.
const AS_USER: &[u8] = b"\0user";

fn named_user(word: &[u8]) -> Option<UserId> {
    word.strip_prefix(AS_USER)?.try_into().ok().map(UserId::from_le_bytes)
}

const NO_PASSWORD: &str = "the databases have a password (--redis-password-file), which this port cannot ask for: give the node a \
                           --secret-file, too";
const GONE: &str = "its connection has ended";
const NO_ROOM: &str = "answers wait to be read, and there was no room for this one in time";
const SWAPPED: &str = "SWAPDB has given this number to another database meanwhile; nothing was done, so send it again";
/// Between cores, in the place of a database: fetches the answer of this number.
const FETCH: u8 = u8::MAX;
const _: () = assert!(DATABASES < FETCH);

/// It asks about a connection of the Redis port, or changes it.
fn wants_connection(row: &CommandSpec) -> bool {
    use Server::*;
    matches!(row.how, How::Own(Auth | Client | Hello | Monitor | Quit | Reset | Select))
        || matches!(row.how, How::Own(Multi | Exec | Discard | Watch | Unwatch))
        || matches!(row.how, How::Own(Subscribe | Psubscribe | Ssubscribe | Unsubscribe | Punsubscribe | Sunsubscribe))
}

/// A call from a client of this core, or from another core.
pub(crate) fn serve_call(shard: &Rc<Shard>, ticket: Ticket, request: &Request<'_>, call: &Call<'_>) {
    let (database, deadline_ms) = (call.database as u8, request.deadline_ms);
    let (user, words) = match (&ticket.origin, named_user(call.words[0])) {
        (Origin::Core { .. }, Some(user)) if database != FETCH => (user, &call.words[1..]),
        (Origin::Core { .. }, _) => (DEFAULT, &call.words[..]),
        (_, Some(_)) => return shard.common.fail(&ticket, ErrorCode::BadRequest, "no command has such a name"),
        (Origin::Connection(conn), None) => (conn.login.get().map_or(DEFAULT, |(user, _)| user), &call.words[..]),
        (_, None) => (NODE, &call.words[..]),
    };
    let lane = match &ticket.origin {
        Origin::Core { .. } if database == FETCH => return give_kept(shard, &ticket, call),
        Origin::Core { core, .. } => Lane { core: *core, connection: call.database >> 8, database },
        _ if call.database >= u32::from(DATABASES) => return shard.common.fail(&ticket, ErrorCode::BadRequest, NO_DATABASE),
        _ if lacks_password(shard, user) => {
            return shard.common.fail(&ticket, ErrorCode::Unauthorized, NO_PASSWORD);
        }
        origin => {
            let connection = if let Origin::Connection(conn) = origin { shard.redis.calls.number_of(conn) } else { 0 };
            let owner = if shard.has_databases_elsewhere() { shard.common.core() } else { shard.redis.databases.core_of(database) };
            if owner != shard.common.core() {
                let mark = (user != DEFAULT).then(|| [AS_USER, &user.to_le_bytes()].concat());
                let words = mark.as_deref().map_or(List::Borrowed(words), |mark| [&[mark], words].concat().into());
                let call = Call { database: connection << 8 | call.database, words };
                return pass_call_on(shard, owner, ticket, encoded(deadline_ms, call));
            }
            Lane { core: owner, connection, database }
        }
    };
    let args = words.iter().copied().collect();
    begin_call(
        shard,
        lane,
        Job {
            ticket,
            user,
            database,
            args,
            deadline: shard.common.deadline(deadline_ms),
            ran: None,
            reservation: None,
            wanted: 0,
            reads_anywhere: request.levels.read == Some(Level::One),
            _bytes: None,
        },
    );
}

/// The Redis port asks `default` for a password, and the native port has not.
pub(crate) fn lacks_password(shard: &Shard, user: UserId) -> bool {
    user == DEFAULT
        && shard.common.node.redis().password.is_some()
        && shard.common.node.secret.is_none()
        && shard.common.users.table().is_open()
}

/// No room is held for its answer: that would be missing for the answers before it in its lane, and they for it.
fn pass_call_on(shard: &Shard, owner: u16, ticket: Ticket, (form, body): (Form, Vec<u8>)) {
    shard.common.stats.forwarded();
    let held = Holds { kept: shard.common.keep(&ticket, body.len()), room: None, bytes: ANSWER_BYTES_GUESS };
    if let Err(ticket) = shard.common.mailbox.forward(usize::from(owner), ticket, held, form, &body) {
        shard.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_FORWARDS);
    }
}

fn begin_call(shard: &Rc<Shard>, lane: Lane, mut job: Job) {
    let is_first = !shard.redis.calls.lanes.borrow().contains_key(&lane);
    if is_first {
        run_at_once(shard, lane.database, &mut job);
        if show_at_once(shard, &job) {
            return;
        }
    }
    keep_answer(shard, &mut job);
    if !shard.common.admit.begin() {
        return match job.stamp().filter(|_| job.ran.is_some()) {
            Some(version) => shard.common.unknown(&job.ticket, version, TOO_MANY_WAIT),
            None => shard.common.fail(&job.ticket, ErrorCode::Overloaded, TOO_MANY_WAIT),
        };
    }
    job._bytes = shard.common.keep(&job.ticket, job.args.args().bytes());
    shard.redis.calls.lanes.borrow_mut().entry(lane).or_default().push_back(job);
    if is_first {
        let (io, shard) = (&shard.common.io, shard.clone());
        drop(io.spawn(Class::Foreground, async move {
            while let Some(job) = shard.redis.calls.next(lane) {
                work_off(&shard, lane, job).await;
                shard.common.admit.end();
            }
        }));
    }
}

/// Runs a call if that needs nothing but memory. Else nothing has happened, and a session finds out what is in the way.
fn run_at_once(shard: &Rc<Shard>, number: u8, job: &mut Job) {
    let (args, Some(database)) = (job.args.args(), shard.redis.databases.get(number)) else { return };
    // A session waits for the end of a pause, and shows what it does to monitors.
    if shard.redis.pause.is_on() || shard.redis.monitors.is_on() {
        return;
    }
    let Some(row) = job.row().filter(|row| {
        !row.has_words
            && row.takes(args.len())
            && shard.cluster.is_none()
            && database.turns.admits(row.is_write || matches!(row.how, How::Eval))
    }) else {
        return;
    };
    let run = match row.how {
        How::Run(run) => Work::Pure(run),
        How::Eval => Work::Script(job.user),
        _ => return,
    };
    // A session makes room in a database that has reached its limit, or says that there is none.
    if row.may_add && !database.room.is_enough(shard.redis.shared.limit.get()) {
        return;
    }
    if !row.has_flag(Flag::ReadOnly) && !shard.common.may_write(pace::cost(args.bytes(), 1)) {
        return;
    }
    let mut out = Vec::new();
    let mut answer = Answer { out: &mut out, is_resp3: true };
    if let Ok(receipt) = database.run([Step { run, args }].into_iter(), &Attempt::new(database), &mut answer) {
        shard.redis.figures.add(Count::Commands, 1);
        job.ran(receipt, &out);
    }
}

/// Answers a call that has run, once the log has what the answer depends on. False: it has not run, or the answer has to wait for room.
fn show_at_once(shard: &Shard, job: &Job) -> bool {
    let room = job.ticket.room().min(CHUNK_BYTES);
    let Some(Ran { receipt, frames }) = job.ran.as_ref().filter(|ran| ran.frames.len() <= room) else { return false };
    if receipt.is_fulfilled(&shard.common.engine) {
        shard.common.answer_frame(&job.ticket, &frames[..], true);
    } else {
        let held = Pending { receipt: *receipt, deadline: job.deadline, ticket: job.ticket.clone(), stamp: job.stamp() };
        shard.common.hold(held, |out| out.extend_from_slice(frames));
    }
    true
}

/// Carries out what had to wait, in its lane.
async fn work_off(shard: &Rc<Shard>, lane: Lane, mut job: Job) {
    if job.ran.is_some() {
        return show(shard, job).await;
    }
    if shard.common.io.now() >= job.deadline {
        return shard.common.fail(&job.ticket, ErrorCode::DeadlinePassed, TOO_LATE);
    }
    if let Some(row) = job.row().filter(|row| wants_connection(row)) {
        let name = row.name.to_ascii_uppercase();
        job.ran(Receipt::FULFILLED, format!("-ERR {name} is about a connection of the Redis port, and works only there\r\n").as_bytes());
        return show(shard, job).await;
    }
    if !room_for_answer(shard, &mut job).await {
        return;
    }
    if shard.redis.calls.has_ended(lane) && job.row().is_some_and(|row| matches!(row.how, How::Wait(..) | How::WaitIf(_))) {
        return shard.common.fail(&job.ticket, ErrorCode::Stopped, GONE);
    }
    let client = client_of_call(shard, job.database, job.user);
    let (owned, asked_by) = (shard.clone(), client.clone());
    let mut running = Box::pin(async move {
        let shard = &owned;
        // SHUTDOWN means this node. Until the cluster has databases, the node answers what needs none.
        if let Some(watcher) = shard.cluster.as_ref().and_then(|cluster| cluster.watcher.as_ref())
            && job.row().is_none_or(|row| !matches!(row.how, How::Own(Server::Shutdown)))
        {
            if let Some(reply) = read_nearest(shard, watcher, &job).await {
                job.ran(Receipt::FULFILLED, &reply);
                return show(shard, job).await;
            }
            within(&shard.common.io, job.deadline, watcher.find_any()).await;
            if is_plain(shard, &job) {
                return send_calls(shard, lane, job).await;
            }
        }
        let Some((receipt, answer)) = Session::run_call(shard, asked_by, job.deadline, &job.args).await else {
            return shard.common.fail(&job.ticket, ErrorCode::Overloaded, SWAPPED);
        };
        if shard.cluster.is_some() && (answer.is_empty() || answer[1..].starts_with(CLUSTER_DOWN.as_bytes())) {
            let refusal = answer.get(1..).map(|text| Unanswered::Refused(String::from_utf8_lossy(text.trim_ascii_end()).into_owned()));
            return fail_call(shard, &job, &refusal.unwrap_or(Unanswered::Unknown));
        }
        job.ran(receipt, &answer);
        show(shard, job).await;
    });
    let is_over = poll_fn(|context| match running.as_mut().poll(context) {
        Poll::Ready(()) => Poll::Ready(true),
        Poll::Pending if client.is_waiting.get() => Poll::Ready(false),
        Poll::Pending => Poll::Pending,
    });
    if !is_over.await {
        if shard.redis.calls.has_ended(lane) {
            client.conn.close();
        }
        let mut patient = shard.redis.calls.patient.borrow_mut();
        patient.retain(|(_, conn)| conn.strong_count() > 0);
        patient.push((lane, Rc::downgrade(&client.conn)));
        drop(shard.common.io.spawn(Class::Foreground, running));
    }
}

/// Runs one command of a user in a database of this core, in a session of its own. See `Session::run_call`.
pub(crate) async fn run_apart(
    shard: &Rc<Shard>,
    (database, user): (u8, UserId),
    until: Mono,
    args: &OwnedArgs,
) -> Option<(Receipt, Vec<u8>)> {
    Session::run_call(shard, client_of_call(shard, database, user), until, args).await
}

/// Stands for the client in a session of one command. Nothing is sent on its connection: the answer is taken out.
fn client_of_call(shard: &Shard, database: u8, user: UserId) -> Rc<Client> {
    let about = About {
        is_resp3: true,
        is_known: true,
        user,
        database,
        ..About::new(0, SocketAddr::from(([0, 0, 0, 0], 0)), shard.common.io.now())
    };
    Rc::new(Client::new(about, Rc::new(Conn::new(&shard.common.admit, None)), &shard.redis.clients))
}

/// Counts an answer that has to wait. Where there is no room for it, a read takes none, and is done again when there is.
fn keep_answer(shard: &Shard, job: &mut Job) {
    let Some(bytes) = job.ran.as_ref().map(|ran| ran.frames.len()) else { return };
    if job.reservation.is_none() {
        job.reservation = shard.common.admit.called.try_take(bytes);
    }
    if job.reservation.is_none() && job.stamp().is_none() {
        (job.ran, job.wanted) = (None, bytes);
    }
}

/// Waits for the room that an answer lacked. False: there was none in time, and the client was told.
async fn room_for_answer(shard: &Shard, job: &mut Job) -> bool {
    if job.wanted > 0 && job.reservation.is_none() {
        job.reservation = within(&shard.common.io, job.deadline, shard.common.admit.called.take(job.wanted)).await.flatten();
        if job.reservation.is_none() {
            shard.common.fail(&job.ticket, ErrorCode::Overloaded, NO_ROOM);
            return false;
        }
    }
    true
}

/// Answers a call that has run, when the log has what the answer depends on and the client's connection has room.
pub(super) async fn show(shard: &Rc<Shard>, mut job: Job) {
    if show_at_once(shard, &job) {
        return;
    }
    keep_answer(shard, &mut job);
    if job.ran.is_none() {
        if !room_for_answer(shard, &mut job).await {
            return;
        }
        let Some((receipt, answer)) = run_apart(shard, (job.database, job.user), job.deadline, &job.args).await else {
            return shard.common.fail(&job.ticket, ErrorCode::Overloaded, SWAPPED);
        };
        job.ran(receipt, &answer);
    }
    let Some(Ran { receipt, frames }) = job.ran.take() else { return };
    let give_up = |code: ErrorCode, why: &str| match job.stamp() {
        Some(version) => shard.common.unknown(&job.ticket, version, why),
        None => shard.common.fail(&job.ticket, code, why),
    };
    if let Err(error) = receipt.fulfilled(&shard.common.engine).await {
        return give_up(ErrorCode::Stopped, &error.to_string());
    }
    let Origin::Core { core, ticket, .. } = job.ticket.origin else {
        return match shard.common.room_for(&job.ticket, frames.len(), job.deadline).await {
            Err((code, why)) => give_up(code, why),
            Ok(_room) => shard.common.answer_frame(&job.ticket, frames, true),
        };
    };
    let calls = &shard.redis.calls;
    let number = calls.last_kept.get() + 1;
    calls.last_kept.set(number);
    let bytes = frames.len();
    calls.kept.borrow_mut().insert(number, frames);
    let left_ms = job.deadline.since(shard.common.io.now()).as_millis().max(1);
    let name = number.to_le_bytes();
    let (form, body) = encoded(left_ms as u32, Call { database: u32::from(FETCH), words: List::Borrowed(&[&name]) });
    shard.common.mailbox.send(usize::from(core), Mail::NeedsRoom { ticket, bytes, form, body });
    within(&shard.common.io, job.deadline, calls.fetched.until(|| !calls.kept.borrow().contains_key(&number))).await;
    calls.kept.borrow_mut().remove(&number);
}

/// The connection of another core has room for an answer that waits here.
fn give_kept(shard: &Shard, ticket: &Ticket, call: &Call<'_>) {
    let number = call.words.first().and_then(|name| Some(u64::from_le_bytes((*name).try_into().ok()?)));
    let frames = number.and_then(|number| shard.redis.calls.kept.borrow_mut().remove(&number));
    shard.redis.calls.fetched.raise();
    match frames {
        Some(frames) => shard.common.answer_frame(ticket, frames, true),
        None => shard.common.unknown(ticket, Version::ZERO, NO_ROOM),
    }
}

/// A native connection takes in nothing more: its calls wait for nobody any longer.
pub(crate) fn end_calls(shard: &Shard, conn: &Conn) {
    let connection = conn.calls_as.get();
    if connection == 0 {
        return;
    }
    shard.redis.calls.end_waiting(shard.common.core(), connection);
    for core in (0..shard.common.mailbox.cores()).filter(|core| *core != usize::from(shard.common.core())) {
        Word::Ended { connection }.send(&shard.common, core);
    }
}

/// A call as it travels between cores.
fn encoded(deadline_ms: u32, call: Call<'_>) -> (Form, Vec<u8>) {
    let request = Request { deadline_ms, namespace: 0, levels: LevelsAsked::default(), command: Command::Call(call) };
    let mut frame = Vec::new();
    encode_request(&mut frame, 0, &request);
    (Form::from(&request), frame.split_off(HEADER_BYTES))
}
