//! What the simulated operator orders besides joins, leaves and replacements (rule T8), and the check that a plan comes true.

use crate::checks::final_look::Quiet;
use crate::cluster::Run;
use crate::faults::fates::any_of;
use ringkv_client::{Answer, ClientError};
use ringkv_cluster::topology::Topology;
use ringkv_wire::command::{Command, Compression, LevelsAsked, NamespaceChange};

/// What is ordered, as it is counted.
pub(crate) const RACK: &str = "rack decided";
pub(crate) const REBALANCE: &str = "rebalance decided";
pub(crate) const REPAIR: &str = "repair ordered";
pub(crate) const NAMESPACE: &str = "change of a namespace decided";
pub(crate) const PLAN_KEPT: &str = "plan came true";

pub(crate) const COPIES: &str = "replicas of a namespace decided";
pub(crate) const RATE: &str = "rate decided";
const SCRUB: &str = "scrub ordered";
/// The namespaces that the operator creates, alters, empties and removes. No client uses them.
const SPARE_NAMES: [&str; 3] = ["one", "two", "three"];
const FUNCTION: &str = "return VALUES[1]";

/// Sends an order. It has the words of `ringkv cluster`, or begins with `ns` or `merge`.
pub(crate) async fn send(quiet: &mut Quiet, words: &str) -> Result<Result<Answer, ClientError>, String> {
    let catalog = match Vec::from_iter(words.split(' '))[..] {
        ["ns", "create", name, policy, replicas] => vec!["create", name, policy, "", "0", "sync", "none", "", replicas],
        ["ns", "remove-singles"] => {
            let Ok(Answer::Namespaces(rows)) = quiet.ask(0, Command::NamespaceTerms).await? else { return Err("no list".to_owned()) };
            let name = rows.iter().find(|row| row.replicas == 1).map_or("none", |row| &row.name);
            return quiet.ask(0, Command::Catalog { words: vec![b"remove", name.as_bytes()].into() }).await;
        }
        ["ns", "remove", name] => vec!["remove", name],
        ["ns", "empty", name] => vec!["empty", name],
        ["ns", "alter", name, compression] => {
            let compression = Some(if compression == "lz4" { Compression::Lz4 } else { Compression::None });
            let change = NamespaceChange { name, default_ttl_ms: None, durability: None, compression, levels: LevelsAsked::default() };
            return quiet.ask(0, Command::NamespaceChange(change)).await;
        }
        ["merge", "store", name] => vec!["function", name, FUNCTION],
        ["merge", "delete", name] => vec!["function", name],
        _ => return quiet.ask(0, Command::Cluster { words }).await,
    };
    quiet.ask(0, Command::Catalog { words: Vec::from_iter(catalog.into_iter().map(str::as_bytes)).into() }).await
}

/// What `cluster plan` has said of a change.
pub(super) struct Promise {
    pub epoch: u64,
    /// Each node with the replicas that it will have.
    replicas: Vec<(u64, usize)>,
}

impl Promise {
    pub(super) fn read(plan: &str) -> Option<Promise> {
        let row = |line: &str| {
            let numbers: Vec<u64> = line.split_whitespace().map(|word| word.parse().ok()).collect::<Option<_>>()?;
            Some((*numbers.first()?, *numbers.get(2)? as usize))
        };
        let epoch = plan.split_once("at epoch ")?.1.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()?;
        Some(Promise { epoch, replicas: plan.lines().filter_map(row).collect() })
    }

    /// Compares it with the topology after all has moved.
    pub(super) fn check(&self, topology: &Topology) -> Result<(), String> {
        let rf = self.replicas.iter().map(|(_, count)| count).sum::<usize>().div_ceil(topology.vnodes() as usize);
        let has = |node| (0..topology.vnodes()).filter(|vnode| topology.owns(node, *vnode, rf)).count();
        match self.replicas.iter().find(|(node, planned)| has(*node) != *planned) {
            Some((node, planned)) => Err(format!("the plan gave node {node} {planned} replicas, and it has {}", has(*node))),
            None => Ok(()),
        }
    }
}

impl Run {
    /// Orders a change that adds and removes no node.
    pub(super) fn order_other(&mut self, known: &Topology) {
        let (node, name) = (self.prng.pick(known.nodes()).expect("a cluster has members").spec.id, any_of(&mut self.prng, &SPARE_NAMES));
        let (words, kind) = match self.prng.below(15) {
            10 => (format!("rate {} {}", any_of(&mut self.prng, &["moves", "repair", "scrub"]), any_of(&mut self.prng, &[4, 64])), RATE),
            11 => (any_of(&mut self.prng, &["scrub", "accept-loss"]).to_owned(), SCRUB),
            12.. => match self.resizable.filter(|_| !self.prng.one_in(4)) {
                Some((used, _)) => (format!("replicas {} {used}", if self.replicas == 3 { 5 } else { 3 }), COPIES),
                None => (format!("replicas {} {name}", any_of(&mut self.prng, &[1, 3, 5])), COPIES),
            },
            0 | 1 => (format!("rack {node} {}", any_of(&mut self.prng, &["-", "rack0", "rack1", "rack2"])), RACK),
            2 => ("rebalance".to_owned(), REBALANCE),
            3 => ("repair".to_owned(), REPAIR),
            4 | 5 => (format!("ns create {name} {}", self.draw_namespace()), NAMESPACE),
            6 => (format!("ns empty {name}"), NAMESPACE),
            7 => (format!("ns remove {name}"), NAMESPACE),
            8 => {
                (format!("ns alter {} {}", any_of(&mut self.prng, &[name, "default"]), any_of(&mut self.prng, &["lz4", "none"])), NAMESPACE)
            }
            _ => (format!("merge {} {name}", any_of(&mut self.prng, &["store", "delete"])), NAMESPACE),
        };
        self.order(words, kind);
    }

