//! Reads the databases and strict namespaces of one moment into a backup, with the command `CUT`.

use super::calls::{Home, ask, says};
use super::file::{Part, ROW_BYTES_MAX, Writer};
use super::{Job, Namespace, cannot_write, connect, databases, say, server};
use ringkv_base::codec::Reader;
use ringkv_base::limits::DATABASES;
use ringkv_client::{Client, ClientConfig, Data};
use ringkv_command::migrate::rows::read_row;
use ringkv_feed::id::Id;
use ringkv_feed::state::Point;
use ringkv_spread::map::{KeyMap, Rule};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const KEEP_EVERY_MS: u64 = 10_000;
const NO_SENSE: &str = "the node's answer to CUT makes no sense";

/// Dropping it ends the cut.
pub(super) struct Cut {
    client: Client,
    /// Where the requests are sent.
    home: Home,
    id: String,
    /// Each part with its host and its index there.
    parts: Vec<(Home, [String; 2])>,
    /// By database.
    rules: Vec<Vec<Rule>>,
    kept_ms: u64,
    parts_at_first: usize,
    /// Of the parts that have been read.
    pub(super) percent: Arc<AtomicU64>,
}

fn part_of(part: &Data) -> Option<(Home, [String; 2])> {
    let Data::Array(fields) = part else { return None };
    let [Data::Number(number), Data::Bytes(name), Data::Number(host), Data::Number(index)] = &fields[..] else { return None };
    let number = u8::try_from(*number).ok()?;
    let home = if number < DATABASES { Home::Database(number) } else { Home::Namespace(String::from_utf8_lossy(name).into_owned()) };
    Some((home, [host, index].map(i64::to_string)))
}

fn rules_of(map: &Data) -> Option<Vec<Rule>> {
    let Data::Bytes(map) = map else { return None };
    Some(KeyMap::decode(map).ok()?.target().rules().to_vec())
}

impl Cut {
    /// None: a node is too old for a cut, or the user may not read all keys.
    pub(super) fn take(job: &Job<'_>) -> Result<Option<Cut>, String> {
        let mut client = connect(job.config, "default")?;
        let home = server::home(&mut client)?;
        let answer = match ask(&mut client, &home, &[b"cut", b"begin"])? {
            Ok(Data::Array(answer)) => answer,
            Ok(_) => return Err(NO_SENSE.to_owned()),
            Err(ringkv_client::ClientError::Failed { code: ringkv_wire::command::ErrorCode::Unauthorized, .. }) => return Ok(None),
            Err(error)
                if databases::are_absent(&error)
                    || ["ERR unknown command", "NOPERM", "needs release"].iter().any(|it| says(&error, it)) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(format!("the databases: {}", say(error))),
        };
        Cut::new(client, home, &answer, (job.now_ms)()).map(Some)
    }

    /// Also returns the cut's point of the feed, and the `FUNCTION DUMP` of that moment.
    pub(super) fn take_for_feed(config: &ClientConfig, now_ms: u64) -> Result<(Cut, Point, Vec<u8>), String> {
        let mut client = connect(config, "default")?;
        let home = server::home(&mut client)?;
        let Data::Array(answer) = ask(&mut client, &home, &[b"cut", b"begin", b"feed"])?.map_err(say)? else { return Err(NO_SENSE.into()) };
        let cut = Cut::new(client, home, &answer, now_ms)?;
        let [_, _, _, Data::Bytes(history), Data::Bytes(id), Data::Bytes(libraries), ..] = &answer[..] else { return Err(NO_SENSE.into()) };
        let (history, id) = u64::from_str_radix(&String::from_utf8_lossy(history), 16).ok().zip(Id::parse(id)).ok_or(NO_SENSE)?;
        Ok((cut, Point { history, id }, libraries.clone()))
    }

