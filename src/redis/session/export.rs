//! REPLCONF and SYNC, as `redis-cli --rdb` and `ringkv export` send them. The answer is an RDB file of one moment (`crossing::cut`).
//!
//! No stream of changes follows the file, so a replica would go stale without notice. Therefore SYNC is refused unless the client has said
//! `REPLCONF rdb-only 1`. The file is sent as a diskless Redis master sends it: `$EOF:`, a random mark, the file, and the mark again.
//!
//! The file lacks Bloom filters. If there are any, only a client that reports them gets it: one that has said `REPLCONF capa left-out`.

use super::output::End;
use super::responder::Responder;
use super::stream::send;
use crate::Redis;
use crate::cores::words::Question;
use crate::server::alone::NO_REPLICAS;
use ringkv_base::checksum::crc64_after;
use ringkv_base::limits::DATABASES;
use ringkv_command::db::{CommandError, Done, SYNTAX};
use ringkv_command::rdb::snapshot::{LEFT_OUT_MAX, Survey, footer, header, put_library};
use ringkv_command::rdb::write::FieldDeadlines;
use ringkv_io::Boxed;
use ringkv_io::executor::signal::all;
use ringkv_io::executor::signal::{Either, either};
use ringkv_keyspace::crossing::cut::Cut;
use ringkv_keyspace::readers::moment::{Form, LOST, Step};
use ringkv_wire::resp::Args;
use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Until the file begins, the client gets an empty line this often, as from Redis.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(1);
/// How long it tries to find a moment without a long command.
const PATIENCE: Duration = Duration::from_secs(60);

/// What a client has asked for with REPLCONF.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wish {
    is_file_only: bool,
    is_functions_only: bool,
    reports_left_out: bool,
    field_deadlines: FieldDeadlines,
}

impl Wish {
    /// The REPLCONF that asks for the same.
    pub(crate) fn words(self) -> Vec<&'static [u8]> {
        let deadlines = ["redis", "valkey"].into_iter().find(|word| FieldDeadlines::of(word.as_bytes()) == Some(self.field_deadlines));
        let words = ["replconf", "rdb-only", if self.is_file_only { "1" } else { "0" }, "field-deadlines", deadlines.unwrap_or("drop")];
        words
            .into_iter()
            .chain(["rdb-filter-only", "functions"].into_iter().filter(|_| self.is_functions_only))
            .chain(["capa", "left-out"].into_iter().filter(|_| self.reports_left_out))
            .map(str::as_bytes)
            .collect()
    }
}

/// SYNC, PSYNC or REPLCONF.
pub(crate) async fn sync(responder: &mut Responder, args: Args<'_>) {
    let done = if args.is(0, "replconf") {
        configure(&mut responder.export, args).map(|()| responder.output.answer().ok())
    } else if args.is(0, "sync") && responder.export.is_file_only && responder.deadline.is_none() {
        Box::pin(export(responder, responder.export)).await
    } else {
        Err(NO_REPLICAS.into())
    };
    if let Err(CommandError::Reply(text)) = done {
        responder.output.answer().error(&text);
    }
}

