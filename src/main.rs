//! The process: reads the command line and goes where it says.

use ringkv::archive::{self, is_archive};
use ringkv::backup::{self, Extras};
use ringkv::base::credential;
use ringkv::base::drill;
use ringkv::client::ClientConfig;
use ringkv::cluster::placement::ring_table::{RingTable, Sketch};
use ringkv::config::command::ConfigRun;
use ringkv::config::{self, Command, exit};
use ringkv::import::Passwords;
use ringkv::io::disk::draft::{Draft, read_through};
use ringkv::io::disk::trouble::explain_at;
use ringkv::io::host;
use ringkv::io::memory::allocator::BySize;
use ringkv::local::Screen;
use ringkv_command::db::stress::{self, Stress};
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: BySize = BySize;

/// A backup into a file begins again when a leader changes.
const BACKUP_TRIES: u32 = 5;

fn main() {
    std::process::exit(run());
}

fn run() -> i32 {
    // Tests of rolling upgrades let this program play the next one. A release build never does: its folders would claim that version.
    if cfg!(debug_assertions) && std::env::var_os("RINGKV_NEXT_VERSION").is_some() {
        ringkv::base::limits::know_next_version();
    }
    match config::load(std::env::args_os(), &|path| host::read_to_string(path), look) {
        Err(refusal) if refusal.code == exit::CLEAN => {
            print(&refusal.text);
            exit::CLEAN
        }
        Err(refusal) => {
            complain(&refusal.text);
            refusal.code
        }
        Ok(Command::Serve(config)) => serve(&config),
        Ok(Command::Client(client)) => shell(&client),
        Ok(Command::Backup { file, namespace, no_users, no_settings, target }) => {
            backup(&file, (Extras { users: !no_users, settings: !no_settings }, namespace.as_deref()), &target)
        }
        Ok(Command::Restore { file, users, settings, selection, recovery, target }) => {
            restore(&file, (Extras { users, settings }, &selection), &recovery, &target)
        }
        Ok(Command::Archive(run, target)) => {
            whole(&target).map_or_else(|code| code, |config| tell(archive::run(&run, &config, print, Screen { say, show, warn: complain })))
        }
        Ok(Command::Import(run)) => import(&run),
        Ok(Command::Export(run)) => {
            secret_of(run.target.secret_file.as_deref()).map_or_else(|code| code, |password| tell(ringkv::export::run(&run, password)))
        }
        Ok(Command::Feed(run)) => whole(&run.target)
            .map_or_else(|code| code, |config| ringkv_tools::feed::run(run.task, config, Screen { say, show, warn: complain })),
        Ok(Command::Mirror(run)) => mirror(run).unwrap_or_else(|code| code),
        Ok(Command::Region(run)) => region(run).unwrap_or_else(|code| code),
        Ok(Command::Config(ConfigRun { check: Some(file), .. })) => check_config(&file),
        Ok(Command::Config(run)) => ringkv::config_files::from_redis(&run.from_redis, &print, &complain),
        Ok(Command::Probe { dir, json }) => ringkv::probe::run(dir.as_deref(), json, &print),
        Ok(Command::Verify(place, endpoint)) if is_archive(&place) => tell(archive::verify(&place, &endpoint, print, complain)),
        Ok(Command::Verify(file, _)) if file == Path::new("-") || file.is_file() => check_backup(&file),
        Ok(Command::Verify(dir, _)) => ringkv::verify::run(&dir, &print, &complain),
        Ok(Command::Salvage { from, to }) => ringkv::verify::salvage(&from, &to, &print, &complain),
        Ok(Command::Inspect(what)) => ringkv::verify::inspect(&what, &mut std::io::stdout().lock(), &complain),
        Ok(Command::Ring(run)) => ring(run),
        Ok(Command::Local(run)) => local(&run),
        Ok(Command::Certs(run)) => ringkv::shell::make_certs(&run, &print).map_or_else(|why| tell(Err(why)), |()| exit::CLEAN),
        Ok(Command::MergeTest(test)) => ringkv::shell::test_merge(&test, &print).map_or_else(|why| tell(Err(why)), |()| exit::CLEAN),
    }
}

