//! Scans databases and strict namespaces into a backup for a user who may not read all keys, and so cannot take a cut.
//!
//! Small keys are read many at a time. A larger key is read alone: in one step if it fits into one answer, so that it is a snapshot, and
//! else piece by piece while others may write to it.

use super::calls::{Home, Outcome, ask, data, free_databases, is_transient, run, says};
use super::file::{Part, Row, Writer};
use super::{Job, Pace, cannot_write, say};
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_client::{Client, ClientError, Data};
use ringkv_command::migrate::dump_piece::{CHANGED, NO_CURSOR};
use ringkv_command::migrate::piece;
use ringkv_command::rdb::decode;
use ringkv_wire::command::ErrorCode;

/// Keys of one page of a scan.
const SCAN_KEYS: &[u8] = b"1000";
/// Keys up to this size are read many at a time.
const SMALL_BYTES: usize = 64 * 1024;
/// Keys up to this size are read in one step. The whole answer must stay within the 16 MiB of a strict namespace.
const SNAPSHOT_BYTES: usize = VALUE_BYTES_MAX - 64 * 1024;
/// One piece of a larger key.
const PIECE_BYTES: usize = 1024 * 1024;
/// How often a key is read from its start when writers make its cursor void.
const READS_MAX: usize = 8;
/// For a user who may not run `DUMP-PIECE`: value and deadline in one step, so that they belong together.
const DUMP_SCRIPT: &[u8] = b"return {redis.call('dump', KEYS[1]), redis.call('pexpiretime', KEYS[1])}";
const NO_SENSE: ClientError = ClientError::Protocol("it is no piece of a key");

/// How often SWAPDB has swapped databases. None: no database is free, or the user may not ask.
fn swaps(client: &mut Client) -> Result<Option<u64>, String> {
    let Some(&number) = free_databases(client)?.first() else { return Ok(None) };
    match client.database(number).call("info", &[&"persistence"]) {
        Ok(Data::Bytes(text)) => {
            let text = String::from_utf8_lossy(&text);
            let count = text.lines().find_map(|line| line.strip_prefix("ringkv_databases_swapped:"));
            Ok(count.and_then(|count| count.parse().ok()))
        }
        Ok(_) | Err(ClientError::Failed { code: ErrorCode::Unauthorized, .. }) => Ok(None),
        Err(error) => Err(format!("the databases: {error}")),
    }
}

/// The databases that hold something.
fn in_use(job: &mut Job<'_>, client: &mut Client) -> Result<Vec<u8>, String> {
    let (mut found, mut is_reported) = (Vec::new(), false);
    for number in free_databases(client)? {
        match ask(client, &Home::Database(number), &[b"randomkey"])? {
            Ok(Data::Null) => {}
            Ok(_) => found.push(number),
            Err(error @ ClientError::Failed { code: ErrorCode::Unauthorized, .. }) => {
                if !std::mem::replace(&mut is_reported, true) {
                    job.leave_out("what the user may not read of the databases", say(error));
                }
                // SCAN shows a user with key patterns his own keys.
                let page = ask(client, &Home::Database(number), &[b"scan", b"0", b"count", SCAN_KEYS])?.ok().and_then(scanned);
                found.extend(page.filter(|(cursor, keys)| cursor != b"0" || !keys.is_empty()).map(|_| number));
            }
            Err(error) => return Err(format!("database {number}: {}", say(error))),
        }
    }
    Ok(found)
}

pub(super) fn save_all(job: &mut Job<'_>, client: &mut Client, writer: &mut Writer<'_>) -> Result<(), String> {
    let before = swaps(client)?;
    for number in in_use(job, client)? {
        writer.database(number).map_err(cannot_write)?;
        save(job, client, &Home::Database(number), writer)?;
        job.tally.databases += 1;
    }
    if job.tally.databases > 0 && swaps(client)? != before {
        return Err("SWAPDB has swapped databases meanwhile, so one may be missing and another there twice: begin again".to_owned());
    }
    Ok(())
}