    /// A policy, and a number of replicas.
    fn draw_namespace(&mut self) -> &'static str {
        match self.prng.below(8) {
            0 => "newest 1",
            1..4 => "newest 5",
            4 => "siblings 3",
            5 if self.databases.is_some() && self.shared.calendar.is_on() => "strict 3",
            _ => "newest 3",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Where the simulator runs each command that changes something. `None`: it only reads.
    const COMMANDS: [(&str, Option<&str>); 34] = [
        ("cluster status", None),
        ("cluster databases", None),
        ("cluster partitions", None),
        ("cluster can-stop", None),
        ("cluster plan", Some("\"plan {words}\"")),
        ("cluster join", Some("join_words(")),
        ("cluster leave", Some("\"leave {}\"")),
        ("cluster replace", Some("\"replace {}\"")),
        ("cluster weight", Some("\"weight {} ")),
        ("cluster rack", Some("\"rack {node} ")),
        ("cluster replicas", Some("\"replicas 5\"")),
        ("cluster rebalance", Some("\"rebalance\"")),
        ("cluster cancel", Some("\"cancel\"")),
        ("cluster repair", Some("\"repair\"")),
        ("cluster lost", Some("\"lost {")),
        ("cluster rate", Some("\"rate {} ")),
        ("cluster scrub", Some("\"scrub\"")),
        ("cluster damage", None),
        ("cluster accept-loss", Some("\"accept-loss\"")),
        ("ns empty", Some("\"ns empty {name}")),
        ("ns list", None),
        ("ns create", Some("\"ns create {name}")),
        ("ns alter", Some("\"ns alter {}")),
        ("ns remove", Some("\"ns remove {name}")),
        ("merge test", None),
        ("merge list", None),
        ("merge store", Some("[\"store\", ")),
        ("merge delete", Some(", \"delete\"]")),
        ("database show", None),
        ("database compare", None),
        ("database spread", Some("\"database spread ")),
        ("database together", Some("\"database together ")),
        ("database gather", Some("\"database gather ")),
        ("database mend", Some("MEND-KEY")),
    ];

    /// The commands that `ringkv GROUP --help` lists.
    fn listed(group: &str) -> Vec<String> {
        let read = &|_: &std::path::Path| unreachable!("help reads no file");
        let help = ringkv_config::load(["ringkv", group, "--help"].map(Into::into), read, || unreachable!()).map(drop).unwrap_err().text;
        let (list, indent) = match help.split_once("Commands:\n") {
            Some((_, commands)) => (commands, 2),
            None => (help.split_once("\n\n").unwrap().1, 0),
        };
        let verbs = list.lines().take_while(|line| !line.is_empty()).filter_map(|line| line[indent..].split(' ').next());
        verbs.filter(|verb| !["", "help"].contains(verb)).map(|verb| format!("{group} {verb}")).collect()
    }

    #[test]
    fn the_operator_runs_every_command_that_changes_a_cluster_or_a_namespace() {
        let ours = include_str!("orders.rs").split("#[cfg(test)]").next().unwrap();
        let others =
            [include_str!("operator.rs"), include_str!("losses.rs"), include_str!("../stress.rs"), include_str!("../stress/commands.txt")];
        let listed = ["cluster", "ns", "merge", "database"].map(listed).concat();
        assert_eq!(listed.len(), COMMANDS.len(), "{listed:?}");
        for command in listed {
            let (_, order) = COMMANDS.iter().find(|(name, _)| *name == command).unwrap_or_else(|| panic!("teach the operator `{command}`"));
            assert!(order.is_none_or(|order| ours.contains(order) || others.iter().any(|source| source.contains(order))), "{command}");
        }
    }

    #[test]
    fn a_plan_is_read_from_its_table() {
        let plan = "node  replicas  then  coming  going\n1  16  12  0  4\n4  0  12  12  0\nmoves 12 of 48 (25 %), at epoch 7; so\n";
        let promise = Promise::read(plan).unwrap();
        assert_eq!((promise.epoch, promise.replicas), (7, vec![(1, 12), (4, 12)]));
    }
}