/// What this machine offers.
fn look() -> config::Host {
    config::Host {
        network: ringkv::node::NETWORK,
        cpus: host::allowed_cpus(),
        cpu_quota_millis: host::cpu_quota_millis(),
        memory_bytes: host::memory_total_bytes(),
    }
}

/// A line of what was asked for. Where nobody reads it any more (`| head`) there is nothing left to do.
fn print(line: &str) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        std::process::exit(exit::FAILED);
    }
}

/// A line about what went wrong; to nobody, if nobody reads it.
fn complain(line: &str) {
    let _ = writeln!(std::io::stderr(), "ringkv: {line}");
}

/// A line of a process that goes on, whoever reads; on a terminal in the place of what `show` left there.
fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    let clear = if out.is_terminal() { "\x1b[K" } else { "" };
    let _ = writeln!(out, "{clear}{line}").and_then(|()| out.flush());
}

/// A line that takes the place of the one shown before, where there is a terminal.
fn show(line: &str) {
    let mut out = std::io::stdout().lock();
    // From the first column, not wrapped, the rest cleared.
    let written = if out.is_terminal() { write!(out, "\x1b[?7l{line}\x1b[K\x1b[?7h\r") } else { writeln!(out, "{line}") };
    let _ = written.and_then(|()| out.flush());
}

fn serve(config: &config::Config) -> i32 {
    host::tune_allocator();
    if std::env::var_os(drill::VARIABLE).is_some() {
        drill::allow();
    }
    if cfg!(debug_assertions)
        && let Some(seed) = std::env::var_os(stress::VARIABLE).filter(|seed| !seed.is_empty())
    {
        let Some(seed) = seed.to_str().and_then(|seed| seed.trim().parse().ok()) else {
            complain(&format!("{} must be a whole number", stress::VARIABLE));
            return exit::CONFIG;
        };
        complain(&format!("stress mode with seed {seed}: this node is slow on purpose, and only for tests"));
        Stress::new(seed).begin_for_process();
    }
    ringkv::node::serve(config, &say, &|line| _ = writeln!(std::io::stderr(), "{line}"))
}

fn check_config(file: &Path) -> i32 {
    match ringkv::config_files::read(file, &look()).and_then(|config| ringkv::node::check_files(&config)) {
        Ok(()) => {
            print(&format!("{} is valid", file.display()));
            exit::CLEAN
        }
        Err(why) => {
            complain(&why);
            exit::CONFIG
        }
    }
}

fn local(run: &config::LocalRun) -> i32 {
    ringkv::local::run(run, &look(), Screen { say, show, warn: complain })
}

fn ring(run: config::RingRun) -> i32 {
    let config::RingRun { nodes, cores, mixed, vnodes, rf, racks, json } = run;
    let cores = if mixed.is_empty() { vec![cores] } else { mixed };
    let table = RingTable::new(&Sketch { nodes, cores, vnodes, rf: usize::from(rf), racks });
    if json {
        print(&table.json());
    } else {
        table.lines().iter().for_each(|line| print(line));
    }
    if table.is_met() { exit::CLEAN } else { exit::FAILED }
}

/// What the file of a client's credential holds; the exit code if it cannot be read.
fn credential_of(secret_file: Option<&Path>) -> Result<Vec<u8>, i32> {
    let Some(path) = secret_file else { return Ok(Vec::new()) };
    match host::read(path) {
        Ok(content) => Ok(credential::of_file(&content)),
        Err(error) => {
            complain(&format!("secret-file cannot be read: {}", explain_at(path, error)));
            Err(exit::CONFIG)
        }
    }
}

