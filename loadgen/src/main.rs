//! `loadgen`: the command line around the library. `--help` says it all.

use clap::Parser;
use loadgen::options::{Options, Outputs, Tool};
use loadgen::poll::{catch_interrupts, raise_open_files};
use loadgen::progress::tell;
use loadgen::report::Report;
use loadgen::run::{Failure, exit_code, run};
use loadgen::{compare, html, merge, saved};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    let (code, text) = match carry_out(&Options::parse()) {
        Ok(code) => return ExitCode::from(code),
        Err(Failure::Usage(text)) => (2, text),
        Err(Failure::Interrupted) => (3, "interrupted before the start".to_owned()),
        Err(Failure::Unreachable(text)) => (4, text),
    };
    tell(&format!("loadgen: {text}"));
    ExitCode::from(code)
}

fn carry_out(options: &Options) -> Result<u8, Failure> {
    let (report, outputs) = match &options.tool {
        Some(Tool::Compare { old, new }) => {
            let [old, new] = [old, new].map(|path| saved::read_json(path).map_err(Failure::Usage));
            print(&compare::table(&old?, &new?));
            return Ok(0);
        }
        Some(Tool::Merge(asked)) => (merge::merge_files(asked).map_err(Failure::Usage)?, &asked.outputs),
        None => {
            check_folders(&options.outputs)?;
            raise_open_files();
            catch_interrupts();
            (run(options.clone(), &mut |report| print(&report.table()))?, &options.outputs)
        }
    };
    print(&report.table());
    for (flag, path, content) in files(outputs) {
        std::fs::write(path, content(&report)).map_err(|error| Failure::Usage(format!("{flag} {}: {error}", path.display())))?;
    }
    if let Some(died) = &report.died {
        tell(&format!("loadgen: {died}"));
    }
    Ok(exit_code(&report))
}

/// A closed pipe must not cost the files and the exit code.
fn print(text: &str) {
    _ = std::io::stdout().write_all(text.as_bytes());
}

type Content = fn(&Report) -> String;

fn files(outputs: &Outputs) -> impl Iterator<Item = (&'static str, &PathBuf, Content)> {
    let all: [(_, _, Content); 3] = [
        ("--json", &outputs.json, Report::json),
        ("--html", &outputs.html, html::page),
        ("--hdr-log", &outputs.hdr_log, |report| report.log.text(report.started_unix_ms)),
    ];
    all.into_iter().filter_map(|(flag, path, content)| Some((flag, path.as_ref()?, content)))
}

/// A mistyped folder shows before a long run.
fn check_folders(outputs: &Outputs) -> Result<(), Failure> {
    for (flag, path, _) in files(outputs) {
        if path.parent().is_some_and(|folder| !folder.as_os_str().is_empty() && !folder.is_dir()) {
            return Err(Failure::Usage(format!("{flag} {}: there is no such folder", path.display())));
        }
    }
    Ok(())
}
