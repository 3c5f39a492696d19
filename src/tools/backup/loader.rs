//! Puts keys back into a database or a strict namespace.
//!
//! Small values are written in one step, many at a time. A larger value grows under a temporary name, in writes that
//! are small enough for any cluster, and takes its own name when it is complete. So clients never see a part of it, and a failure leaves
//! the old value in place.

use super::calls::{Home, Outcome, ask, data, is_transient, run, says};
use super::file::{Part, Row};
use super::rules;
use super::{Job, TOGETHER_MAX, say};
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::Reader;
use ringkv_base::limits::GOSSIP_CLOCK_MS_MAX;
use ringkv_base::record::slot_of;
use ringkv_client::{Client, Data};
use ringkv_command::effects::LOADED_BY_SET_BYTES_MIN;
use ringkv_command::migrate::piece::{self, Cut, ITEMS_MAX, Item, Progress, RESTORE_PREFIX};
use ringkv_command::rdb::decode;
use ringkv_spread::map::Rule;
use ringkv_wire::command::Command;
use std::collections::BTreeMap;

/// A temporary key expires so long after its last piece, in case nobody completes it.
const TEMPORARY_MS: u64 = 3_600_000;
/// The bounds of one `RESTORE-KEYS`.
const BATCH_KEYS: usize = 128;
const BATCH_BYTES: usize = 64 * 1024;
const DAMAGED: &str = "its value in the backup is damaged";

/// A collection that is being put back.
struct Growing {
    key: Vec<u8>,
    temporary: Vec<u8>,
    progress: Progress,
    /// Of the next write. It shrinks when the node refuses one.
    items_max: usize,
    /// Why it cannot be restored. Its other pieces are skipped.
    failure: Option<String>,
}

pub(super) struct Loader {
    client: Client,
    home: Home,
    growing: Option<Growing>,
    has_keys: bool,
    /// The role of the cluster is `loading`: only the node decides what has expired, and it refuses an ordinary `SET`.
    is_base: bool,
}

impl Loader {
    pub(super) fn new(client: Client, home: Home, is_base: bool) -> Loader {
        Loader { client, home, growing: None, has_keys: false, is_base }
    }

