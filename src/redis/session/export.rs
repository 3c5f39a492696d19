//! REPLCONF and SYNC, as `redis-cli --rdb` and `ringkv export` send them. The answer is an RDB file of one moment (`keyspace::export`).
//!
//! No stream of changes follows the file, so a replica would go stale without notice. Therefore SYNC is refused unless the client has said
//! `REPLCONF rdb-only 1`. The file is sent as a diskless Redis master sends it: `$EOF:`, a random mark, the file, and the mark again.

use super::executor::CommandRunner;
use super::output::End;
use crate::Redis;
use crate::server::alone::NO_REPLICAS;
use crate::words::{Question, Told, Word};
use ringkv_base::checksum::crc64_after;
use ringkv_base::limits::DATABASES;
use ringkv_command::db::{CommandError, Done, SYNTAX};
use ringkv_command::rdb::snapshot::{Contents, footer, header, put_library};
use ringkv_command::rdb::write::FieldDeadlines;
use ringkv_io::signal::{Either, either};
use ringkv_keyspace::export::{PIECE_BYTES, Step};
use ringkv_wire::resp::Args;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Until the file begins, the client gets an empty line this often, as from Redis.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(1);
/// A client that takes no piece for this long is disconnected, as by `repl-timeout` of Redis.
const UNREAD_MAX: Duration = Duration::from_secs(60);
/// How often the cores try to find a moment without a long command, and the pause between two tries.
const TRIES_MAX: usize = 60;
const TRY_PAUSE: Duration = Duration::from_millis(900);
const IS_SPREAD: &str = "ERR a cluster cannot export a spread database; use `ringkv backup`, or gather the database first";
const CLIENT_GONE: &str = "ERR the client has gone, or does not read";

/// What a client has asked for with REPLCONF.
#[derive(Clone, Copy, Default)]
pub(super) struct Wish {
    is_file_only: bool,
    is_functions_only: bool,
    field_deadlines: FieldDeadlines,
}

impl Wish {
    /// The REPLCONF that asks for the same.
    pub(super) fn words(self) -> Vec<&'static [u8]> {
        let deadlines = ["redis", "valkey"].into_iter().find(|word| FieldDeadlines::of(word.as_bytes()) == Some(self.field_deadlines));
        let words = ["replconf", "rdb-only", if self.is_file_only { "1" } else { "0" }, "field-deadlines", deadlines.unwrap_or("drop")];
        words
            .into_iter()
            .chain(["rdb-filter-only", "functions"].into_iter().filter(|_| self.is_functions_only))
            .map(str::as_bytes)
            .collect()
    }
}

/// SYNC, PSYNC or REPLCONF.
pub(super) async fn sync(executor: &mut CommandRunner, wish: &mut Wish, args: Args<'_>) {
    let done = if args.is(0, "replconf") {
        configure(wish, args).map(|()| executor.output.answer().ok())
    } else if args.is(0, "sync") && wish.is_file_only && executor.deadline.is_none() {
        Box::pin(export(executor, *wish)).await
    } else {
        Err(NO_REPLICAS.into())
    };
    if let Err(CommandError::Reply(text)) = done {
        executor.output.answer().error(&text);
    }
}

fn configure(wish: &mut Wish, args: Args<'_>) -> Done {
    if args.len().is_multiple_of(2) {
        return Err(SYNTAX.into());
    }
    for at in (1..args.len()).step_by(2) {
        let value = &args[at + 1];
        match &args[at].to_ascii_lowercase()[..] {
            b"capa" => {}
            b"rdb-only" => wish.is_file_only = value == b"1",
            b"rdb-filter-only" if args.is(at + 1, "functions") => wish.is_functions_only = true,
            b"field-deadlines" => wish.field_deadlines = FieldDeadlines::of(value).ok_or("ERR field-deadlines is redis, valkey or drop")?,
            _ => return Err(NO_REPLICAS.into()),
        }
    }
    Ok(())
}

/// Sends the file and ends the connection.
///
/// # Errors
/// The file has not begun.
async fn export(executor: &mut CommandRunner, wish: Wish) -> Done {
    if executor.redis.databases.spans_nodes()
        && !wish.is_functions_only
        && executor.redis.databases.numbered().any(|it| !it.map().is_plain())
    {
        return Err(IS_SPREAD.into());
    }
    executor.output.give();
    let io = executor.redis.common.io.clone();
    let cores = Cores { redis: executor.redis.clone(), id: io.random_u64() };
    let mut prepared = pin!(cores.prepare(wish));
    let (contents, libraries) = loop {
        match either(prepared.as_mut(), io.sleep(KEEP_ALIVE_EVERY)).await {
            Either::One(prepared) => break prepared?,
            Either::Other(()) if send(executor, b"\n".to_vec()).await.is_err() => cores.end(),
            Either::Other(()) => {}
        }
    };
    executor.output.end = Some(End::Done);
    if let Err(CommandError::Reply(why)) = send_file(executor, &cores, wish, contents, &libraries).await {
        executor.redis.common.node.warn(&format!("an export has ended early: {}", why.trim_start_matches("ERR ")));
        executor.output.end = Some(End::Broken);
        executor.client.cut();
    }
    Ok(())
}