fn configure(wish: &mut Wish, args: Args<'_>) -> Done {
    if args.len().is_multiple_of(2) {
        return Err(SYNTAX.into());
    }
    for at in (1..args.len()).step_by(2) {
        let value = &args[at + 1];
        match &args[at].to_ascii_lowercase()[..] {
            b"capa" => wish.reports_left_out |= value == b"left-out",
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
async fn export(responder: &mut Responder, wish: Wish) -> Done {
    responder.output.give();
    let redis = responder.redis.clone();
    let mut prepared = pin!(prepare(&redis, wish));
    let export = loop {
        match either(prepared.as_mut(), redis.common.io.sleep(KEEP_ALIVE_EVERY)).await {
            Either::One(prepared) => break prepared?,
            Either::Other(()) => send(responder, b"\n".to_vec()).await?,
        }
    };
    responder.output.end = Some(End::Done);
    if let Err(CommandError::Reply(why)) = send_file(responder, wish, export).await {
        redis.common.node.warn(&format!("an export has ended early: {}", why.trim_start_matches("ERR ")));
        responder.output.end = Some(End::Broken);
        responder.client.cut();
    }
    Ok(())
}

/// What the file will hold.
struct Export {
    /// With the parts that have keys of numbered databases.
    cut: Option<Cut>,
    survey: Survey,
    libraries: Vec<Arc<[u8]>>,
}

async fn prepare(redis: &Rc<Redis>, wish: Wish) -> Result<Export, CommandError> {
    let libraries = RefCell::default();
    let read_libraries = || {
        Box::pin(async {
            let told = redis.ask_core(0, Question::Functions).await.ok().filter(|told| told.text.is_empty());
            libraries.replace(told.ok_or("MISCONF the function libraries cannot be read")?.codes);
            Ok(())
        }) as Boxed<'_, Done>
    };
    // This reads them from disk, so that no writer waits for that later.
    read_libraries().await?;
    let (mut cut, Survey { mut contents, mut left_out }) = (None, Survey::default());
    if !wish.is_functions_only {
        let cut = cut.insert(redis.crossing.cut(PATIENCE, Some(&read_libraries)).await?);
        cut.parts.retain(|part| part.number < DATABASES);
        let surveys = keeping(cut, all(cut.parts.iter().map(|part| cut.ask(part.host, Step::Survey(part.index))).collect())).await?;
        for (part, survey) in std::mem::take(&mut cut.parts).into_iter().zip(surveys) {
            let Survey { contents: found, left_out: names } = Survey::decode(&survey?).ok_or(LOST)?;
            left_out.extend(names.iter().take(LEFT_OUT_MAX - left_out.len()).map(|name| format!("{name} of database {}", part.number)));
            contents.add(found);
            cut.parts.extend((found.keys > 0).then_some(part));
        }
        contents.databases = cut.parts.chunk_by(|one, next| one.number == next.number).count() as u64;
        contents.namespaces = (0..DATABASES).filter(|number| redis.common.node.redis().is_merging(*number)).count() as u64;
    }
    if let Some(first) = left_out.first().filter(|_| !wish.reports_left_out) {
        let advice = "`ringkv export` writes the other keys, and `ringkv backup` saves all";
        return Err(format!("ERR an RDB file cannot hold {} Bloom filters, such as {first}; {advice}", contents.filters).into());
    }
    let libraries: Vec<_> = libraries.take();
    contents.libraries = libraries.len() as u64;
    Ok(Export { cut, survey: Survey { contents, left_out }, libraries })
}

async fn keeping<T>(cut: &Cut, work: impl Future<Output = T>) -> Result<T, CommandError> {
    match either(work, cut.keep()).await {
        Either::One(done) => Ok(done),
        Either::Other(()) => Err(LOST.into()),
    }
}

async fn send_file(responder: &mut Responder, wish: Wish, Export { cut, survey, libraries }: Export) -> Done {
    let io = responder.redis.common.io.clone();
    let mark = format!("{:016x}{:016x}{:08x}", io.random_u64(), io.random_u64(), io.random_u64() as u32);
    send(responder, format!("$EOF:{mark}\r\n").into_bytes()).await?;
    let mut start = header(&survey, wish.field_deadlines, io.wall_ms());
    libraries.iter().for_each(|code| put_library(&mut start, code));
    let mut crc = crc64_after(0, &start);
    send(responder, start).await?;
    if let Some(cut) = cut {
        keeping(&cut, send_parts(responder, &cut, Form::Rdb(wish.field_deadlines), &mut crc)).await??;
    }
    send(responder, [footer(crc), mark.into_bytes()].concat()).await
}

async fn send_parts(responder: &mut Responder, cut: &Cut, form: Form, crc: &mut u64) -> Done {
    for part in &cut.parts {
        for piece in 0.. {
            let bytes = cut.ask(part.host, Step::Read { index: part.index, form, piece }).await?;
            if bytes.is_empty() {
                break;
            }
            *crc = crc64_after(*crc, &bytes);
            send(responder, bytes).await?;
        }
    }
    Ok(())
}
