//! `ringkv export`: asks a node for an RDB file of one moment, as `redis-cli --rdb` does, and checks its checksum on the way.

use crate::import::link::{Link, Server};
use ringkv_base::checksum::crc64_after;
use ringkv_client::secure::TlsFiles;
use ringkv_command::rdb::snapshot::{Contents, START_BYTES, Survey};
use ringkv_command::rdb::write::FieldDeadlines;
use ringkv_config::command::ExportRun;
use ringkv_io::disk::draft::Draft;
use ringkv_io::disk::trouble::explain_at;
use ringkv_io::host;
use ringkv_io::net::dial::IsOver;
use ringkv_wire::reply::Reply;
use std::io::{self, BufRead, ErrorKind, IsTerminal, Read, Write};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const MARK_BYTES: usize = 40;
const CHECKSUM_BYTES: usize = 8;
const READ_BYTES: usize = 256 * 1024;
const LINE_BYTES_MAX: u64 = 4096;

/// Writes the file, and returns a sentence about it. `password` is empty if there is none.
///
/// # Errors
/// A sentence. An earlier file of that name stays as it was, unless the sentence says that the new one lacks something.
pub fn run(run: &ExportRun, password: Vec<u8>) -> Result<String, String> {
    let is_piped = run.file == Path::new("-");
    if is_piped && io::stdout().is_terminal() {
        return Err("an RDB file is no text for a terminal; name a file, or redirect the output".to_owned());
    }
    let (Survey { contents, left_out }, bytes) = if is_piped {
        fetch(run, password, &mut io::stdout().lock())?
    } else {
        // The draft is removed after Ctrl-C, too.
        host::block_signals().map_err(|error| format!("signals: {error}"))?;
        let cannot = |error| format!("the export cannot be written: {}", explain_at(&run.file, error));
        let mut draft = Draft::create(&run.file).map_err(cannot)?;
        let fetched = fetch(run, password, &mut draft)?;
        draft.finish().map_err(cannot)?;
        fetched
    };
    let said = summary(contents, bytes, FieldDeadlines::of(run.field_deadlines.as_bytes()).unwrap_or_default());
    let mut lacking = Vec::new();
    if contents.namespaces > 0 {
        lacking.push(format!("; it lacks {} databases that stand for namespaces, which `ringkv backup` saves", contents.namespaces));
    }
    if contents.filters > 0 {
        let more = if contents.filters > left_out.len() as u64 { ", and more" } else { "" };
        lacking.push(format!("; it lacks {} Bloom filters, which Redis cannot read: {}{more}", contents.filters, left_out.join(", ")));
    }
    if lacking.is_empty() { Ok(said) } else { Err(said + &lacking.concat()) }
}

fn summary(contents: Contents, bytes: u64, form: FieldDeadlines) -> String {
    let Contents { keys, databases, libraries, timed_hashes, documents, idempotent_streams, .. } = contents;
    let libraries = if libraries > 0 { format!(" and {libraries} function libraries") } else { String::new() };
    let readers = match contents.version(form) {
        ..=9 => "Redis 5 and later and Valkey load it".to_owned(),
        10 => "Redis 7 and later and Valkey load it".to_owned(),
        _ if form == FieldDeadlines::Valkey => "only Valkey 9 and later load it".to_owned(),
        _ if idempotent_streams > 0 => {
            format!("only Redis 8.6 and later load it, because {idempotent_streams} streams use IDMP (see --field-deadlines)")
        }
        _ => format!("only Redis 7.4 and later load it, because {timed_hashes} hashes have field deadlines (see --field-deadlines)"),
    };
    let is_dropped = timed_hashes > 0 && form == FieldDeadlines::Drop;
    let mut dropped = if is_dropped { format!("; the field deadlines of {timed_hashes} hashes are dropped") } else { String::new() };
    if idempotent_streams > 0 && form != FieldDeadlines::Redis {
        dropped += &format!("; the IDMP state of {idempotent_streams} streams is dropped");
    }
    let module = if documents > 0 { format!("; its {documents} JSON documents need Redis 8 or a JSON module") } else { String::new() };
    format!("exported {keys} keys of {databases} databases{libraries}, {bytes} bytes; {readers}{module}{dropped}")
}