async fn send_file(executor: &mut CommandRunner, cores: &Cores, wish: Wish, contents: Contents, libraries: &[Arc<[u8]>]) -> Done {
    let io = executor.redis.common.io.clone();
    let mark = format!("{:016x}{:016x}{:08x}", io.random_u64(), io.random_u64(), io.random_u64() as u32);
    send(executor, format!("$EOF:{mark}\r\n").into_bytes()).await?;
    let mut start = header(contents, wish.field_deadlines, io.wall_ms());
    libraries.iter().for_each(|code| put_library(&mut start, code));
    let mut crc = crc64_after(0, &start);
    send(executor, start).await?;
    for core in cores.all().filter(|_| !wish.is_functions_only) {
        cores.ask(core, Step::Write(wish.field_deadlines)).await?;
        loop {
            let piece = cores.ask(core, Step::Next).await?;
            if piece.is_empty() {
                break;
            }
            crc = crc64_after(crc, &piece);
            send(executor, piece).await?;
        }
    }
    // A client that has the whole file may begin the next export at once.
    cores.end();
    send(executor, [footer(crc), mark.into_bytes()].concat()).await
}

/// Sends bytes, and waits until few are left unread.
pub(super) async fn send(executor: &mut CommandRunner, bytes: Vec<u8>) -> Done {
    if let Some(job) = &executor.client.job {
        return if job.send_piece(bytes).await { Ok(()) } else { Err(CLIENT_GONE.into()) };
    }
    executor.output.bytes = bytes;
    executor.output.give();
    let (conn, io) = (&executor.client.conn, &executor.redis.common.io);
    // The connection is not idle.
    conn.has_heard.set(true);
    let has_room = io.within(UNREAD_MAX, conn.drained.until(|| conn.closed.get() || conn.out_bytes() <= PIECE_BYTES)).await.is_some();
    if has_room && !conn.closed.get() { Ok(()) } else { Err(CLIENT_GONE.into()) }
}

/// All cores, in one export. They release it when this is dropped.
struct Cores {
    redis: Rc<Redis>,
    id: u64,
}

impl Cores {
    fn all(&self) -> std::ops::Range<u16> {
        0..self.redis.common.mailbox.cores() as u16
    }

    /// Takes the moment. Returns what the file will hold, and the code of the function libraries.
    async fn prepare(&self, wish: Wish) -> Result<(Contents, Vec<Arc<[u8]>>), CommandError> {
        // This reads the libraries from disk, so that no writer waits for that later.
        let mut libraries = self.libraries().await?;
        let mut contents = Contents::default();
        if !wish.is_functions_only {
            for core in self.all() {
                self.ask(core, Step::Begin).await?;
            }
            self.ask_all(Step::Flush).await?;
            libraries = self.freeze().await?;
            for core in self.all() {
                contents.add(Contents::decode(&self.ask(core, Step::Survey).await?).expect("a core answers with its contents"));
            }
            contents.namespaces = (0..DATABASES).filter(|number| self.redis.common.node.redis().is_merging(*number)).count() as u64;
        }
        Ok((Contents { libraries: libraries.len() as u64, ..contents }, libraries))
    }

    /// Freezes all cores while none has a writer. Returns the libraries of that moment.
    async fn freeze(&self) -> Result<Vec<Arc<[u8]>>, CommandError> {
        let once = async || {
            self.ask_all(Step::Hold).await?;
            let libraries = self.libraries().await?;
            self.ask_all(Step::Freeze).await.map(|()| libraries)
        };
        let mut tries = 0;
        loop {
            let frozen = once().await;
            tries += 1;
            if frozen.is_ok() || tries == TRIES_MAX {
                return frozen;
            }
            self.ask_all(Step::LetGo).await?;
            self.redis.common.io.sleep(TRY_PAUSE).await;
        }
    }

    async fn libraries(&self) -> Result<Vec<Arc<[u8]>>, CommandError> {
        match self.redis.ask_core(0, Question::Functions).await {
            Ok(told) if told.text.is_empty() => Ok(told.codes),
            _ => Err("MISCONF the function libraries cannot be read".into()),
        }
    }

    async fn ask(&self, core: u16, step: Step) -> Result<Vec<u8>, CommandError> {
        answer_of(self.redis.ask_core(core, Question::Export(self.id, step)).await.unwrap_or_default(), 1)
    }

    async fn ask_all(&self, step: Step) -> Done {
        answer_of(self.redis.ask_cores(Question::Export(self.id, step)).await.unwrap_or_default(), self.all().len()).map(drop)
    }

    fn end(&self) {
        self.redis.exports.end(self.id);
        // No question has this ticket, so the answers are dropped.
        Word::Ask { ticket: 0, question: Question::Export(self.id, Step::End) }.tell_others(&self.redis.common);
    }
}

impl Drop for Cores {
    fn drop(&mut self) {
        self.end();
    }
}

/// `count` has the cores that succeeded. Each of the others has added a line with its error.
fn answer_of(told: Told, cores: usize) -> Result<Vec<u8>, CommandError> {
    if told.count == cores {
        return Ok(told.text);
    }
    Err(String::from_utf8_lossy(&told.text).lines().next().unwrap_or("ERR a core does not answer").to_owned().into())
}