/// The secret that a node is told: of the file, or of the environment.
fn secret_of(file: Option<&Path>) -> Result<Vec<u8>, i32> {
    match std::env::var_os("RINGKV_SECRET") {
        Some(secret) if file.is_none() => Ok(secret.into_encoded_bytes()),
        _ => credential_of(file),
    }
}

/// Where a backup goes or comes from.
fn whole(target: &config::Whole) -> Result<ClientConfig, i32> {
    let host = if target.host.contains(':') && !target.host.starts_with('[') { format!("[{}]", target.host) } else { target.host.clone() };
    let addresses = vec![format!("{host}:{}", target.port)];
    let credential = secret_of(target.secret_file.as_deref())?;
    let request_timeout = Duration::from_secs(30);
    let config =
        ClientConfig { addresses, credential, request_timeout, client_name: "ringkv-backup".to_owned(), ..ClientConfig::default() };
    Ok(ringkv::shell::with_access(config, &target.access))
}

fn backup(file: &Path, wanted: (Extras, Option<&str>), target: &config::Whole) -> i32 {
    let config = match whole(target) {
        Ok(config) => config,
        Err(code) => return code,
    };
    let mut missed = 0_u64;
    let mut leave_out = |why: String| {
        missed += 1;
        complain(&why);
    };
    let saved = if file == Path::new("-") {
        backup::save_some(&config, wanted, &host::wall_ms, &mut std::io::stdout().lock(), &mut leave_out)
    } else {
        let cannot = |error| format!("the backup cannot be written: {}", explain_at(file, error));
        let mut tries = 1..BACKUP_TRIES;
        loop {
            let saved = Draft::create(file).map_err(cannot).and_then(|mut draft| {
                let saved = backup::save_some(&config, wanted, &host::wall_ms, &mut draft, &mut leave_out)?;
                draft.finish().map_err(cannot).map(|()| saved)
            });
            match saved {
                Err(why) if backup::has_lost_cut(&why) && tries.next().is_some() => complain(&format!("{why}; beginning again")),
                saved => break saved,
            }
        }
    };
    tell(saved.and_then(|saved| {
        if saved.is_scanned {
            complain("this backup is not of one moment: that needs role:backup for the databases and all strict namespaces");
        }
        let said = format!("saved {} keys of {}, {} bytes{}", saved.keys, places(&saved), saved.bytes, beside_keys(&saved));
        if missed == 0 { Ok(said) } else { Err(format!("{said}; the backup is incomplete, and lacks the {missed} things named above")) }
    }))
}

fn restore(
    file: &Path,
    wanted: (Extras, &config::command::Selection),
    recovery: &config::command::Recovery,
    target: &config::Whole,
) -> i32 {
    let config = match whole(target) {
        Ok(config) => config,
        Err(code) => return code,
    };
    if let Err(why) = archive::check_flags(file, wanted.1, recovery) {
        complain(&why);
        return exit::CONFIG;
    }
    if is_archive(file) {
        return tell(archive::restore(file, recovery, wanted.0, &config, complain));
    }
    let mut missed = 0_u64;
    let mut fail = |why: String| {
        missed += 1;
        complain(&why);
    };
    let restored = if file == Path::new("-") {
        backup::restore_some(&config, wanted, &host::wall_ms, &mut std::io::stdin().lock(), &mut fail)
    } else {
        let opened = read_through(file).map_err(|error| format!("the backup cannot be read: {}", explain_at(file, error)));
        opened.and_then(|mut opened| backup::restore_some(&config, wanted, &host::wall_ms, &mut opened, &mut fail))
    };
    tell(restored.and_then(|put| {
        for number in (0..16).filter(|number| put.rules_not_asked >> number & 1 == 1) {
            complain(&format!("database {number} is not spread as in the backup; --settings restores its rules"));
        }
        if put.limits_not_asked > 0 {
            complain(&format!("{} namespaces lack the size limit of the backup; --settings restores it", put.limits_not_asked));
        }
        if put.users_not_asked > 0 {
            complain(&format!("the backup also has {} users; --users restores them", put.users_not_asked));
        }
        let said = format!("restored {} keys of {}; {} had expired{}", put.keys, places(&put), put.expired, beside_keys(&put));
        if missed == 0 { Ok(said) } else { Err(format!("{said}; the restore is incomplete, and lacks the {missed} things named above")) }
    }))
}

