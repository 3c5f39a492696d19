//! What archives and mirrors copy beside the feed. A *base* is a backup with exactly the changes up to a point of the feed (F6). A
//! *catalog* is a backup without keys and function libraries.

use super::calls::{Home, ask, free_databases};
use super::cut::{Cut, Origin};
use super::file::Writer;
use super::restore::{Mode, restore_as};
use super::resume::{Stop, catch_up};
use super::{Extras, Job, Namespace, Tally, cannot_write, catalog, cells, connect, plain, say, server};
use ringkv_client::{Client, ClientConfig};
use ringkv_config::command::Selection;
use ringkv_io::host::{self, wall_ms};
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A base gives up after so many failures at the same key. A failover or a restart takes fewer.
const FAILURES_MAX: u32 = 60;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What is copied beside databases, strict namespaces and functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents<'a> {
    pub extras: Extras,
    /// False: quorum namespaces come without their keys, and only if they can be created.
    pub quorum_keys: bool,
    /// These quorum namespaces are saved as cells. `load_base` leaves out their keys.
    pub logged: &'a [String],
}

/// A base that is not read yet. Dropping it ends its cut.
pub struct Base {
    pub origin: Origin,
    pub(super) config: ClientConfig,
    pub(super) cut: Cut,
}

impl Base {
    pub fn begin(config: &ClientConfig) -> Result<Base, String> {
        let (cut, origin) = Cut::take_for_feed(config, wall_ms())?;
        Ok(Base { origin, config: config.clone(), cut })
    }

    /// The percentage of the cut's parts that `save` has read.
    pub fn progress(&self) -> Arc<AtomicU64> {
        self.cut.percent.clone()
    }

    /// Writes the keys of the cut, or of the cuts that take its place.
    fn save_keys(&mut self, job: &mut Job<'_>, strict: &[Namespace], writer: &mut Writer<'_>, warn: fn(&str)) -> Result<(), String> {
        let (mut synced, mut failures, mut reached) = ((self.origin.point, self.origin.anchor), 0, None);
        let mut outcome = self.cut.save_all(job, strict, writer).map_err(Stop::Failed);
        loop {
            failures = if reached.replace(self.cut.progress.clone()) == reached { failures + 1 } else { 1 };
            match outcome {
                Ok(()) => return Ok(()),
                Err(Stop::Failed(why)) if self.cut.has_layout() && !writer.has_failed() && failures < FAILURES_MAX => match failures {
                    1 => warn(&format!("{why}; the base goes on at a later moment")),
                    _ => host::sleep(RETRY_AFTER),
                },
                Err(Stop::Failed(why) | Stop::Void(why)) => return Err(why),
            }
            outcome = Cut::take_for_feed(&self.config, wall_ms()).map_err(Stop::Failed).and_then(|(next, origin)| {
                if !origin.anchor.is_known() || origin.point.history != synced.0.history || !self.cut.give_way_to(next) {
                    return Err(Stop::Void("a leader has changed, and keys have moved or the history has ended".to_owned()));
                }
                self.origin = origin;
                catch_up((job, strict, writer), (&mut self.cut, &self.origin), &mut synced)?;
                self.cut.save_all(job, strict, writer).map_err(Stop::Failed)
            });
        }
    }

    /// Writes a backup file, and returns its moment, which is later after a failover. `miss` gets a sentence for each thing that it lacks.
    pub fn save(
        mut self,
        contents: Contents<'_>,
        out: &mut dyn Write,
        miss: &mut dyn FnMut(String),
        warn: fn(&str),
    ) -> Result<(Tally, Origin), String> {
        let config = self.config.clone();
        let (job, mut client) = (&mut Job::new(&config, &wall_ms, miss), connect(&config, "default")?);
        let (strict, others) = Namespace::list(&mut client)?;
        let mut writer = Writer::begin(out).map_err(cannot_write)?;
        catalog::save(job, &mut client, &mut writer)?;
        server::save_extras(job, &mut client, contents.extras, &mut writer)?;
        self.save_keys(job, &strict, &mut writer, warn)?;
        let Base { cut, origin, .. } = self;
        server::write_libraries(job, &origin.libraries, &mut writer)?;
        if let Some(home) = cut.unread_namespace() {
            return Err(format!("NOCUT {home} was created or removed meanwhile"));
        }
        // The size of quorum namespaces is not known.
        cut.percent.store(99, Ordering::Relaxed);
        drop(cut);
        for namespace in &others {
            namespace.begin(job, &mut writer)?;
            if contents.logged.contains(&namespace.row.name) {
                cells::save(job, &namespace.row.name, &mut writer)?;
            } else if contents.quorum_keys {
                plain::need_all_keys(job.config, &namespace.row)?;
                namespace.save_at_quorum(job, &mut writer)?;
            }
        }
        Ok((Tally { bytes: writer.end().map_err(cannot_write)?, ..job.tally }, origin))
    }
}