    fn new(client: Client, home: Home, answer: &[Data], kept_ms: u64) -> Result<Cut, String> {
        let [Data::Number(id), Data::Array(parts), Data::Array(maps), ..] = answer else { return Err(NO_SENSE.to_owned()) };
        let parts_at_first = parts.len();
        let (parts, rules) = Option::zip(parts.iter().map(part_of).collect(), maps.iter().map(rules_of).collect()).ok_or(NO_SENSE)?;
        Ok(Cut { client, home, id: id.to_string(), parts, rules, kept_ms, parts_at_first, percent: Arc::default() })
    }

    /// A namespace that `save_all` was not given. One that was removed before the cut has no name, and does not count.
    pub(super) fn unread_namespace(&self) -> Option<&Home> {
        self.parts.iter().map(|(home, _)| home).find(|home| matches!(home, Home::Namespace(name) if !name.is_empty()))
    }

    /// Writes these strict namespaces, and the databases that have keys or rules.
    pub(super) fn save_all(&mut self, job: &mut Job<'_>, strict: &[Namespace], writer: &mut Writer<'_>) -> Result<(), String> {
        for namespace in strict {
            namespace.begin(job, writer)?;
            self.save(job, &Home::Namespace(namespace.row.name.clone()), writer)?;
        }
        for (number, rules) in (0..DATABASES).zip(std::mem::take(&mut self.rules)) {
            let before = job.tally.keys;
            if rules.is_empty() && self.parts.iter().all(|(home, _)| *home != Home::Database(number)) {
                continue;
            }
            writer.database(number).map_err(cannot_write)?;
            if !rules.is_empty() {
                writer.rules(&rules).map_err(cannot_write)?;
            }
            self.save(job, &Home::Database(number), writer)?;
            job.tally.databases += u64::from(job.tally.keys > before);
        }
        Ok(())
    }

    /// `save_all` then writes only the strict namespaces.
    pub(super) fn leave_out_databases(&mut self) {
        self.rules.clear();
    }

    fn save(&mut self, job: &mut Job<'_>, home: &Home, writer: &mut Writer<'_>) -> Result<(), String> {
        while let Some(at) = self.parts.iter().position(|(of, _)| of == home) {
            self.percent.store((100 * (self.parts_at_first - self.parts.len()) / self.parts_at_first) as u64, Ordering::Relaxed);
            let ((_, part), mut unread) = (self.parts.remove(at), Vec::new());
            for number in 0_u64.. {
                let piece = self.read(job, &part, number).map_err(|why| format!("{home}: {why}"))?;
                if piece.is_empty() || unread.len() > 2 * ROW_BYTES_MAX {
                    break;
                }
                unread.extend_from_slice(&piece);
                // A piece may end within a row.
                let (mut reader, mut left) = (Reader::new(&unread), unread.len());
                while let Ok((part, row)) = read_row(&mut reader) {
                    writer.piece(part, row).map_err(cannot_write)?;
                    job.tally.keys += u64::from(matches!(part, Part::Whole | Part::Last));
                    left = reader.rest().len();
                }
                unread.drain(..unread.len() - left);
            }
            if !unread.is_empty() {
                return Err(NO_SENSE.to_owned());
            }
        }
        Ok(())
    }

    fn read(&mut self, job: &Job<'_>, [host, index]: &[String; 2], number: u64) -> Result<Vec<u8>, String> {
        if (job.now_ms)().abs_diff(self.kept_ms) > KEEP_EVERY_MS {
            self.kept_ms = (job.now_ms)();
            // A cut that is lost shows when it is read.
            let _ = self.client.command(self.home.call(&[b"cut", b"keep", self.id.as_bytes()]));
        }
        match ask(&mut self.client, &self.home, &["cut", "read", &self.id, host, index, &number.to_string()].map(str::as_bytes))?
            .map_err(say)?
        {
            Data::Bytes(piece) => Ok(piece),
            _ => Err(NO_SENSE.to_owned()),
        }
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        // Without an answer, the cut ends by itself.
        let _ = self.client.command(self.home.call(&[b"cut", b"end", self.id.as_bytes()]));
    }
}
