//! Runs the commands of a program, and makes rows of what they write. The commands are those of the databases (`command`).

use super::job::{LAST_IDS, Program, Style};
use super::view::{Rows, View};
use crate::keyspace::places::time_of;
use crate::keyspace::run::is_nothing;
use ringkv_acl::selector::AclRequest;
use ringkv_base::limits::{STRICT_WRITE_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::prng::Prng;
use ringkv_base::record::{Body, Expiry, Record, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::{CommandError, Db, Done, Keyspace, New, Space, Write, Writes};
use ringkv_command::ends::{remove_ended, take_apart};
use ringkv_command::field_expiry::remove_expired;
use ringkv_command::streams;
use ringkv_command::table::{Command, Gate, How, Server};
use ringkv_command::words::row_of;
use ringkv_wire::call::{Item, encode_called, items};
use ringkv_wire::resp::{Answer, Args, OwnedArgs};

/// The answers of a bundle.
const BUNDLE_BYTES_MAX: usize = 64 * 1024;
pub(crate) const TOO_LARGE: &str = "one write to a strict namespace has at most 8 MiB";
pub(crate) const BUNDLE_TOO_LARGE: &str = "the answers of a bundle are too large";
pub(crate) const ANSWER_TOO_LARGE: &str = "the answer is over 16 MiB; ask for a part, as with HSCAN or LRANGE";
const NO_MESSAGES: &str = "ERR a strict namespace has no channels; publish on the Redis port";

/// The lists that `sweep` goes through, each with the name of the command that removes one of its rows.
pub(crate) const LISTS: [(Space, &[u8], Command); 3] =
    [(Space::Remains, b"\0remains", take_apart), (Space::Times, b"\0times", remove_expired), (Space::Ends, b"\0ends", remove_ended)];

/// What a program came to, beside its frames and rows.
#[derive(Default)]
pub(crate) struct Ran {
    /// It found nothing to take.
    pub is_nothing: bool,
    /// From when on it leaves something to sweep.
    pub sweep_ms: Option<WallMs>,
}

/// Runs a program. An error of a command is its answer; one of the whole means that nothing is written.
pub(crate) fn run(
    view: &mut View<'_>,
    program: &Program,
    version: Version,
    rows: &mut Rows,
    frames: &mut Vec<u8>,
) -> Result<Ran, CommandError> {
    let id = view.attempt.job.id;
    view.want_all(program.guards.iter().map(|(key, _)| &key[..]))?;
    let versions: Vec<Version> = program.guards.iter().map(|(key, _)| view.watched_version(key)).collect::<Result<_, _>>()?;
    if program.style == Style::Versions {
        encode_all(frames, id, versions.iter().map(|version| version.to_bytes()).collect::<Vec<_>>().iter().map(|bytes| &bytes[..]));
        return Ok(Ran::default());
    }
    if versions.iter().ne(program.guards.iter().map(|(_, version)| version)) {
        encode_called(frames, id, &[Item::Null]);
        return Ok(Ran::default());
    }
    let (mut writes, mut out, mut ends) = (Writes::new(false, view.attempt.seed), Vec::new(), vec![0]);
    writes.memory_max = 2 * STRICT_WRITE_BYTES_MAX;
    let (mut random, now_ms) = (Prng::new(view.attempt.seed), view.attempt.now_ms);
    for args in program.steps.iter().map(OwnedArgs::args) {
        let (at, is_script) = (out.len(), row_of(args).is_some_and(|row| matches!(row.how, How::Eval)));
        let (attempt, mut answer) = (view.attempt, Answer { out: &mut out, is_resp3: program.style != Style::Resp2 });
        let gate = if is_script { gate_of(view, program, args) } else { None };
        let mut db = Db::new(view, &mut writes, &mut random, now_ms);
        db.gate = gate;
        match if is_script {
            attempt.partitions.scripting.run(&mut db, args, &mut answer).map(drop)
        } else {
            step(&mut db, args, &mut answer)
        } {
            Err(CommandError::Reply(text)) => {
                // Alone, it has changed nothing, whatever it had begun. What a script did before its error stays, as in Redis.
                if program.steps.len() == 1 && !is_script {
                    writes.clear();
                }
                answer.out.truncate(at);
                answer.error(&text);
            }
            other => other?,
        }
        ends.push(out.len());
        match out.len() {
            bytes if program.is_bundle && bytes > BUNDLE_BYTES_MAX => return Err(BUNDLE_TOO_LARGE.into()),
            bytes if bytes + ends.len() * size_of::<Item<'_>>() > VALUE_BYTES_MAX => return Err(ANSWER_TOO_LARGE.into()),
            _ if writes.memory() > writes.memory_max => return Err(TOO_LARGE.into()),
            _ => {}
        }
    }
    if !writes.messages.is_empty() {
        return Err(NO_MESSAGES.into());
    }
    let is_nothing = program.waits && is_nothing(&out);
    let sweep_ms = if is_nothing { None } else { make_rows(view, &writes, version, rows)? };
    match program.style {
        Style::Native => encode_called(frames, id, &items(&out).map_err(|error| error.what)?),
        _ => encode_all(frames, id, ends.windows(2).map(|ends| &out[ends[0]..ends[1]])),
    }
    Ok(Ran { is_nothing, sweep_ms })
}

fn encode_all<'a>(frames: &mut Vec<u8>, id: u64, all: impl ExactSizeIterator<Item = &'a [u8]>) {
    encode_called(frames, id, &std::iter::once(Item::Array(all.len() as u32)).chain(all.map(Item::Bytes)).collect::<Vec<_>>());
}

/// What checks the commands of a user's script.
fn gate_of(view: &View<'_>, program: &Program, script: Args<'_>) -> Option<Gate> {
    let (common, user) = (view.attempt.partitions.common.clone(), program.user);
    if common.users.is_unbounded(user) {
        return None;
    }
    let name = common.namespace(view.attempt.job.namespace).map(|row| row.name).unwrap_or_default();
    let client = format!("cmd={}", script[0].to_ascii_lowercase().escape_ascii());
    Some(std::rc::Rc::new(move |row, args, is_logged| {
        let acl_request = AclRequest { row, args, namespace: Some(&name) };
        let say =
            |why| if is_logged { common.users.deny(user, acl_request, why, ("lua", &client), common.io.wall_ms()) } else { String::new() };
        common.users.check(user, acl_request).map_err(say)
    }))
}

/// One command that is no script. Those that wait elsewhere answer at once here.
fn step(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    db.work(1)?;
    let Some(row) = row_of(args) else {
        return match (&args[0].to_ascii_lowercase()[..], args.len()) {
            (LAST_IDS, 5..) => streams::last_ids(db, args.from(1), out),
            (name, 3) if let Some((.., remove)) = LISTS.iter().find(|list| list.1 == name) => remove(db, args, out),
            (name, _) => Err(format!("ERR unknown command '{}'", name.escape_ascii()).into()),
        };
    };
    match row.how {
        _ if !row.takes(args.len()) => Err(format!("ERR wrong number of arguments for '{}' command", row.name).into()),
        How::Between(_) if args.is(0, "move") || (3..args.len()).any(|at| args.is(at, "db")) => {
            Err(format!("ERR {} to another database is not allowed in cluster mode", row.name.to_ascii_uppercase()).into())
        }
        How::Run(run) | How::Between(run) | How::WaitIf(run) | How::Wait(run, 0) => db.run(run, args, out),
        // Its time limit stands in front.
        How::Wait(run, place) => {
            db.run(run, args.first(place).iter().chain(args.from(place + 1).iter()).collect::<OwnedArgs>().args(), out)
        }
        // Transactions may have these.
        How::Own(what @ (Server::Unwatch | Server::Ping | Server::Echo)) => {
            match args.get(1) {
                Some(text) => out.bulk(text),
                None => out.status(if what == Server::Ping { "PONG" } else { "OK" }),
            }
            Ok(())
        }
        How::Own(_) | How::Eval => Err(format!("ERR a strict namespace has no {}", row.name.to_ascii_uppercase()).into()),
    }
}

/// Gives the time from which there is something to sweep.
pub(crate) fn make_rows(view: &mut View<'_>, writes: &Writes, version: Version, rows: &mut Rows) -> Result<Option<WallMs>, CommandError> {
    for Write { space, key, new, deadline_ms } in writes.rows() {
        if *space == Space::Keys {
            view.check_slot(key)?;
        }
        let (namespace, expiry) = (view.namespace(*space), Expiry { version, deadline_ms: *deadline_ms });
        let mut add = |body: Body<'_>| rows.add(namespace, key, &Record { version, body, expiry });
        match new {
            New::Absent => add(Body::Tombstone),
            New::String(bytes) => add(Body::Bytes(bytes)),
            New::Collection(of, context) => add(Body::Collection { of: *of, floor: Version::ZERO, context }),
            // A replica may have reclaimed the value by its old deadline, and WATCH goes by the version. So the cell is written whole.
            New::Deadline | New::Parts => view.live(namespace, key, |cell| cell.iter().for_each(|cell| add(cell.body)))?,
        }
    }
    for (at, node) in writes.nodes().iter().enumerate() {
        let cell = node.bytes.as_deref().map_or(Record::tombstone(version), |bytes| Record::value(version, bytes));
        rows.add(view.namespace(Space::Nodes), &node.id.to_be_bytes(), &cell);
        if at % 1024 == 1023 && view.is_long() {
            view.pause()?;
        }
    }
    let left = writes.rows().iter().filter(|write| write.space != Space::Keys && write.new != New::Absent);
    Ok(left.map(|write| if write.space == Space::Remains { 0 } else { time_of(&write.key) }).min())
}