/// Puts a base into a cluster whose role is `loading`. Expired keys are loaded too, since later changes may need them (F8).
pub fn load_base(
    config: &ClientConfig,
    contents: Contents<'_>,
    from: &mut dyn Read,
    miss: &mut dyn FnMut(String),
) -> Result<Tally, String> {
    let mode = Mode::Base { quorum_keys: contents.quorum_keys, logged: contents.logged };
    restore_as(Job::new(config, &wall_ms, miss), mode, (contents.extras, &Selection::default()), from)
}

/// Deletes all that the feed covers: the keys of databases and strict namespaces, and function libraries.
pub fn empty(config: &ClientConfig) -> Result<(), String> {
    let mut client = connect(config, "default")?;
    let run = |client: &mut _, home: Home, words: &[&[u8]]| {
        ask(client, &home, words)?.map(drop).map_err(|error| format!("{home} cannot be emptied: {}", say(error)))
    };
    // FLUSHALL would also concern the quorum namespaces that stand for databases.
    for number in free_databases(&mut client)? {
        run(&mut client, Home::Database(number), &[b"flushdb"])?;
    }
    for Namespace { row, .. } in Namespace::list(&mut client)?.0 {
        run(&mut connect(config, &row.name)?, Home::Namespace(row.name), &[b"flushdb"])?;
    }
    let home = server::home(&mut client)?;
    run(&mut client, home, &[b"function", b"flush"])
}

pub fn save_catalog(config: &ClientConfig, extras: Extras, miss: &mut dyn FnMut(String)) -> Result<Vec<u8>, String> {
    let (job, mut client, mut bytes) = (&mut Job::new(config, &wall_ms, miss), connect(config, "default")?, Vec::new());
    let (strict, others) = Namespace::list(&mut client)?;
    let mut writer = Writer::begin(&mut bytes).map_err(cannot_write)?;
    catalog::save(job, &mut client, &mut writer)?;
    server::save_extras(job, &mut client, extras, &mut writer)?;
    strict.iter().chain(&others).try_for_each(|namespace| namespace.begin(job, &mut writer))?;
    writer.end().map_err(cannot_write)?;
    Ok(bytes)
}

/// Creates what is missing, and gives strict namespaces their options. It removes no key.
pub fn load_catalog(config: &ClientConfig, extras: Extras, mut catalog: &[u8], miss: &mut dyn FnMut(String)) -> Result<Tally, String> {
    restore_as(Job::new(config, &wall_ms, miss), Mode::Catalog, (extras, &Selection::default()), &mut catalog)
}

/// Creates one quorum namespace of a catalog. It removes a namespace of this name that has another policy.
pub fn define_namespace(config: &ClientConfig, name: &str, catalog: &[u8]) -> Result<(), String> {
    let mut failure = None;
    define(Job::new(config, &wall_ms, &mut |why| failure = Some(why)), Mode::Definition, name, catalog)?;
    failure.map_or(Ok(()), Err)
}

/// Creates one strict namespace with its options, if the catalog has it and the name is free.
pub fn define_strict(config: &ClientConfig, name: &str, catalog: &[u8]) -> Result<(), String> {
    let is_known = super::namespaces_of(&mut &*catalog, true)?.iter().any(|known| known == name);
    if is_known { define(Job::new(config, &wall_ms, &mut drop), Mode::Catalog, name, catalog) } else { Ok(()) }
}

fn define(job: Job<'_>, mode: Mode<'_>, name: &str, mut catalog: &[u8]) -> Result<(), String> {
    let selection = Selection { namespace: Some(name.to_owned()), ..Selection::default() };
    restore_as(job, mode, (Extras { users: false, settings: false }, &selection), &mut catalog).map(drop)
}

pub fn quorum_namespaces(client: &mut Client) -> Result<Vec<String>, String> {
    Ok(Namespace::list(client)?.1.into_iter().map(|it| it.row.name).collect())
}

/// The quorum namespaces that have keys, with their numbers up to `keys_max`. One that cannot be scanned has None.
pub fn quorum_keys(config: &ClientConfig, keys_max: usize) -> Result<Vec<(String, Option<usize>)>, String> {
    let all = Namespace::list(&mut connect(config, "default")?)?.1.into_iter();
    let counted = all.map(|it| (it.row.name.clone(), plain::count_keys(config, &it.row, keys_max).ok()));
    Ok(counted.filter(|(_, count)| *count != Some(0)).collect())
}
