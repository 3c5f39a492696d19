//! What archives and mirrors copy beside the feed. A *base* is a backup with exactly the changes up to a point of the feed (F6). A
//! *catalog* is a backup without keys and function libraries.

use super::calls::{Home, ask, free_databases};
use super::cut::Cut;
use super::file::Writer;
use super::restore::{Mode, restore_as};
use super::{Extras, Job, Namespace, Tally, cannot_write, catalog, connect, plain, say, server};
use ringkv_client::ClientConfig;
use ringkv_config::command::Selection;
use ringkv_feed::state::Point;
use ringkv_io::host::wall_ms;
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What is copied beside databases, strict namespaces and functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    pub extras: Extras,
    /// False: quorum namespaces come without their keys, and only if they can be created.
    pub quorum_keys: bool,
}

/// A base that is not read yet. Dropping it ends its cut.
pub struct Base {
    pub point: Point,
    config: ClientConfig,
    cut: Cut,
    libraries: Vec<u8>,
}

impl Base {
    pub fn begin(config: &ClientConfig) -> Result<Base, String> {
        let (cut, point, libraries) = Cut::take_for_feed(config, wall_ms())?;
        Ok(Base { point, config: config.clone(), cut, libraries })
    }

    /// The percentage of the cut's parts that `save` has read.
    pub fn progress(&self) -> Arc<AtomicU64> {
        self.cut.percent.clone()
    }

    /// Writes a backup file. `miss` gets a sentence for each thing that it lacks.
    pub fn save(self, contents: Contents, out: &mut dyn Write, miss: &mut dyn FnMut(String)) -> Result<Tally, String> {
        let Base { config, mut cut, libraries, .. } = self;
        let (job, mut client) = (&mut Job::new(&config, &wall_ms, miss), connect(&config, "default")?);
        let (strict, others) = Namespace::list(&mut client)?;
        let mut writer = Writer::begin(out).map_err(cannot_write)?;
        catalog::save(job, &mut client, &mut writer)?;
        server::write_libraries(job, &libraries, &mut writer)?;
        server::save_extras(job, &mut client, contents.extras, &mut writer)?;
        cut.save_all(job, &strict, &mut writer)?;
        if let Some(home) = cut.unread_namespace() {
            return Err(format!("NOCUT {home} was created or removed meanwhile"));
        }
        // The size of quorum namespaces is not known.
        cut.percent.store(99, Ordering::Relaxed);
        drop(cut);
        for namespace in &others {
            namespace.begin(job, &mut writer)?;
            if contents.quorum_keys {
                namespace.save_at_quorum(job, &mut writer)?;
            }
        }
        Ok(Tally { bytes: writer.end().map_err(cannot_write)?, ..job.tally })
    }
}

/// Puts a base into a cluster whose role is `loading`. Expired keys are loaded too, since later changes may need them (F8).
pub fn load_base(config: &ClientConfig, contents: Contents, from: &mut dyn Read, miss: &mut dyn FnMut(String)) -> Result<Tally, String> {
    let mode = Mode::Base { quorum_keys: contents.quorum_keys };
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

/// Creates what is missing, and gives strict namespaces their options. It removes nothing.
pub fn load_catalog(config: &ClientConfig, extras: Extras, mut catalog: &[u8], miss: &mut dyn FnMut(String)) -> Result<Tally, String> {
    load_base(config, Contents { extras, quorum_keys: false }, &mut catalog, miss)
}

/// The first quorum namespace that has a key.
pub fn quorum_namespace_in_use(config: &ClientConfig) -> Result<Option<String>, String> {
    for Namespace { row, .. } in Namespace::list(&mut connect(config, "default")?)?.1 {
        if plain::has_keys(config, &row)? {
            return Ok(Some(row.name));
        }
    }
    Ok(None)
}
