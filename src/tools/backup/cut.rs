//! Reads the databases and strict namespaces of one moment into a backup, with the command `CUT`.
//!
//! - `CUT BEGIN`: Takes a cut. Answers its id; its parts, each as database, strict namespace, host and index; and the maps of the 16
//!   databases.
//! - `CUT BEGIN FEED`: The same for a base. It also answers the history, the position in the feed, and the `FUNCTION DUMP` of that moment.
//! - `CUT READ id host index n`: Gives chunk `n` of a part, from 0 on and in order. The chunks together are rows as in a backup's record of
//!   kind 6, and an empty one is the end. The last request may be repeated. `NOCUT` says that the cut is lost.
//! - `CUT KEEP id`, `CUT END id`: Keeps the cut for five more minutes, or ends it.
//! - `CUT SNAPSHOT name`: Takes a cut, which each leader stores in its node's unfinished snapshot of that name.
//! - `DATABASE MAP n`: Answers the map of a database, in its stored form.

use super::calls::{Home, ask, says};
use super::file::{Part, ROW_BYTES_MAX, Row, Writer};
use super::{Job, Namespace, cannot_write, connect, say, server};
use ringkv_base::codec::Reader;
use ringkv_base::limits::DATABASES;
use ringkv_base::time::Mono;
use ringkv_client::{Client, ClientConfig, Data};
use ringkv_command::migrate::piece::Item;
use ringkv_command::migrate::rows::read_row;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::Id;
use ringkv_feed::state::Point;
use ringkv_spread::map::{KeyMap, Rule};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const KEEP_EVERY_MS: u64 = 10_000;
/// The bounds of one `CUT KEYS`.
const ASKED_KEYS_MAX: usize = 4096;
const ASKED_BYTES: usize = 256 << 10;
const NO_SENSE: &str = "the node's answer to CUT makes no sense";

/// Where a base lies in the feed.
pub struct Origin {
    pub point: Point,
    /// The last change before the cut, if the node knows it.
    pub anchor: Anchor,
    pub taken_at: Mono,
    /// The `FUNCTION DUMP` of that moment.
    pub(super) libraries: Vec<u8>,
}