/// Writes all keys of a database or a strict namespace.
pub(super) fn save(job: &mut Job<'_>, client: &mut Client, home: &Home, writer: &mut Writer<'_>) -> Result<(), String> {
    let mut source = Source { client, home, has_pieces: true };
    let (mut cursor, mut pace) = (b"0".to_vec(), Pace::default());
    loop {
        let page =
            ask(source.client, home, &[b"scan", &cursor, b"count", SCAN_KEYS])?.map_err(|error| format!("{home}: {}", say(error)))?;
        let keys;
        (cursor, keys) = scanned(page).ok_or("the node's answer to SCAN makes no sense")?;
        let mut left = &keys[..];
        while !left.is_empty() {
            let some;
            (some, left) = left.split_at(pace.count.min(left.len()));
            let mut bytes = 0;
            for (key, first) in some.iter().zip(source.small(some)?) {
                bytes += first.iter().flatten().map(|piece| piece.bytes.len()).sum::<usize>();
                match source.save(key, first, writer)? {
                    Ok(is_there) => job.tally.keys += u64::from(is_there),
                    Err(error) if is_transient(&error) => return Err(format!("{}: {}", home.name(key), say(error))),
                    Err(error) if says(&error, CHANGED) => job.leave_out(&home.name(key), "it changed too much each time it was read"),
                    Err(error) => job.leave_out(&home.name(key), say(error)),
                }
            }
            pace.saw(some.len(), bytes);
        }
        if cursor == b"0" {
            return Ok(());
        }
    }
}

/// The next cursor, and the keys of a page.
fn scanned(page: Data) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Data::Array(parts) = page else { return None };
    let Ok([Data::Bytes(cursor), Data::Array(keys)]) = <[Data; 2]>::try_from(parts) else { return None };
    let key = |key| if let Data::Bytes(key) = key { Some(key) } else { None };
    Some((cursor, keys.into_iter().map(key).collect::<Option<_>>()?))
}

/// An answer to `DUMP-PIECE`.
struct Piece {
    next: Vec<u8>,
    deadline_ms: u64,
    bytes: Vec<u8>,
}

/// None: the key is gone.
type Read = Outcome<Option<Piece>>;

fn piece_of(answer: Data) -> Read {
    let mut parts = match answer {
        Data::Null => return Ok(None),
        Data::Array(parts) => parts.into_iter(),
        _ => return Err(NO_SENSE),
    };
    let (Some(Data::Bytes(next)), Some(Data::Number(deadline_ms))) = (parts.next(), parts.next()) else { return Err(NO_SENSE) };
    let mut bytes = Vec::new();
    for chunk in parts {
        let Data::Bytes(chunk) = chunk else { return Err(NO_SENSE) };
        bytes.extend_from_slice(&chunk);
    }
    Ok(Some(Piece { next, deadline_ms: u64::try_from(deadline_ms).unwrap_or(0), bytes }))
}

/// The same from the answer to `DUMP_SCRIPT`.
fn piece_of_dump(answer: Data) -> Read {
    let Data::Array(parts) = answer else { return Err(NO_SENSE) };
    match &parts[..] {
        [Data::Bytes(dump), Data::Number(deadline_ms)] => {
            let bytes = piece::of_plain(&decode(dump).map_err(|_| NO_SENSE)?);
            Ok(Some(Piece { next: NO_CURSOR.to_vec(), deadline_ms: u64::try_from(*deadline_ms).unwrap_or(0), bytes }))
        }
        [Data::Error(message), ..] => Err(ClientError::Failed { code: ErrorCode::TooLarge, message: message.clone() }),
        [Data::Null, ..] => Ok(None),
        _ => Err(NO_SENSE),
    }
}

/// A database or strict namespace that is read.
struct Source<'a> {
    client: &'a mut Client,
    home: &'a Home,
    /// False: the user may not run `DUMP-PIECE`. Then `DUMP` reads values of up to 16 MiB.
    has_pieces: bool,
}

