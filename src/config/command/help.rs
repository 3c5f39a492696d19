//! `ringkv --help`, completions and manual pages. clap has only one list of commands, so this file writes the groups.

use super::Line;
use crate::{Refusal, exit};
use clap::{Command, CommandFactory};

const COLUMNS_MAX: usize = 100;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Keys", &["put", "get", "del", "expire", "ttl", "persist", "scan", "siblings", "call"]),
    ("Administration", &["info", "cluster", "database", "ns", "merge"]),
    ("Backup and migration", &["backup", "archive", "restore", "snapshot", "import", "export"]),
    ("Change feed and regions", &["feed", "mirror", "region"]),
    ("Setup", &["config", "certs", "probe", "completion", "man"]),
    ("Data files", &["verify", "inspect"]),
    ("Experiments", &["local", "ring"]),
];

/// The parser of the command line. It hides clap's own list, so completions and manual pages must not use it.
pub(crate) fn grouped() -> Command {
    let line = Line::command();
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template += &format!("\n{heading}:\n");
        for name in names {
            let about = line.find_subcommand(name).and_then(Command::get_about).expect("each name is a command with a summary");
            template += &format!("  {name:<12}{about}\n");
        }
    }
    line.help_template(template + "\n{all-args}{after-help}")
        .override_usage("ringkv [OPTIONS]\n       ringkv <COMMAND>\n       ringkv help <COMMAND>")
        .max_term_width(COLUMNS_MAX)
        .mut_subcommands(|command| command.hide(true))
}

/// What a command that only prints gives; no node is asked.
fn printed(text: &[u8]) -> Refusal {
    Refusal { text: String::from_utf8_lossy(text).trim_end().to_owned(), code: exit::CLEAN }
}

pub(super) fn completion(shell: clap_complete::Shell) -> Refusal {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Line::command(), "ringkv", &mut script);
    printed(&script)
}

pub(super) fn manual(command: Option<&str>) -> Refusal {
    let mut whole = Line::command();
    whole.build();
    let page = match command {
        None => whole,
        Some(name) => match whole.find_subcommand(name) {
            Some(found) => found.clone(),
            None => return Refusal::config(format!("there is no command `{name}`; ringkv help lists all")),
        },
    };
    let mut text = Vec::new();
    match clap_mangen::Man::new(page).render(&mut text) {
        Ok(()) => printed(&text),
        Err(error) => Refusal::config(format!("the manual cannot be written: {error}")),
    }
}
