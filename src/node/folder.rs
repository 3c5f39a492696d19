//! Looks after the data folder while the node runs. A folder that was deleted, unmounted or replaced takes no more writes: the files that
//! the node has open would take them, and the next start would not find them.

use super::{Failure, News};
use ringkv_base::time::Mono;
use ringkv_config::{Config, exit, in_shell};
use ringkv_engine::folder::live_files::LiveFiles;
use ringkv_engine::folder::recover::lasting_parts;
use ringkv_engine::folder::set_aside::SET_BACK;
use ringkv_engine::in_place::STANDING;
use ringkv_io::disk::folder::{HeldFolder, Purpose, Watch, hold};
use ringkv_io::disk::private::make_private;
use ringkv_io::{disk::trouble, host};
use ringkv_peers::bridge::group_in;
use ringkv_runtime::node::{PARTIAL_SNAPSHOT, SNAPSHOTS_FOLDER};
use ringkv_runtime::plan::Plan;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the folder is measured, at most, and how many times as long as that took it rests.
const MEASURE_EVERY: Duration = Duration::from_secs(5);
const MEASURE_REST: u32 = 100;
/// The file that SAVE and BGSAVE write in Redis.
const REDIS_DUMP: &str = "dump.rdb";
/// The warning at a start names at most this many files of Redis.
const REDIS_FILES_MAX: usize = 4;

/// Locks the data folder; makes it if it is not there. Also gives whether nothing was ever stored in it.
pub(super) fn take(config: &Config) -> Result<(HeldFolder, bool), Failure> {
    let failed = |error| Failure::new(exit::FAILED, trouble::explain(&error));
    host::create_dirs(&config.data).map_err(failed)?;
    let held = hold(&config.data, Purpose::Serve).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => Failure::new(exit::DATA_IN_USE, error.to_string()),
        _ => failed(error),
    })?;
    let is_new = host::read(&config.data.join("LAYOUT")).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    Ok((held, is_new))
}

/// Warns of data that a Redis server has left in the folder. The node does not read it.
pub(super) fn tell_of_redis_files(plan: &Plan, warn: &dyn Fn(&str)) {
    let is_of_redis = |name: &&String| name.ends_with(".rdb") || name.ends_with(".aof") || *name == "appendonlydir";
    for name in note_redis_dump(plan).iter().filter(is_of_redis).take(REDIS_FILES_MAX) {
        let path = in_shell(&plan.data.join(name).to_string_lossy());
        let about_save = if name == REDIS_DUMP { "; until then SAVE and BGSAVE fail" } else { "" };
        warn(&format!(
            "{path} is data of Redis, which this node neither loads nor updates. `ringkv import {path}` loads it, and `ringkv export FILE` \
             writes a current RDB file. Move it out of the data folder afterwards{about_save}"
        ));
    }
}

/// Reminds the operator of data that the node has set aside to heal.
pub(super) fn tell_of_old_data(plan: &Plan, warn: &dyn Fn(&str)) {
    for name in names(&plan.data).unwrap_or_default().iter().filter(|name| name.starts_with(SET_BACK)) {
        let path = in_shell(&plan.data.join(name).to_string_lossy());
        warn(&format!(
            "{path} has data that this node has set aside. Remove it once `ringkv cluster status` shows no move and no bad placement. \
             After an alarm or an accepted loss, check your keys first"
        ));
    }
}

/// Tells the cores whether the folder has `REDIS_DUMP`, and returns all names in it.
fn note_redis_dump(plan: &Plan) -> BTreeSet<String> {
    let found = names(&plan.data).unwrap_or_default();
    plan.redis.has_redis_dump.store(found.contains(REDIS_DUMP), Ordering::Relaxed);
    found
}

/// Keeps other users of the machine out of the parts of the folder that an earlier release, or a copy, has left open.
fn keep_private(data: &Path) -> std::io::Result<()> {
    let names = host::names(data)?;
    // The folder of a replica has a suffix while it is made or removed.
    let is_of_replica = |name: &&String| name.split('.').next().and_then(group_in).is_some();
    let others =
        names.iter().filter(is_of_replica).map(|name| data.join(name)).chain([SNAPSHOTS_FOLDER, STANDING].map(|name| data.join(name)));
    let outcomes = Vec::from_iter(lasting_parts(data, &names).0.into_iter().chain(others).map(|part| make_private(&part)));
    outcomes.into_iter().collect()
}

