//! The operations that travel as words of `catalog` or `cluster`. Each is a row with its right.
//!
//! The gate and the code that carries an operation out find it here, so words without a row do nothing.

use ringkv_acl::rights::{self, Right};
use ringkv_cluster::topology::words::{CareWord, Words};
use ringkv_regions::ties::{Change, SinkKind};
use ringkv_regions::words::Ask;
use ringkv_runtime::namespaces::NamespaceTable;
use ringkv_runtime::node::PARTIAL_SNAPSHOT;
use std::ops::RangeInclusive;

/// What a user needs for an operation: the rule of a command of Redis, and a right.
#[derive(Clone, Copy)]
pub(super) struct Need {
    pub command: &'static str,
    pub right: &'static Right,
}

const fn need(command: &'static str, right: &'static Right) -> Option<Need> {
    Some(Need { command, right })
}

/// Every user sees the names and settings of namespaces, and the routes.
pub(super) const ANY_USER: Option<Need> = None;
pub(super) const MONITORS: Option<Need> = need("info", &rights::PLAIN);
pub(super) const SNAPSHOTS: Option<Need> = need("save", &rights::CLUSTER);
pub(super) const OPERATES: Option<Need> = need("config|set", &rights::CLUSTER);
const REMOVES: Option<Need> = need("config|set", &rights::CLUSTER_WRITES);
const COPIES_NAMESPACE: Option<Need> = need("save", &rights::NAMESPACE_BACKUP);
pub(super) const LISTS_NAMESPACE: Option<Need> = need("scan", &rights::ALL_READS);
const DELETES_ALL_KEYS: Option<Need> = need("del", &rights::ALL_WRITES);
const FILLS_NAMESPACE: Option<Need> = need("config|set", &rights::ALL_WRITES);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Catalog {
    Routing,
    Policies,
    TtlCoversAll,
    Port,
    ChoosePort,
    Functions,
    Function,
    Create,
    Database,
    Remove,
    Empty,
    MaxSize,
    MaxSizes,
    Snapshots,
    Compare,
    Cells,
    Drill,
}

pub(super) struct CatalogRow {
    word: &'static str,
    /// How many words it has, with the first.
    words: RangeInclusive<usize>,
    pub operation: Catalog,
    need: Option<Need>,
}

const fn row(word: &'static str, words: RangeInclusive<usize>, operation: Catalog, need: Option<Need>) -> CatalogRow {
    CatalogRow { word, words, operation, need }
}

static CATALOG: &[CatalogRow] = &[
    row("routes", 1..=2, Catalog::Routing, ANY_USER),
    row("commands", 1..=1, Catalog::Routing, ANY_USER),
    row("policies", 1..=1, Catalog::Policies, ANY_USER),
    row(ringkv_wire::call::TTL_COVERS_ALL, 1..=1, Catalog::TtlCoversAll, ANY_USER),
    row("port", 1..=1, Catalog::Port, ANY_USER),
    row("port", 2..=2, Catalog::ChoosePort, OPERATES),
    row("functions", 1..=1, Catalog::Functions, need("function|list", &rights::DATABASES)),
    row("function", 2..=3, Catalog::Function, OPERATES),
    row("create", 2..=usize::MAX, Catalog::Create, OPERATES),
    row("database", 3..=3, Catalog::Database, OPERATES),
    row("remove", 2..=2, Catalog::Remove, REMOVES),
    // It needs `LISTS_NAMESPACE` too, as deleting the keys one by one does.
    row("empty", 2..=2, Catalog::Empty, DELETES_ALL_KEYS),
    row("max-size", 3..=3, Catalog::MaxSize, OPERATES),
    row("max-sizes", 1..=1, Catalog::MaxSizes, ANY_USER),
    row("snapshots", 1..=4, Catalog::Snapshots, SNAPSHOTS),
    row("compare", 1..=usize::MAX, Catalog::Compare, need("config|set", &rights::CLUSTER_NAMES)),
    // `need_of_cells` has the rows of its requests.
    row("cells", 3..=usize::MAX, Catalog::Cells, REMOVES),
    row("cut", 1..=1, Catalog::Drill, OPERATES),
    row("heal", 1..=1, Catalog::Drill, OPERATES),
];