    /// Takes rows of an earlier program's backup, whose values are as `DUMP` gives them.
    pub(super) fn add_dumps(&mut self, job: &mut Job<'_>, rows: &[Row<'_>]) -> Result<(), String> {
        let mut pieces = Vec::new();
        for row in rows {
            match decode(row.value) {
                Ok(value) => pieces.push((row, piece::of_plain(&value))),
                Err(_) => job.fail(&self.home.name(row.key), DAMAGED),
            }
        }
        self.add(job, &pieces.iter().map(|(row, value)| (Part::Whole, Row { value, ..**row })).collect::<Vec<_>>())
    }

    pub(super) fn add(&mut self, job: &mut Job<'_>, rows: &[(Part, Row<'_>)]) -> Result<(), String> {
        let mut small = Vec::new();
        if !rows.is_empty() && !std::mem::replace(&mut self.has_keys, true) {
            job.tally.databases += u64::from(matches!(self.home, Home::Database(_)));
        }
        for &(part, row) in rows {
            let begins = matches!(part, Part::Whole | Part::First);
            if self.growing.as_ref().map(|growing| &growing.key[..]) != (!begins).then_some(row.key) {
                return Err("the backup is damaged: the pieces of a key do not follow each other".to_owned());
            }
            match part {
                Part::Whole if !self.is_base && row.has_expired((job.now_ms)()) => job.tally.expired += 1,
                Part::Whole if Cut::of(row.value, ITEMS_MAX).is_ok_and(|cut| is_small(&cut, row.value)) => small.push(row),
                Part::Dropped => self.abandon(),
                _ => {
                    let mut growing = self.growing.take().unwrap_or_else(|| self.begin(row.key, (job.now_ms)()));
                    let grown = self.grow(&mut growing, row.value);
                    self.growing = Some(growing);
                    grown?;
                    if matches!(part, Part::Whole | Part::Last) {
                        self.finish(job, &row)?;
                    }
                }
            }
        }
        self.put_batches(job, small)?.chunks(TOGETHER_MAX).try_for_each(|rows| self.put_small(job, rows))
    }

    /// Whether a key still lacks its last piece.
    pub(super) fn is_growing(&self) -> bool {
        self.growing.is_some()
    }

    /// Removes the key that is growing. If the node does not answer, the key expires.
    pub(super) fn abandon(&mut self) {
        if let Some(growing) = self.growing.take() {
            let _ = self.client.command(self.home.call(&[b"unlink", &growing.temporary]));
        }
    }

    pub(super) fn spread(&mut self, job: &mut Job<'_>, rules: &[Rule], is_asked: bool) -> Result<(), String> {
        let Home::Database(number) = self.home else { return Ok(()) };
        rules::restore(job, &mut self.client, number, rules, is_asked)
    }

    /// Writes the keys of each partition in batches, so that no command crosses partitions. Returns the keys that must go one by one.
    fn put_batches<'a>(&mut self, job: &mut Job<'_>, mut rows: Vec<Row<'a>>) -> Result<Vec<Row<'a>>, String> {
        let Home::Database(number) = self.home else { return Ok(rows) };
        let Some(map) = rules::map_of(&mut self.client, number)? else { return Ok(rows) };
        let (mut left, mut by_partition) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for row in rows.drain(..) {
            by_partition.entry(map.owner(row.key)).or_default().push((row, row.deadline_ms.to_string()));
        }
        for rows in by_partition.values() {
            let (mut keys, mut bytes) = (0, 0);
            let goes_on = |(row, _): &(Row<'_>, String), _: &_| {
                (keys, bytes) = (keys + 1, bytes + row.key.len() + row.value.len());
                if keys == BATCH_KEYS || bytes >= BATCH_BYTES {
                    (keys, bytes) = (0, 0);
                }
                keys > 0
            };
            let (batches, mut calls) = (Vec::from_iter(rows.chunk_by(goes_on)), Vec::new());
            for batch in &batches {
                let words = batch.iter().flat_map(|(row, deadline)| [row.key, deadline.as_bytes(), row.value]);
                calls.push(self.home.call(&Vec::from_iter(std::iter::once(&b"restore-keys"[..]).chain(words))));
            }
            for (batch, outcome) in batches.iter().zip(run(&mut self.client, &calls, data)?) {
                match outcome {
                    Ok(_) => batch.iter().for_each(|(row, _)| job.count_restored(&self.home, row)),
                    Err(_) => left.extend(batch.iter().map(|(row, _)| *row)),
                }
            }
        }
        Ok(left)
    }

    fn put_small(&mut self, job: &mut Job<'_>, rows: &[Row<'_>]) -> Result<(), String> {
        let deadlines: Vec<String> = rows.iter().map(|row| row.deadline_ms.to_string()).collect();
        let calls: Vec<_> = rows.iter().zip(&deadlines).map(|(row, deadline)| self.put(row, deadline.as_bytes())).collect();
        for (row, outcome) in rows.iter().zip(run(&mut self.client, &calls, data)?) {
            match outcome {
                Ok(_) => job.count_restored(&self.home, row),
                Err(error) => job.fail(&self.home.name(row.key), say(error)),
            }
        }
        Ok(())
    }

    /// The command that writes a whole key. A string goes by `SET`, since the piece of the longest one is too long for an argument.
    fn put<'a>(&self, row: &Row<'a>, deadline: &'a [u8]) -> Command<'a> {
        let may_set = |item: &Item<'_>| !self.is_base || matches!(item, Item::String(text) if text.len() >= LOADED_BY_SET_BYTES_MIN);
        match Item::read(&mut Reader::new(row.value)).ok().filter(may_set) {
            // `SET` would give it the namespace's default time to live.
            Some(Item::String(text)) if row.deadline_ms == 0 && !self.is_base && matches!(self.home, Home::Namespace(_)) => {
                self.home.call(&[b"native-put", row.key, text, b"0", b"any"])
            }
            Some(Item::String(text)) if row.deadline_ms == 0 => self.home.call(&[b"set", row.key, text]),
            Some(Item::String(text)) => self.home.call(&[b"set", row.key, text, b"pxat", deadline]),
            _ => self.home.call(&[b"restore-piece", row.key, deadline, row.value, b"absttl"]),
        }
    }

    fn begin(&self, key: &[u8], now_ms: u64) -> Growing {
        let stem = format!("{RESTORE_PREFIX}{:016x}", hash64_seeded(key, now_ms));
        // A strict namespace renames only within a slot. One tag in 16,384 has the key's slot.
        let slot = matches!(self.home, Home::Namespace(_)).then(|| slot_of(key));
        let fits = |tag: &u32| slot.is_none_or(|slot| slot_of(tag.to_string().as_bytes()) == slot);
        let tag = (0..u32::MAX).find(fits).expect("small numbers reach every slot");
        let temporary = format!("{stem}{{{tag}}}").into_bytes();
        Growing { key: key.to_vec(), temporary, progress: Progress::default(), items_max: ITEMS_MAX, failure: None }
    }

    fn grow(&mut self, growing: &mut Growing, mut piece: &[u8]) -> Result<(), String> {
        while !piece.is_empty() && growing.failure.is_none() {
            let Ok(cut) = Cut::of(piece, growing.items_max) else {
                growing.failure = Some(DAMAGED.to_owned());
                break;
            };
            let mut outcome = self.send(growing, &cut)?;
            // A new entry of a stream is written together with the entry before it, and two large ones exceed a cluster's bound. So an
            // empty entry takes the place first, and the real one replaces it.
            if outcome.is_err()
                && cut.fits_word()
                && let (1, Ok(Item::Entry { id, .. })) = (cut.items, Item::read(&mut Reader::new(cut.bytes)))
            {
                let mut empty = Vec::new();
                Item::Entry { id, fields: &piece::entry_fields(&[b"", b""]) }.put(&mut empty);
                if self.send(growing, &Cut::of(&empty, 1).expect("it is one item"))?.is_ok() {
                    outcome = self.send(growing, &cut)?;
                }
            }
            match outcome {
                Ok(_) => {
                    growing.progress.add(&cut);
                    growing.items_max = ITEMS_MAX.min(growing.items_max + growing.items_max / 8 + 1);
                    piece = &piece[cut.bytes.len()..];
                }
                // What a write costs depends on the nodes of the trees that it touches, so only the node knows whether it is too large.
                Err(error) if cut.items > 1 && !is_transient(&error) => growing.items_max = cut.items / 2,
                Err(error) => growing.failure = Some(say(error)),
            }
        }
        Ok(())
    }

    fn send(&mut self, growing: &Growing, cut: &Cut<'_>) -> Result<Outcome, String> {
        let mut commands = growing.progress.commands(&growing.temporary, TEMPORARY_MS, cut).into_iter();
        let mut send = |words: Vec<Vec<u8>>| ask(&mut self.client, &self.home, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        while let Some(words) = commands.next() {
            if let Err(error) = send(words)? {
                commands.last().map(send).transpose()?;
                return Ok(Err(error));
            }
        }
        Ok(Ok(Data::Null))
    }

    /// Gives the growing key its deadline and its name. `row` has its last piece.
    fn finish(&mut self, job: &mut Job<'_>, row: &Row<'_>) -> Result<(), String> {
        let Some(growing) = &self.growing else { return Ok(()) };
        let (temporary, may_have_expired) = (growing.temporary.clone(), growing.progress.may_have_expired());
        let published = match growing.failure.clone() {
            Some(why) => Err(why),
            None => self.publish(&temporary, row)?,
        };
        match published {
            Ok(true) => job.count_restored(&self.home, row),
            // The node's clock may be a little ahead.
            Ok(false) if may_have_expired || row.has_expired((job.now_ms)() + GOSSIP_CLOCK_MS_MAX) => job.tally.expired += 1,
            Ok(false) => job.fail(&self.home.name(row.key), "its temporary key was deleted or evicted"),
            Err(ref why) => job.fail(&self.home.name(row.key), why),
        }
        if published.is_err() {
            self.abandon();
        }
        self.growing = None;
        Ok(())
    }

    /// False: the temporary key is gone.
    fn publish(&mut self, temporary: &[u8], row: &Row<'_>) -> Result<Result<bool, String>, String> {
        let (client, home) = (&mut self.client, &self.home);
        let timed = match row.deadline_ms {
            0 => ask(client, home, &[b"persist", temporary])?,
            deadline_ms => ask(client, home, &[b"pexpireat", temporary, deadline_ms.to_string().as_bytes()])?,
        };
        if let Err(error) = timed {
            return Ok(Err(say(error)));
        }
        let rename: [&[u8]; 3] = [b"rename", temporary, row.key];
        let is_gone = |error: &_| says(error, "ERR no such key");
        let renamed = match client.command(home.call(&rename)).and_then(data) {
            // The first try may have happened. Then the second one finds no temporary key.
            Err(error) if is_transient(&error) => match ask(client, home, &rename)? {
                Err(error) if is_gone(&error) => ask(client, home, &[b"exists", row.key])?,
                other => other,
            },
            other => other,
        };
        Ok(match renamed {
            Ok(answer) => Ok(answer != Data::Number(0)),
            Err(error) if is_gone(&error) => Ok(false),
            Err(error) => Err(say(error)),
        })
    }
}

/// Whether one command writes a whole value, whose first cut this is.
fn is_small(cut: &Cut<'_>, value: &[u8]) -> bool {
    cut.bytes.len() == value.len() && (cut.fits_word() || matches!(Item::read(&mut Reader::new(value)), Ok(Item::String(_))))
}