impl Source<'_> {
    /// Reads keys together. The piece of a key that is not small is empty.
    fn small(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Read>, String> {
        if self.has_pieces {
            let bytes = SMALL_BYTES.to_string();
            let calls: Vec<_> =
                keys.iter().map(|key| self.home.call(&[b"dump-piece", key, NO_CURSOR, bytes.as_bytes(), b"whole"])).collect();
            let outcomes = run(self.client, &calls, data)?;
            let is_forbidden = |error: &ClientError| says(error, "run the 'dump-piece' command");
            if !outcomes.iter().any(|outcome| outcome.as_ref().is_err_and(is_forbidden)) {
                return Ok(outcomes.into_iter().map(|outcome| outcome.and_then(piece_of)).collect());
            }
            self.has_pieces = false;
        }
        let calls: Vec<_> = keys.iter().map(|key| self.home.call(&[b"eval_ro", DUMP_SCRIPT, b"1", key])).collect();
        Ok(run(self.client, &calls, data)?.into_iter().map(|outcome| outcome.and_then(piece_of_dump)).collect())
    }

    /// Writes one key. `first` is what `small` has read of it. False: the key is gone.
    fn save(&mut self, key: &[u8], first: Read, writer: &mut Writer<'_>) -> Result<Outcome<bool>, String> {
        match first {
            Ok(None) => return Ok(Ok(false)),
            Ok(Some(piece)) if !piece.bytes.is_empty() => return write(writer, key, Part::Whole, &piece).map(|()| Ok(true)),
            Err(error) if !self.has_pieces || is_transient(&error) => return Ok(Err(error)),
            _ => {}
        }
        let mut outcome = Ok(false);
        for _ in 0..READS_MAX {
            // A node may refuse to do so much in one step. Smaller pieces show whether there is another reason.
            let words: [&[u8]; 5] = [b"dump-piece", key, NO_CURSOR, &SNAPSHOT_BYTES.to_string().into_bytes(), b"whole"];
            if let Ok(Some(piece)) = ask(self.client, self.home, &words)?.and_then(piece_of)
                && !piece.bytes.is_empty()
            {
                return write(writer, key, Part::Whole, &piece).map(|()| Ok(true));
            }
            outcome = self.save_in_pieces(key, writer)?;
            if !outcome.as_ref().is_err_and(|error| says(error, CHANGED)) {
                break;
            }
        }
        Ok(outcome)
    }

    fn save_in_pieces(&mut self, key: &[u8], writer: &mut Writer<'_>) -> Result<Outcome<bool>, String> {
        let (mut cursor, mut bytes_max, mut is_begun) = (NO_CURSOR.to_vec(), PIECE_BYTES, false);
        let outcome = loop {
            let read = ask(self.client, self.home, &[b"dump-piece", key, &cursor, bytes_max.to_string().as_bytes()])?;
            match read.and_then(piece_of).and_then(|piece| piece.map(fit_for_file).transpose()) {
                Ok(Some(piece)) => {
                    let is_last = piece.next == NO_CURSOR;
                    let part = match (is_begun, is_last) {
                        (false, false) => Part::First,
                        (false, true) if piece.bytes.is_empty() => break Ok(false),
                        (false, true) => Part::Whole,
                        (true, false) => Part::Middle,
                        (true, true) => Part::Last,
                    };
                    write(writer, key, part, &piece)?;
                    if is_last {
                        return Ok(Ok(true));
                    }
                    (cursor, is_begun, bytes_max) = (piece.next, true, PIECE_BYTES.min(2 * bytes_max + 1));
                }
                Ok(None) => break Ok(false),
                Err(error) if bytes_max == 0 || is_transient(&error) || says(&error, CHANGED) => break Err(error),
                Err(_) => bytes_max /= 16,
            }
        };
        if is_begun {
            writer.piece(Part::Dropped, Row { key, value: &[], deadline_ms: 0 }).map_err(cannot_write)?;
        }
        Ok(outcome)
    }
}

/// A piece exceeds its size when a scan meets several large elements at once. A smaller size helps then.
fn fit_for_file(piece: Piece) -> Outcome<Piece> {
    if piece.bytes.len() <= super::file::ROW_BYTES_MAX { Ok(piece) } else { Err(ClientError::Protocol("the piece is too large")) }
}

fn write(writer: &mut Writer<'_>, key: &[u8], part: Part, piece: &Piece) -> Result<(), String> {
    writer.piece(part, Row { key, value: &piece.bytes, deadline_ms: piece.deadline_ms }).map_err(cannot_write)
}