impl CatalogRow {
    pub(super) fn of(words: &[&[u8]]) -> Option<&'static CatalogRow> {
        CATALOG.iter().find(|row| row.words.contains(&words.len()) && words[0] == row.word.as_bytes())
    }

    pub(super) fn need(&self, words: &[&[u8]]) -> Option<Need> {
        // Only an operator may remove or rename a finished snapshot.
        let is_finished = |name: &&[u8]| !name.starts_with(PARTIAL_SNAPSHOT.as_bytes());
        if self.operation == Catalog::Snapshots && words.get(2).is_some_and(is_finished) { OPERATES } else { self.need }
    }
}

/// What a request about cells needs, and the name of its namespace. An unknown id has an empty name: another core may know it already.
pub(super) fn need_of_cells<'a>(table: &'a NamespaceTable, ask: &'a Ask) -> (Option<Need>, &'a str) {
    let name_of = |id| table.get(id).map_or("", |row| &row.name);
    match ask {
        Ask::Describe { name } => (COPIES_NAMESPACE, name),
        Ask::Take { take } => (COPIES_NAMESPACE, name_of(take.namespace)),
        Ask::List { namespace, .. } => (COPIES_NAMESPACE, name_of(*namespace)),
        Ask::Deliver { delivery } => (FILLS_NAMESPACE, &delivery.name),
        Ask::Change { name, change } => {
            let kind_of = |id: u64| table.by_name(name).and_then(|row| row.ties.as_ref()?.sink(id)).map(|sink| sink.kind);
            let need = match change {
                Change::Enrol { .. } => COPIES_NAMESPACE,
                Change::Drop { id } if matches!(kind_of(*id), Some(SinkKind::Archive | SinkKind::Consumer)) => COPIES_NAMESPACE,
                Change::Drop { .. } | Change::DropSilent | Change::Link { .. } | Change::Join { .. } | Change::Load { .. } => {
                    FILLS_NAMESPACE
                }
            };
            (need, name)
        }
    }
}

pub(super) fn need_of_cluster(words: &Words) -> Option<Need> {
    match words {
        Words::Status | Words::Databases | Words::Partitions | Words::CanStop(_) | Words::Care { word: CareWord::Damage, .. } => MONITORS,
        Words::Care { word: CareWord::Scrub | CareWord::AcceptLoss, .. } => OPERATES,
        Words::Topology | Words::Plan(_) | Words::Change(_) | Words::Lost { .. } | Words::Repair | Words::Rates => OPERATES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_command::table::find;
    use ringkv_wire::resp::OwnedArgs;

    /// tests/faults/rights sends these lines. The rows of the Redis commands have theirs in redis.txt.
    #[test]
    fn the_test_of_rights_has_a_sample_of_each_operation() {
        let lines = include_str!("../../../tests/vectors/operations.txt").lines();
        let samples: Vec<&str> = lines.filter_map(|line| Some(line.split_once(" |")?.0)).collect();
        let tables: [(&str, Vec<&str>); 5] = [
            ("native", ringkv_wire::command::COMMANDS.iter().map(|row| row.name).collect()),
            ("catalog", CATALOG.iter().map(|row| row.word).collect()),
            ("feed", rights::FEED_WORDS.into()),
            ("conflict", ringkv_conflict::commands::names().filter(|name| find(name.as_bytes()).is_none()).collect()),
            ("sentinel", ringkv_redis::SENTINEL_WORDS.iter().map(|(word, _)| *word).collect()),
        ];
        for name in tables.iter().flat_map(|(table, rows)| rows.iter().map(move |row| format!("{table} {row}"))) {
            assert!(samples.contains(&name.as_str()), "tests/vectors/operations.txt has no line for {name}");
        }
    }

    #[test]
    fn each_command_of_a_conflict_policy_has_a_rule() {
        for name in ringkv_conflict::commands::names() {
            let words: OwnedArgs = [name.as_bytes(), b"key"].into_iter().collect();
            assert!(ringkv_redis::client::rights::row_for_rules(words.args()).is_some(), "the gate would let {name} pass");
        }
    }
}