/// Copies the file to `out`. Returns what it holds, and its size.
fn fetch(run: &ExportRun, password: Vec<u8>, out: &mut dyn Write) -> Result<(Survey, u64), String> {
    let is_over: IsOver = Rc::new(|| host::wait_for_signal(Some(Duration::ZERO)).is_some());
    let target = &run.target;
    let server = Server {
        host: target.host.clone(),
        port: target.port,
        user: target.access.user.clone().map(String::into_bytes),
        password: Some(password).filter(|password| !password.is_empty()),
        tls: target.access.tls.then(|| TlsFiles { ca: target.access.tls_ca.clone(), own: None }),
    };
    if server.user.is_some() && server.password.is_none() {
        return Err("--user needs a password, which --secret-file or $RINGKV_SECRET gives".to_owned());
    }
    let advice = |why: String| format!("{why}; --host and --port name a node's Redis port, and --secret-file its password");
    let mut link = Link::connect(&server, is_over.clone()).map_err(advice)?;
    let wish = [b"REPLCONF", &b"rdb-only"[..], b"1", b"capa", b"left-out", b"field-deadlines", run.field_deadlines.as_bytes()];
    if let Reply::Error(why) = link.one(&wish).map_err(advice)? {
        let hint = if why.starts_with(b"ERR") { "; export needs the Redis port of a ringkv node" } else { "" };
        return Err(link.refused(&why) + hint);
    }
    let lost = |error: io::Error| match error.kind() {
        ErrorKind::ConnectionAborted => "interrupted".to_owned(),
        _ => format!("the export from {} is incomplete: {error}; the leader may have changed, or its log says why", server.address()),
    };
    link.reader.get_mut().send(b"SYNC\r\n").map_err(lost)?;
    let line = first_line(&mut link.reader).map_err(lost)?;
    let Some(mark) = line.strip_prefix(b"$EOF:").filter(|mark| mark.len() == MARK_BYTES) else {
        return Err(link.refused(line.strip_prefix(b"-").unwrap_or(&line)));
    };
    let (mut copy, mut chunk) = (FileCopy::default(), vec![0; READ_BYTES]);
    let cannot = |error| format!("the export cannot be written: {error}");
    while !copy.tail.ends_with(mark) {
        let read = if is_over() { Err(ErrorKind::ConnectionAborted.into()) } else { link.reader.read(&mut chunk) };
        match read.map_err(lost)? {
            0 => return Err(lost(closed())),
            len => copy.take(&chunk[..len], out).map_err(cannot)?,
        }
    }
    let checksum = &copy.tail[..copy.tail.len() - MARK_BYTES];
    let survey = Survey::of_file(&copy.start).filter(|_| checksum == copy.crc.to_le_bytes());
    let survey = survey.ok_or("the export was damaged on its way: its checksum is wrong")?;
    out.write_all(checksum).and_then(|()| out.flush()).map_err(cannot)?;
    Ok((survey, copy.bytes + CHECKSUM_BYTES as u64))
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the node closed the connection")
}

/// The answer to SYNC. Empty lines come before it while the node prepares the file.
fn first_line(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while line.trim_ascii().is_empty() {
        line.clear();
        if reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Err(closed());
        }
    }
    Ok(line.trim_ascii().to_vec())
}

/// A file on its way through.
#[derive(Default)]
struct FileCopy {
    start: Vec<u8>,
    /// The last bytes are held back, because they may be the checksum and the mark.
    tail: Vec<u8>,
    /// Of what was written.
    crc: u64,
    bytes: u64,
}

impl FileCopy {
    fn take(&mut self, chunk: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.start.extend(chunk.iter().take(START_BYTES - self.start.len()));
        self.tail.extend_from_slice(chunk);
        let len = self.tail.len().saturating_sub(CHECKSUM_BYTES + MARK_BYTES);
        out.write_all(&self.tail[..len])?;
        self.crc = crc64_after(self.crc, &self.tail[..len]);
        self.bytes += len as u64;
        self.tail.drain(..len);
        Ok(())
    }
}
