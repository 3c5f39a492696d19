//! The part of a restore that brings back quorum namespaces with a log. `ringkv_feed::archive::Survey` says which cells they need.

use super::progress::Progress;
use super::storage::{Archive, Unreadable, damaged, segment_name};
use crate::backup::{self, CellLoader, check_unlinked};
use crate::cells::Cluster;
use ringkv_base::time::WallMs;
use ringkv_client::ClientConfig;
use ringkv_config::command::moment::show;
use ringkv_feed::archive::{Course, Gap, Manifest, Survey, as_of, nearest};
use ringkv_regions::cell::{Cell, cells_of};
use std::collections::BTreeMap;

type ShowCell<'a> = dyn FnMut(&str, Cell<'_>) -> Result<(), String> + 'a;

/// What a restore takes from the cells of an archive.
#[derive(Default)]
pub(super) struct Namespaces {
    pub(super) courses: Vec<Course>,
    /// `None`: the newest moment.
    pub(super) time_ms: Option<WallMs>,
}

/// A sentence with the nearest moments that work. `bases` are those of the chain.
pub(super) fn refusal(survey: &mut Survey<'_>, bases: &[Manifest], gap: Gap, time_ms: Option<WallMs>) -> Result<String, String> {
    let time = time_ms.map_or("the newest moment".to_owned(), show);
    let (name, why) = match gap {
        Gap::Failed(why) => return Err(why),
        Gap::Unclear => {
            return Ok(format!("the source's clock was set back over {time}, so quorum namespaces have no such moment; {KEEP}"));
        }
        Gap::BeforeBase => (String::new(), format!("{time} lies before the base of the quorum namespaces")),
        Gap::Beyond(name) => (name.clone(), format!("the log of the namespace {name} does not reach {time}")),
        Gap::Uncovered(name) => {
            let cause = "a scan has missed overwritten values, or the cluster has lost the archive's sink";
            (name.clone(), format!("the log of the namespace {name} lacks {time}: {cause}"))
        }
    };
    let (before, after) = nearest(&survey.stretches(bases)?, &name, time_ms.unwrap_or(WallMs::MAX));
    Ok(match Vec::from_iter(before.into_iter().chain(after).map(|ms| format!("--at {}", show(ms)))).join(", or ") {
        flags if flags.is_empty() => format!("{why}; {KEEP}"),
        flags => format!("{why}; the nearest that works is {flags}; {KEEP}"),
    })
}

const KEEP: &str = "--quorum keep restores all else";

impl Namespaces {
    pub(super) fn names(&self) -> Vec<String> {
        self.courses.iter().map(|course| course.name.clone()).collect()
    }

    pub(super) fn check_target(&self, config: &ClientConfig) -> Result<(), String> {
        let mut caller = Cluster::new(config).caller();
        self.courses.iter().try_for_each(|course| check_unlinked(&mut caller, &course.name))
    }

    /// Shows the cells of the log that were written by the moment.
    pub(super) fn read_log(&self, archive: &Archive, (verb, warn): (&str, fn(&str)), show: &mut ShowCell<'_>) -> Result<(), String> {
        let needed = || self.courses.iter().map(|course| &course.segments).filter(|segments| !segments.is_empty());
        let Some((first, end)) = needed().map(|it| it.start).min().zip(needed().map(|it| it.end).max()) else { return Ok(()) };
        let mut progress = Progress::new(warn);
        for (number, segment) in archive.segments(first..=end - 1)? {
            progress.show(number - first, end - first, || format!("{verb} the log of quorum namespaces"));
            let tracks = segment?.tracks;
            for Course { name, sink, .. } in self.courses.iter().filter(|course| course.segments.contains(&number)) {
                let unreadable = |why| String::from(damaged(&segment_name(number), why));
                let track = tracks.iter().find(|track| track.portion.name == *name && track.portion.sink == *sink);
                let track = track.ok_or_else(|| unreadable(ringkv_base::codec::Malformed("it lacks a namespace")))?;
                let cells = cells_of(&track.portion.cells.0).map_err(unreadable)?;
                cells
                    .into_iter()
                    .filter_map(|cell| as_of(cell, self.time_ms.unwrap_or(WallMs::MAX)))
                    .try_for_each(|cell| show(name, cell))?;
            }
        }
        Ok(())
    }

    /// Makes each namespace anew, and fills it. `catalog` is that of the moment. A run that is repeated begins again.
    pub(super) fn load(
        &self,
        archive: &Archive,
        base: &Manifest,
        catalog: &[u8],
        config: &ClientConfig,
        warn: fn(&str),
    ) -> Result<(), String> {
        let (mut caller, mut loaders) = (Cluster::new(config).caller(), BTreeMap::new());
        let existing = if self.courses.is_empty() { Vec::new() } else { backup::namespaces_of(&mut &*catalog, false)? };
        let courses = Vec::from_iter(self.courses.iter().filter(|course| course.until_ms.is_some() || existing.contains(&course.name)));
        for Course { name, .. } in &courses {
            backup::define_namespace(config, name, catalog)?;
            loaders.insert(name.as_str(), CellLoader::begin(&mut caller, name)?);
        }
        let mut add = |name: &str, cell: Cell<'_>| loaders.get_mut(name).map_or(Ok(()), |loader| loader.add(&mut caller, cell));
        if courses.iter().any(|course| course.is_in_base) {
            let counts = |name: &str| courses.iter().any(|course| course.is_in_base && course.name == name);
            let read = archive.read_base(base, Progress::new(warn), |file| {
                backup::each_cell(file, &mut |name, cell| if counts(name) { add(name, cell) } else { Ok(()) })
            });
            read.map_err(<String as From<Unreadable>>::from)??;
        }
        self.read_log(archive, ("replaying", warn), &mut add)?;
        for Course { name, until_ms, .. } in courses {
            let Some(loader) = loaders.get_mut(name.as_str()) else { continue };
            loader.end(&mut caller)?;
            let state = match (until_ms, self.time_ms) {
                (None, _) => format!("as of the base of {}, since its log has ended", show(base.ended_ms)),
                (_, Some(time_ms)) => format!("as of {}", show(time_ms)),
                (Some(until_ms), None) => format!("with all writes that were acknowledged before {}", show(base.begun_ms.max(*until_ms))),
            };
            warn(&format!("loaded {} cells into the namespace {name}, {state}", loader.cells));
        }
        Ok(())
    }
}
