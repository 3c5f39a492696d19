//! Imports files of Redis: an RDB file, an AOF that may begin with one, or the folder of AOFs that Redis 7 and later keep.

use super::deadlines::Deadlines;
use super::input::{BUFFER_BYTES, Fault, Input};
use super::load::{Failure, Then, load};
use super::replay::Replay;
use super::snapshot::{Snapshot, is_snapshot};
use super::target::{Stop, Target};
use super::{Signals, show};
use ringkv_command::rdb::decoder::Input as _;
use ringkv_io::{disk::draft, host};
use ringkv_wire::resp::{OwnedArgs, RequestReader};
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

const MANIFEST_BYTES_MAX: usize = 1024 * 1024;
/// Chunks that are read ahead.
const CHUNKS_MAX: usize = 8;
/// How often a reader that waits looks for a signal.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// `redis-cli --rdb -` leaves a mark of so many hexadecimal digits behind the file.
const END_MARK_BYTES: usize = 40;
/// The first bytes of files that people may take for a dump, and what to do with them.
const OTHER_FILES: [(&[u8], &str); 6] = [
    (b"\x1f\x8b", "it is compressed; use `gzip -dc FILE | ringkv import -`"),
    (b"\x28\xb5\x2f\xfd", "it is compressed; use `zstd -dc FILE | ringkv import -`"),
    (b"\xfd7zXZ", "it is compressed; use `xz -dc FILE | ringkv import -`"),
    (b"BZh", "it is compressed; use `bzip2 -dc FILE | ringkv import -`"),
    (b"PK\x03\x04", "it is a ZIP archive; unpack it first"),
    (b"RINGKVBU", "it is a backup of ringkv; use `ringkv restore`"),
];

/// The files of an import, in their order.
pub(super) struct Files {
    /// None stands for standard input.
    paths: Vec<Option<PathBuf>>,
    /// They are those of a manifest.
    is_log: bool,
    /// 0: unknown.
    bytes: u64,
}

impl Files {
    /// # Errors
    /// A sentence that names the file.
    pub(super) fn find(source: &str) -> Result<Files, String> {
        if source == "-" {
            return Ok(Files { paths: vec![None], is_log: false, bytes: 0 });
        }
        let path = Path::new(source);
        let manifest = match host::names(path) {
            Ok(names) => Some(manifest_among(path, &names)?),
            Err(_) => source.ends_with(".manifest").then(|| path.to_owned()),
        };
        let paths = manifest.as_deref().map_or(Ok(vec![path.to_owned()]), listed_in)?;
        let len = |path: &PathBuf| path.metadata().map(|about| about.len()).map_err(|error| format!("{}: {error}", name_of(Some(path))));
        let bytes = paths.iter().map(len).sum::<Result<u64, String>>()?;
        Ok(Files { paths: paths.into_iter().map(Some).collect(), is_log: manifest.is_some(), bytes })
    }

    /// `deletes`: the node's databases are emptied first.
    pub(super) fn import(&self, target: &mut Target<'_>, deletes: bool) -> Result<(), String> {
        let read = target.tally.begin_bytes(self.bytes);
        let outcome = self.paths.iter().enumerate().try_for_each(|(at, path)| {
            let mut input = Input::new(Feed::open(path.clone(), target.signals.clone(), read.clone()).map_err(|error| error.to_string())?);
            let outcome = self.one(&mut input, target, deletes && at == 0);
            outcome.map_err(|failure| match failure {
                Failure::Input(fault) => format!("{}: {fault}", name_of(path.as_deref())),
                Failure::Node(stop) => stop.why(),
            })
        });
        target.finish(outcome)
    }

    fn one(&self, input: &mut Input<Feed>, target: &mut Target<'_>, deletes: bool) -> Result<(), Failure> {
        input.fill().map_err(Fault::Read)?;
        let head = input.buffered();
        let prepare = |target: &mut Target<'_>, is_log: bool| -> Result<(), Stop> {
            if deletes {
                target.empty()?;
            }
            if is_log { begin_log(target) } else { Ok(()) }
        };
        if is_snapshot(head) {
            let mut snapshot = Snapshot::open(input)?;
            prepare(target, self.is_log)?;
            load(&mut snapshot, target, Then::File)?;
            if !input.fill().map_err(Fault::Read)? {
                return Ok(());
            }
            if !matches!(input.buffered()[0], b'*' | b'#') {
                return Ok(check_end_mark(input)?);
            }
            target.deadlines.get_or_insert_with(Deadlines::new);
        } else if self.is_log || matches!(head, [b'*'] | [b'*', b'1'..=b'9', ..] | [b'#', b'T', b'S', b':', ..]) {
            prepare(target, true)?;
        } else {
            return Err(other_file(head).into());
        }
        let mut replay = Replay::default();
        let outcome = commands(input, &mut replay, target);
        if !matches!(outcome, Err(Failure::Node(_))) {
            replay.flush(target)?;
        }
        outcome
    }
}

fn begin_log(target: &mut Target<'_>) -> Result<(), Stop> {
    if target.deadlines.is_none() {
        target.check_empty()?;
        target.deadlines = Some(Deadlines::new());
    }
    Ok(())
}