fn check_backup(file: &Path) -> i32 {
    let checked = if file == Path::new("-") {
        backup::check(&mut std::io::stdin().lock())
    } else {
        read_through(file).map_err(|error| explain_at(file, error)).and_then(|mut opened| backup::check(&mut opened))
    };
    checked.iter().flatten().for_each(|line| print(line));
    tell(checked.map(|_| "the backup is sound".to_owned()))
}

fn beside_keys(tally: &backup::Tally) -> String {
    let counts = [
        (tally.libraries, "function libraries"),
        (tally.merge_functions, "merge functions"),
        (tally.users, "users"),
        (tally.settings, "settings"),
    ];
    let counts: Vec<String> = counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")).collect();
    if counts.is_empty() { String::new() } else { format!("; also {}", counts.join(", ")) }
}

fn places(tally: &backup::Tally) -> String {
    let databases = if tally.databases == 0 { String::new() } else { format!(" and {} databases", tally.databases) };
    format!("{} namespaces{databases}", tally.namespaces)
}

/// One configuration for several nodes of another cluster. They have the same login.
fn any_of(nodes: &[config::Whole]) -> Result<ClientConfig, i32> {
    let each = nodes.iter().map(whole).collect::<Result<Vec<_>, _>>()?;
    let addresses = each.iter().flat_map(|node| node.addresses.clone()).collect();
    Ok(ClientConfig { addresses, ..each.into_iter().next().unwrap_or_default() })
}

fn mirror(run: config::command::MirrorRun) -> Result<i32, i32> {
    let (own, source) = (whole(&run.target)?, any_of(&run.sources)?);
    Ok(ringkv_tools::mirror::run(run.task, &own, &source, Screen { say, show, warn: complain }, std::io::stdout().is_terminal()))
}

fn region(run: config::command::RegionRun) -> Result<i32, i32> {
    let (own, others) = (whole(&run.target)?, run.others.iter().map(|nodes| any_of(nodes)).collect::<Result<Vec<_>, _>>()?);
    Ok(ringkv_tools::region::run(run.task, &own, &others, Screen { say, show, warn: complain }, std::io::stdout().is_terminal()))
}

fn import(run: &config::ImportRun) -> i32 {
    let passwords = credential_of(run.source_secret_file.as_deref())
        .and_then(|source| Ok(Passwords { source, node: credential_of(run.secret_file.as_deref())? }));
    match passwords {
        Ok(passwords) => ringkv::import::run(run, passwords, Screen { say, show, warn: complain }, std::io::stdout().is_terminal()),
        Err(code) => code,
    }
}

/// Says how it went on standard error, since standard output may be the backup.
fn tell(outcome: Result<String, String>) -> i32 {
    let code = if outcome.is_ok() { exit::CLEAN } else { exit::FAILED };
    complain(&outcome.unwrap_or_else(|why| why));
    code
}

fn shell(client: &config::Client) -> i32 {
    let credential = match secret_of(client.target.secret_file.as_deref()) {
        Ok(credential) => credential,
        Err(code) => return code,
    };
    let is_terminal = std::io::stdout().is_terminal();
    let mut out = std::io::stdout().lock();
    match ringkv::shell::run(client, credential, &mut ringkv::shell::Screen { out: &mut out, is_terminal, warn: &complain }) {
        Ok(code) => code,
        Err(why) => {
            complain(&why);
            exit::FAILED
        }
    }
}
