//! The command table against `COMMAND DOCS` of Redis and Valkey, as `tests/compat/record_commands.py` has recorded it.

use crate::table::docs::tokens;
use crate::table::words::named;
use std::collections::BTreeSet;

const RECORDED: &str = include_str!("../../../tests/vectors/commands.txt");
const MANUAL: &str = include_str!("../../../docs/reference/redis.md");

/// What the servers have and the table lacks, such as `VADD`, `CLUSTER FLUSHSLOT` or `BGSAVE CANCEL`.
fn missing() -> BTreeSet<String> {
    let mut missing = BTreeSet::new();
    for line in RECORDED.lines().filter(|line| !line.starts_with('#')) {
        let (name, options) = line.split_once(' ').unwrap_or((line, ""));
        let shown = name.to_ascii_uppercase().replace('|', " ");
        if let Some(known) = named(name.as_bytes()).map(tokens) {
            let is_unknown = |option: &&str| !known.iter().any(|token| token.eq_ignore_ascii_case(option));
            missing.extend(options.split_whitespace().filter(is_unknown).map(|option| format!("{shown} {option}")));
        } else if name.split_once('|').is_none_or(|(command, _)| named(command.as_bytes()).is_some()) {
            missing.insert(shown);
        }
    }
    missing
}

/// The names in the second column of the manual's table. A command in the first column stands before each of them.
fn listed() -> BTreeSet<String> {
    let quoted = |cell: &'static str| cell.split('`').skip(1).step_by(2);
    let section = MANUAL.split("\n## ").find(|section| section.starts_with("What is missing")).expect("the section");
    let mut listed = BTreeSet::new();
    for (subject, names) in section.lines().filter_map(|line| line.split_once(" | ")) {
        listed.extend(quoted(names).map(|name| quoted(subject).chain([name]).collect::<Vec<_>>().join(" ")));
    }
    listed
}

#[test]
fn the_manual_lists_exactly_what_is_missing() {
    let (missing, listed) = (missing(), listed());
    let (unlisted, wrong) = (&missing - &listed, &listed - &missing);
    assert!(unlisted.is_empty() && wrong.is_empty(), "docs/reference/redis.md must list {unlisted:?}, and must not list {wrong:?}");
}
