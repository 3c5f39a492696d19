//! The tools for data folders at rest: `ringkv verify DIR` reads every byte of a folder that no node holds, and says what is damaged where;
//! `ringkv verify DIR --salvage TO` copies what is sound of it; `ringkv inspect FILE` says what a file is and holds.

use ringkv_config::{Inspect, exit};
use ringkv_engine::offline::verify_folder::{FolderReport, verify_folder};
use ringkv_engine::{self as engine, EngineError};
use ringkv_io::disk::folder::{HeldFolder, Purpose, hold};
use ringkv_io::disk::trouble::explain;
use ringkv_io::driver::{Backend, Driver};
use ringkv_io::executor::Executor;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::{Io, host};
use std::io::Write;
use std::path::Path;

/// Runs one task on an executor of its own.
fn on_disk<T: 'static, F: Future<Output = T> + 'static>(task: impl FnOnce(Io) -> F + 'static) -> std::io::Result<T> {
    let wakers = Wakers::new(1);
    // Without a wish there is always one.
    let backend = Backend::choose(None, 1).map_or(Backend::Epoll, |(backend, _)| backend);
    let (driver, _) = Driver::open(backend, 0, &wakers).map_err(|error| std::io::Error::other(error.to_string()))?;
    let mut executor = Executor::new(driver, 0, wakers);
    let io = executor.handle();
    Ok(executor.run(async move { task(io).await }))
}

/// Where lines go.
type Say<'a> = &'a dyn Fn(&str);

/// Holds the folder, so that no node starts on it meanwhile; the exit code where one runs on it.
fn locked(dir: &Path, warn: Say<'_>) -> Result<HeldFolder, i32> {
    hold(dir, Purpose::Read).map_err(|error| {
        warn(&explain(&error));
        if error.kind() == std::io::ErrorKind::WouldBlock { exit::DATA_IN_USE } else { exit::FAILED }
    })
}

/// Runs one task on an executor of its own, and says why it failed; the exit code then.
fn tried<T, F>(about: &Path, warn: Say<'_>, task: impl FnOnce(Io) -> F + 'static) -> Result<T, i32>
where
    T: 'static,
    F: Future<Output = Result<T, EngineError>> + 'static,
{
    let failed = |why: String| {
        // An error that names a file needs no other name.
        let text = if why.starts_with('/') { why } else { format!("{}: {why}", about.display()) };
        warn(&text);
    };
    match on_disk(task) {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => {
            failed(error.explain());
            Err(if matches!(error, EngineError::Corrupt { .. }) { exit::DATA_DAMAGED } else { exit::FAILED })
        }
        Err(error) => {
            failed(explain(&error));
            Err(exit::FAILED)
        }
    }
}

/// Verifies a folder; the exit code. `say` gets the report, `warn` what keeps the folder from being sound.
pub fn run(dir: &Path, say: Say<'_>, warn: Say<'_>) -> i32 {
    try_run(dir, say, warn).unwrap_or_else(|code| code)
}

fn try_run(dir: &Path, say: Say<'_>, warn: Say<'_>) -> Result<i32, i32> {
    let _held = locked(dir, warn)?;
    let path = dir.to_owned();
    let report = tried(dir, warn, |io| async move {
        let mut report = verify_folder(&io, &path).await?;
        ringkv_databases::verify(&io, &path, &mut report).await?;
        Ok(report)
    })?;
    Ok(tell(dir, &report, say, warn))
}

fn tell(dir: &Path, report: &FolderReport, say: Say<'_>, warn: Say<'_>) -> i32 {
    report.lines.iter().for_each(|line| say(line));
    report.damage.iter().for_each(|line| say(&format!("damaged: {line}")));
    report.unread.iter().for_each(|line| say(&format!("not read: {line}")));
    report.keys.iter().for_each(|line| say(&format!("damaged: {line}")));
    if !report.keys.is_empty() {
        warn("some collections contradict their counts. Start the node, and run `ringkv database mend`");
    }
    let (damaged, unread) = (report.damage.len() + report.keys.len(), report.unread.len());
    if damaged + unread > 0 {
        warn(&format!("{} is not sound: {damaged} damaged places, {unread} not read; standard output names them", dir.display()));
    }
    match (damaged, unread) {
        (0, 0) => exit::CLEAN,
        (0, _) => exit::FAILED,
        _ => exit::DATA_DAMAGED,
    }
}

/// Copies what is sound of a folder into a new one and verifies that; the exit code: clean if nothing was lost.
pub fn salvage(from: &Path, to: &Path, say: Say<'_>, warn: Say<'_>) -> i32 {
    try_salvage(from, to, say, warn).unwrap_or_else(|code| code)
}

fn try_salvage(from: &Path, to: &Path, say: Say<'_>, warn: Say<'_>) -> Result<i32, i32> {
    let _held = locked(from, warn)?;
    let (source, target) = (from.to_owned(), to.to_owned());
    let (report, verified) = tried(from, warn, |io| async move {
        let report = engine::offline::salvage::salvage(&io, &source, &target).await?;
        let verified = verify_folder(&io, &target).await?;
        Ok((report, verified))
    })?;
    report.lines.iter().for_each(|line| say(line));
    if host::names(&from.join(ringkv_databases::DATABASES_FOLDER)).is_ok() {
        warn("the databases of a cluster are left out: its other nodes have them");
    }
    report.lost.iter().for_each(|lost| say(&format!("lost: {lost}")));
    if !verified.damage.is_empty() || !verified.unread.is_empty() {
        tell(to, &verified, say, warn);
        return Err(exit::FAILED);
    }
    let suspects = report.lost.iter().filter(|lost| lost.is_suspect).count();
    say(&format!("{} verifies sound; {} places lost, {suspects} of them suspect", to.display(), report.lost.len()));
    Ok(if report.lost.is_empty() { exit::CLEAN } else { exit::DATA_DAMAGED })
}

/// Says what a file is and holds; the exit code.
pub fn inspect(what: &Inspect, out: &mut dyn Write, warn: Say<'_>) -> i32 {
    let (path, options) = (what.file.clone(), engine::offline::inspect::Options { limit: what.limit, cells: what.cells });
    let inspection = match tried(&what.file, warn, move |io| async move { engine::offline::inspect::inspect(&io, &path, options).await }) {
        Ok(inspection) => inspection,
        Err(_) => return exit::FAILED,
    };
    for line in &inspection.lines {
        let text = if what.json { line.json() } else { line.words() };
        // Whoever reads has enough (`ringkv inspect FILE | head`).
        if writeln!(out, "{text}").is_err() {
            break;
        }
    }
    if inspection.is_sound { exit::CLEAN } else { exit::DATA_DAMAGED }
}