fn commands(input: &mut Input<Feed>, replay: &mut Replay, target: &mut Target<'_>) -> Result<(), Failure> {
    let (mut words, mut looked_at) = (OwnedArgs::default(), 0);
    while input.fill().map_err(Fault::Read)? {
        let offset = input.offset();
        let fits = input.command(&mut words, target.request_bytes_max).map_err(|error| input.fault(error, offset))?;
        replay.take(target, words.args(), fits, offset)?;
        if offset - looked_at > BUFFER_BYTES as u64 / 4 {
            looked_at = offset;
            target.tally.show();
            if target.should_tend() {
                replay.flush(target)?;
                target.tend(0)?;
            }
        }
    }
    // Redis drops a transaction without its end, too.
    replay.open_at.map_or(Ok(()), |record| Err(Fault::Cut { offset: input.offset(), record }.into()))
}

fn check_end_mark(input: &mut Input<Feed>) -> Result<(), Fault> {
    let offset = input.offset();
    let is_mark = (&mut *input).array::<END_MARK_BYTES>().is_ok_and(|mark| mark.iter().all(u8::is_ascii_hexdigit));
    if is_mark && !input.fill().map_err(Fault::Read)? {
        return Ok(());
    }
    Err(Fault::Damaged(format!("the RDB file ends at offset {offset}, and other bytes follow")))
}

fn other_file(head: &[u8]) -> Fault {
    Fault::Damaged(match OTHER_FILES.iter().find(|(magic, _)| head.starts_with(magic)) {
        Some((_, advice)) => (*advice).to_owned(),
        None if head.is_empty() => "it is empty: it ends at offset 0".to_owned(),
        None => format!("it is neither an RDB file nor an AOF: it has `{}` at offset 0", show(&head[..head.len().min(16)])),
    })
}

fn name_of(path: Option<&Path>) -> String {
    path.map_or("standard input".to_owned(), |path| path.to_string_lossy().escape_debug().to_string())
}

fn manifest_among(folder: &Path, names: &[String]) -> Result<PathBuf, String> {
    let manifests: Vec<&String> = names.iter().filter(|name| name.ends_with(".manifest") && !name.starts_with("temp-")).collect();
    let is_source = |name: &&String| name.ends_with(".rdb") || name.ends_with(".aof") || *name == "appendonlydir";
    let (why, others) = match manifests[..] {
        [manifest] => return Ok(folder.join(manifest)),
        [] => ("has no manifest, so it is no appendonlydir", names.iter().filter(is_source).collect()),
        _ => ("has several manifests", manifests),
    };
    let others: Vec<String> = others.iter().take(5).map(|name| name_of(Some(&folder.join(name)))).collect();
    let advice = if others.is_empty() { String::new() } else { format!("; import {}", others.join(" or ")) };
    Err(format!("the folder {} {why}{advice}", name_of(Some(folder))))
}

/// The base file of a manifest, and then its incremental files. Its lines are like `file appendonly.aof.1.base.rdb seq 1 type b`.
fn listed_in(manifest: &Path) -> Result<Vec<PathBuf>, String> {
    let (text, mut paths) = (host::read_text(manifest, MANIFEST_BYTES_MAX)?, Vec::new());
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate();
    for (at, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        // Names are quoted as in an inline command.
        let mut reader = RequestReader::new(MANIFEST_BYTES_MAX);
        reader.feed(format!("{line}\n").as_bytes());
        let words = reader.next_request().ok().flatten();
        let value = |name: &str| words.and_then(|words| words.get((0..words.len()).step_by(2).find(|at| words.is(*at, name))? + 1));
        let path = value("file").filter(|name| !name.contains(&b'/')).map(|name| manifest.with_file_name(OsStr::from_bytes(name)));
        match (path, value("type")) {
            (Some(path), Some(b"b")) => paths.insert(0, path),
            (Some(path), Some(b"i")) => paths.push(path),
            // A rewrite has replaced it.
            (Some(_), Some(b"h")) => {}
            _ => return Err(format!("{}: line {} is damaged: {}", name_of(Some(manifest)), at + 1, show(line.as_bytes()))),
        }
    }
    if paths.is_empty() { Err(format!("{} lists no file", name_of(Some(manifest)))) } else { Ok(paths) }
}

/// A file or a pipe that a thread reads ahead. So a signal ends the import although the pipe is silent.
struct Feed {
    chunks: Receiver<io::Result<Vec<u8>>>,
    signals: Signals,
    /// The bytes of all files so far.
    read: Arc<AtomicU64>,
}

impl Feed {
    fn open(path: Option<PathBuf>, signals: Signals, read: Arc<AtomicU64>) -> io::Result<Feed> {
        let (sender, chunks) = sync_channel(CHUNKS_MAX);
        host::spawn_thread("import-read", move || {
            let read_all = || -> io::Result<()> {
                let mut from: Box<dyn Read> = match &path {
                    Some(path) => Box::new(draft::read_through(path)?),
                    None => Box::new(io::stdin()),
                };
                loop {
                    let mut chunk = Vec::with_capacity(BUFFER_BYTES);
                    if from.by_ref().take(BUFFER_BYTES as u64).read_to_end(&mut chunk)? == 0 || sender.send(Ok(chunk)).is_err() {
                        return Ok(());
                    }
                }
            };
            if let Err(error) = read_all() {
                let _ = sender.send(Err(error));
            }
        })?;
        Ok(Feed { chunks, signals, read })
    }
}

impl Read for Feed {
    /// `into` has room for a whole chunk.
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.signals.count() == 0 {
            match self.chunks.recv_timeout(LOOK_EVERY) {
                Ok(chunk) => return (&chunk?[..]).read(into).inspect(|len| _ = self.read.fetch_add(*len as u64, Relaxed)),
                Err(RecvTimeoutError::Disconnected) => return Ok(0),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        Err(io::Error::other("interrupted"))
    }
}