/// Looks after the folder from when the node serves, on a thread of its own, since a disk that is gone may let it wait for ever. The lock
/// stays until the process has ended.
pub(super) fn look_after(held: HeldFolder, plan: Arc<Plan>, tell: mpsc::Sender<News>) -> std::io::Result<()> {
    if let Err(error) = keep_private(&plan.data) {
        let _ = tell.send(News::Said(format!("other users of this machine may be able to read the data: {}", trouble::explain(&error))));
    }
    let look = move || {
        let (mut watch, mut missing) = (Watch::new(held), Missing::default());
        let (mut is_known, mut measure_at) = (false, host::mono());
        while !plan.stop.load(Ordering::Acquire) {
            host::sleep(LOOK_EVERY);
            // Before, the parts of the folder may change.
            if plan.port.load(Ordering::Acquire) == 0 {
                continue;
            }
            let found = if is_known { watch.look() } else { learn(&mut watch, &plan.data).map(|has_learnt| is_known = has_learnt) };
            note_redis_dump(&plan);
            if host::mono() >= measure_at {
                note_last_snapshot(&plan);
                measure_at = measure(&plan);
            }
            let lost = found.err().or_else(|| missing.look_at_all(&plan));
            if let Some(why) = lost.filter(|_| !plan.stop.load(Ordering::Acquire)) {
                let why = format!("{why}; stop this node, bring the data folder back as it was, and start it again");
                plan.registry.lose(&why);
                let _ = tell.send(News::Said(format!("writes are refused: {why}")));
                break;
            }
        }
        std::mem::forget(watch);
    };
    host::spawn_thread("ringkv-folder", look).map(drop)
}

/// Says what the folder takes on the disk, and gives when to measure it again.
fn measure(plan: &Plan) -> Mono {
    let began = host::mono();
    // A folder that cannot be read is told by the watch.
    host::used_bytes(&plan.data).iter().for_each(|bytes| plan.registry.set_used_bytes(*bytes));
    let now = host::mono();
    now.plus(MEASURE_EVERY.max(now.since(began) * MEASURE_REST))
}

/// A snapshot is complete once it has its layout and its real name. The time stays when an operator moves all snapshots away.
fn note_last_snapshot(plan: &Plan) {
    let folder = plan.data.join(SNAPSHOTS_FOLDER);
    let complete = names(&folder).into_iter().flatten().filter(|name| !name.starts_with(PARTIAL_SNAPSHOT));
    if let Some(time_s) = complete.filter_map(|name| host::modified_s(&folder.join(name).join("LAYOUT")).ok()).max() {
        plan.registry.set_last_snapshot_s(time_s);
    }
}

/// Begins to look after the parts of the folder. False: it cannot be listed now, for example because no more files can be opened.
fn learn(watch: &mut Watch, data: &Path) -> Result<bool, String> {
    watch.look()?;
    let Ok(names) = host::names(data) else { return Ok(false) };
    let (folders, files) = lasting_parts(data, &names);
    watch.learn(&folders, files)?;
    watch.look().map(|()| true)
}

/// Files that a core needs and that were not there. The core may just have removed them itself: then it soon names them no longer.
#[derive(Default)]
struct Missing {
    /// With the core's beat at that time.
    since: BTreeMap<(u16, PathBuf), u64>,
}

impl Missing {
    fn look_at_all(&mut self, plan: &Plan) -> Option<String> {
        let gone = plan.registry.files().into_iter().find_map(|(core, beat, files)| self.look(core, beat, &files));
        gone.map(|path| format!("{} was deleted", path.display()))
    }

    /// Gives a file that is gone although its core has named it again since.
    fn look(&mut self, core: u16, beat: u64, files: &LiveFiles) -> Option<PathBuf> {
        let there: Option<Vec<BTreeSet<String>>> = files.folders().iter().map(|folder| names(folder)).collect();
        // A folder that cannot be read is told by the watch, if it is gone.
        let there = there?;
        self.judge(core, beat, files.paths(), |path| {
            let folder = files.folders().iter().position(|folder| path.parent() == Some(folder));
            let name = path.file_name().and_then(|name| name.to_str());
            folder.zip(name).is_none_or(|(folder, name)| there[folder].contains(name))
        })
    }

    fn judge(&mut self, core: u16, beat: u64, files: impl Iterator<Item = PathBuf>, is_there: impl Fn(&Path) -> bool) -> Option<PathBuf> {
        let absent: BTreeSet<(u16, PathBuf)> = files.filter(|path| !is_there(path)).map(|path| (core, path)).collect();
        self.since.retain(|known, _| known.0 != core || absent.contains(known));
        absent.iter().for_each(|file| _ = self.since.entry(file.clone()).or_insert(beat));
        // What a core names two beats later it has named after the folder was read.
        let gone = self.since.iter().find(|((of, _), since)| *of == core && beat >= **since + 2);
        gone.map(|((_, path), _)| path.clone())
    }
}

fn names(folder: &Path) -> Option<BTreeSet<String>> {
    host::names(folder).ok().map(|names| names.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_gone_when_its_core_goes_on_naming_it() {
        let mut missing = Missing::default();
        let both = || ["a", "b"].map(PathBuf::from).into_iter();
        let only_b = |path: &Path| path == Path::new("b");
        assert_eq!(missing.judge(0, 5, both(), |_| true), None);
        assert_eq!(missing.judge(0, 6, both(), only_b), None, "its core may have just removed it");
        assert_eq!(missing.judge(0, 7, both(), only_b), None);
        assert_eq!(missing.judge(1, 9, both(), |_| true), None, "another core's beats do not count");
        assert_eq!(missing.judge(0, 8, both(), only_b), Some(PathBuf::from("a")));
        assert_eq!(missing.judge(0, 9, both().skip(1), only_b), None, "no longer needed");
        assert_eq!(missing.judge(0, 10, both(), only_b), None, "counted anew");
    }
}