/// A part's name, which other cuts share: its home and its partition.
type Name = (Home, u16);
type TakeRow<'a> = &'a mut dyn FnMut(&Home, Part, Row<'_>) -> Result<(), String>;

#[derive(Clone)]
struct Listed {
    /// Without a layout, the parts are just numbered.
    name: Name,
    /// Its host, and its index there.
    address: [String; 2],
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Progress {
    /// The last key of which the file has a piece.
    At(Vec<u8>),
    Done,
}

/// Dropping it ends the cut.
pub(super) struct Cut {
    client: Client,
    /// Where the requests are sent.
    home: Home,
    id: String,
    parts: Vec<Listed>,
    /// The layout. Only a base has one, and only while no key moves.
    maps: BTreeMap<Home, KeyMap>,
    /// What the file has, from this cut and earlier ones.
    pub(super) progress: BTreeMap<Name, Progress>,
    /// By database.
    rules: Vec<Vec<Rule>>,
    kept_ms: u64,
    /// Of the parts that have been read.
    pub(super) percent: Arc<AtomicU64>,
}

fn part_of((part, at): (&Data, u16)) -> Option<Listed> {
    let Data::Array(fields) = part else { return None };
    let [Data::Number(number), Data::Bytes(name), Data::Number(host), Data::Number(index)] = &fields[..] else { return None };
    let number = u8::try_from(*number).ok()?;
    let home = if number < DATABASES { Home::Database(number) } else { Home::Namespace(String::from_utf8_lossy(name).into_owned()) };
    Some(Listed { name: (home, at), address: [host, index].map(i64::to_string) })
}

fn rules_of(map: &Data) -> Option<Vec<Rule>> {
    let Data::Bytes(map) = map else { return None };
    Some(KeyMap::decode(map).ok()?.target().rules().to_vec())
}

impl Cut {
    /// None: the user may not read all keys.
    pub(super) fn take(job: &Job<'_>) -> Result<Option<Cut>, String> {
        let mut client = connect(job.config, "default")?;
        let home = server::home(&mut client)?;
        let answer = match ask(&mut client, &home, &[b"cut", b"begin"])? {
            Ok(Data::Array(answer)) => answer,
            Ok(_) => return Err(NO_SENSE.to_owned()),
            Err(ringkv_client::ClientError::Failed { code: ringkv_wire::command::ErrorCode::Unauthorized, .. }) => return Ok(None),
            Err(error) if says(&error, "NOPERM") => return Ok(None),
            Err(error) => return Err(format!("the databases: {}", say(error))),
        };
        Cut::new(client, home, &answer, (job.now_ms)()).map(Some)
    }

    pub(super) fn take_for_feed(config: &ClientConfig, now_ms: u64) -> Result<(Cut, Origin), String> {
        let mut client = connect(config, "default")?;
        let home = server::home(&mut client)?;
        let Data::Array(answer) = ask(&mut client, &home, &[b"cut", b"begin", b"feed"])?.map_err(say)? else { return Err(NO_SENSE.into()) };
        let mut cut = Cut::new(client, home, &answer, now_ms)?;
        let [_, _, _, Data::Bytes(history), Data::Bytes(id), Data::Bytes(libraries), ..] = &answer[..] else { return Err(NO_SENSE.into()) };
        let (history, id) = u64::from_str_radix(&String::from_utf8_lossy(history), 16).ok().zip(Id::parse(id)).ok_or(NO_SENSE)?;
        let mut anchor = Anchor::default();
        if let [Data::Bytes(last), Data::Bytes(layout), ..] = &answer[6..] {
            anchor = cut.read_layout(&mut Reader::new(layout)).and(Anchor::parse(last)).ok_or(NO_SENSE)?;
        }
        Ok((cut, Origin { point: Point { history, id }, anchor, taken_at: ringkv_io::host::mono(), libraries: libraries.clone() }))
    }

    fn read_layout(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let mut parts = self.parts.iter_mut();
        while !reader.is_empty() {
            let map = KeyMap::decode(reader.bytes().ok()?).ok()?;
            for _ in 0..reader.varint().ok()? {
                let (home, partition) = &mut parts.next()?.name;
                *partition = reader.varint().ok()?.try_into().ok()?;
                self.maps.insert(home.clone(), map.clone());
            }
        }
        Some(())
    }

    pub(super) fn has_layout(&self) -> bool {
        !self.maps.is_empty()
    }

    /// Goes on in a later cut, if the keys that the file has still lie in the same partitions.
    pub(super) fn give_way_to(&mut self, mut next: Cut) -> bool {
        if !next.has_layout() || self.progress.keys().any(|(home, _)| next.maps.get(home).is_some_and(|map| *map != self.maps[home])) {
            return false;
        }
        self.maps.append(&mut next.maps);
        (next.maps, next.progress, next.percent) =
            (std::mem::take(&mut self.maps), std::mem::take(&mut self.progress), self.percent.clone());
        *self = next;
        true
    }

    /// The part of a key, if the file has some of it.
    pub(super) fn begun_part_of(&self, home: Home, key: &[u8]) -> Option<Name> {
        let partition = self.maps.get(&home)?.owner(key);
        Some((home, partition)).filter(|name| self.progress.contains_key(name))
    }

    fn new(client: Client, home: Home, answer: &[Data], kept_ms: u64) -> Result<Cut, String> {
        let [Data::Number(id), Data::Array(parts), Data::Array(maps), ..] = answer else { return Err(NO_SENSE.to_owned()) };
        let numbered = parts.iter().zip(0..=u16::MAX).map(part_of).collect::<Option<Vec<_>>>().filter(|all| all.len() == parts.len());
        let (parts, rules) = Option::zip(numbered, maps.iter().map(rules_of).collect()).ok_or(NO_SENSE)?;
        let (maps, progress, percent) = Default::default();
        Ok(Cut { client, home, id: id.to_string(), parts, maps, progress, rules, kept_ms, percent })
    }

    /// A namespace that `save_all` was not given. One that was removed before the cut has no name, and does not count.
    pub(super) fn unread_namespace(&self) -> Option<&Home> {
        self.unread().map(|part| &part.name.0).find(|home| matches!(home, Home::Namespace(name) if !name.is_empty()))
    }

    /// Writes these strict namespaces, and the databases that have keys or rules.
    pub(super) fn save_all(&mut self, job: &mut Job<'_>, strict: &[Namespace], writer: &mut Writer<'_>) -> Result<(), String> {
        for namespace in strict {
            namespace.begin(job, writer)?;
            self.save(job, &Home::Namespace(namespace.row.name.clone()), writer)?;
        }
        for (number, rules) in (0..DATABASES).zip(std::mem::take(&mut self.rules)) {
            let before = job.tally.keys;
            if rules.is_empty() && self.unread().all(|part| part.name.0 != Home::Database(number)) {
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

    fn unread(&self) -> impl Iterator<Item = &Listed> {
        self.parts.iter().filter(|part| self.progress.get(&part.name) != Some(&Progress::Done))
    }

    fn save(&mut self, job: &mut Job<'_>, home: &Home, writer: &mut Writer<'_>) -> Result<(), String> {
        for part in Vec::from_iter(self.unread().filter(|part| part.name.0 == *home).cloned()) {
            self.percent.store((100 - 100 * self.unread().count() / self.parts.len()) as u64, Ordering::Relaxed);
            let first = if let Some(Progress::At(key)) = self.progress.get(&part.name) { Some(key.clone()) } else { None };
            let (mut last, mut keys) = (None::<Vec<u8>>, 0);
            let copied = self.copy(job, &part, ("from", first.as_slice()), writer, &mut |key| {
                key.clone_into(last.get_or_insert_default());
                keys += 1;
            });
            job.tally.keys += keys;
            self.progress.extend(if copied.is_ok() { Some(Progress::Done) } else { last.map(Progress::At) }.map(|it| (part.name, it)));
            copied?;
        }
        Ok(())
    }

    /// Writes keys that the file may have already. One that is gone gets a value that has long expired.
    pub(super) fn save_again(
        &mut self,
        (job, strict, writer): (&mut Job<'_>, &[Namespace], &mut Writer<'_>),
        name: &Name,
        mut keys: BTreeSet<Vec<u8>>,
    ) -> Result<(), String> {
        match &name.0 {
            Home::Database(number) => writer.database(*number).map_err(cannot_write)?,
            Home::Namespace(name) => strict.iter().find(|it| it.row.name == *name).expect("the file has it").begin(job, writer)?,
        }
        let (part, mut empty) = (self.parts.iter().find(|part| part.name == *name).cloned(), Vec::new());
        Item::String(b"").put(&mut empty);
        while !keys.is_empty() {
            let (mut asked, mut bytes) = (Vec::new(), 0);
            while asked.len() < ASKED_KEYS_MAX
                && bytes < ASKED_BYTES
                && let Some(key) = keys.pop_first()
            {
                bytes += key.len();
                asked.push(key);
            }
            let mut gone = BTreeSet::from_iter(asked.iter().map(Vec::as_slice));
            if let Some(part) = &part {
                self.copy(job, part, ("keys", &asked), writer, &mut |key| _ = gone.remove(key))?;
            }
            gone.iter().try_for_each(|key| writer.piece(Part::Whole, Row { key, value: &empty, deadline_ms: 1 })).map_err(cannot_write)?;
        }
        Ok(())
    }

    /// Writes rows of a part, and shows each key that it begins. After a failure the file has no half of a key.
    fn copy(
        &mut self,
        job: &Job<'_>,
        part: &Listed,
        selection: (&str, &[Vec<u8>]),
        writer: &mut Writer<'_>,
        show: &mut dyn FnMut(&[u8]),
    ) -> Result<(), String> {
        let mut open = None;
        let read = self.read_rows(job, part, selection, &mut |_, piece, row| {
            if matches!(piece, Part::Whole | Part::First) {
                show(row.key);
            }
            open = matches!(piece, Part::First | Part::Middle).then(|| row.key.to_vec());
            writer.piece(piece, row).map_err(cannot_write)
        });
        if let Some(key) = open.filter(|_| !writer.has_failed()) {
            writer.piece(Part::Dropped, Row { key: &key, value: &[], deadline_ms: 0 }).map_err(cannot_write)?;
        }
        read
    }

    /// Shows the rows of all parts but those of removed namespaces.
    pub(super) fn each_row(&mut self, job: &Job<'_>, take: TakeRow<'_>) -> Result<(), String> {
        for (at, part) in self.parts.clone().iter().enumerate().filter(|(_, part)| part.name.0 != Home::Namespace(String::new())) {
            self.percent.store((100 * at / self.parts.len()) as u64, Ordering::Relaxed);
            self.read_rows(job, part, ("", &[]), take)?;
        }
        Ok(())
    }

    /// Without keys in the selection, it reads the whole part.
    fn read_rows(&mut self, job: &Job<'_>, part: &Listed, selection: (&str, &[Vec<u8>]), take: TakeRow<'_>) -> Result<(), String> {
        let (home, mut unread) = (&part.name.0, Vec::new());
        for number in 0_u64.. {
            let next = [number.to_string().into_bytes()];
            let request = if number == 0 && !selection.1.is_empty() { selection } else { ("read", &next[..]) };
            let piece = self.read(job, &part.address, request).map_err(|why| format!("{home}: {why}"))?;
            if piece.is_empty() || unread.len() > 2 * ROW_BYTES_MAX {
                break;
            }
            unread.extend_from_slice(&piece);
            // A piece may end within a row.
            let (mut reader, mut left) = (Reader::new(&unread), unread.len());
            while let Ok((piece, row)) = read_row(&mut reader) {
                take(home, piece, row)?;
                left = reader.rest().len();
            }
            unread.drain(..unread.len() - left);
        }
        if unread.is_empty() { Ok(()) } else { Err(NO_SENSE.to_owned()) }
    }

    /// Keeps the hosts from ending the cut.
    pub(super) fn keep(&mut self, job: &Job<'_>) {
        if (job.now_ms)().abs_diff(self.kept_ms) > KEEP_EVERY_MS {
            self.kept_ms = (job.now_ms)();
            // A cut that is lost shows when it is read.
            let _ = self.client.command(self.home.call(&[b"cut", b"keep", self.id.as_bytes()]));
        }
    }

    fn read(&mut self, job: &Job<'_>, [host, index]: &[String; 2], (verb, rest): (&str, &[Vec<u8>])) -> Result<Vec<u8>, String> {
        self.keep(job);
        let words =
            Vec::from_iter(["cut", verb, &self.id, host, index].map(str::as_bytes).into_iter().chain(rest.iter().map(Vec::as_slice)));
        match ask(&mut self.client, &self.home, &words)?.map_err(say)? {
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
