//! The head of the page: whether the cluster serves every key, its rate and latency, its racks, and its busiest node.

use super::{count, percent, sentence, slowest, time};
use ringkv_base::metrics::{Buckets, Meaning, Report, gauge};
use ringkv_base::time::Mono;
use ringkv_cluster::gossip::member::State;
use ringkv_control::overview::{Grade, Summary, Tile, Trouble};
use ringkv_io::host;
use ringkv_peers::view::DatabasesView;
use ringkv_peers::watcher::listed;
use ringkv_runtime::health::{self, Members};
use ringkv_runtime::plan::Plan;
use ringkv_runtime::vitals::{Load, Vitals};
use std::collections::BTreeMap;

static RACK_NODES: Meaning = gauge("rack_nodes", "Nodes of the cluster in each rack; - stands for no rack.");
static RACK_NODES_UP: Meaning = gauge("rack_nodes_up", "Nodes in each rack that this node hears.");

/// The tile of the racks names only so many.
const RACKS_NAMED: usize = 4;

/// A node of the topology, or one that only gossip knows.
#[derive(Default)]
pub(super) struct NodeRow {
    pub node: u64,
    pub is_me: bool,
    pub is_in_topology: bool,
    pub address: String,
    pub rack: String,
    pub state: String,
    pub is_up: bool,
    /// Empty if it is down, or has not reported.
    pub vitals: Vitals,
}

/// All nodes, by rack and id. A node in the minority cannot tell whether the others are dead.
pub(super) fn nodes(plan: &Plan, now: Mono, is_minority: bool) -> Vec<NodeRow> {
    let (Some(cluster), Some(members)) = (&plan.cluster, plan.registry.health.members()) else { return Vec::new() };
    let mut rows = BTreeMap::<u64, NodeRow>::new();
    for (spec, &is_up) in members.topology.nodes().iter().map(|node| &node.spec).zip(&members.heard) {
        let (address, rack) = (spec.native.clone(), spec.rack.clone());
        rows.insert(spec.id, NodeRow { is_in_topology: true, address, rack, is_up, ..NodeRow::default() });
    }
    let gossip = cluster.registry.as_ref().map(|registry| registry.get());
    for member in gossip.iter().flat_map(|gossip| gossip.list()).filter(|member| member.state.is_live()) {
        let row = rows.entry(member.node).or_insert_with(|| NodeRow { is_up: true, ..NodeRow::default() });
        row.address = member.profile.native.to_string();
    }
    let mut vitals = plan.registry.health.vitals_of_others();
    vitals.insert(cluster.node, health::vitals(plan, now, host::wall_ms()));
    for (&node, row) in &mut rows {
        (row.node, row.is_me) = (node, node == cluster.node);
        row.vitals = vitals.remove(&node).filter(|_| row.is_up).unwrap_or_default();
        row.state = match gossip.as_ref().and_then(|gossip| gossip.get(node)).map(|member| member.state) {
            _ if !row.is_in_topology => "no member".to_owned(),
            _ if row.vitals.ailment.is_some() => "unhealthy".to_owned(),
            _ if row.is_up => State::Alive.to_string(),
            Some(State::Left) => "stopped".to_owned(),
            Some(state) if state != State::Alive && !is_minority => state.to_string(),
            _ => "not heard".to_owned(),
        };
    }
    let mut rows: Vec<NodeRow> = rows.into_values().collect();
    rows.sort_by(|one, other| one.rack.cmp(&other.rack));
    rows
}

/// The nodes of each rack. `nodes` are sorted by rack.
fn racks(nodes: &[NodeRow]) -> impl Iterator<Item = &[NodeRow]> {
    nodes.chunk_by(|one, other| one.rack == other.rack).filter(|rack| !rack[0].rack.is_empty())
}

fn up(nodes: &[NodeRow]) -> usize {
    nodes.iter().filter(|node| node.is_up && node.is_in_topology).count()
}

/// What is wrong with other nodes. A rack that is down is one trouble.
pub(super) fn troubles(nodes: &[NodeRow]) -> Vec<Trouble> {
    let (mut all, down) = (Vec::new(), Vec::from_iter(racks(nodes).filter(|rack| rack.len() > 1 && up(rack) == 0)));
    for rack in &down {
        all.push(Trouble {
            what: format!("Rack {} does not answer (nodes {}).", rack[0].rack, listed(rack.iter().map(|row| row.node))),
            remedy: "Check its power and its network, and start its nodes again. Stop no other node meanwhile.".to_owned(),
        });
    }
    for NodeRow { node, address, state, is_up, vitals, rack, .. } in nodes.iter().filter(|row| !row.is_me) {
        if let Some(why) = &vitals.ailment {
            let remedy = "Its own page has the remedy.".to_owned();
            all.push(Trouble { what: format!("Node {node} at {address} reports: {why}."), remedy });
        } else if !is_up && down.iter().all(|other| other[0].rack != *rack) {
            all.push(Trouble {
                what: format!("Node {node} at {address} does not answer ({state})."),
                remedy: format!("Start it again. If it never comes back, a new node takes its place: ringkv cluster replace {node} NEW."),
            });
        }
    }
    all
}

pub(super) fn summary(nodes: &[NodeRow], view: &DatabasesView, is_founded: bool, is_minority: bool) -> Summary {
    let (all, unhealthy) =
        (nodes.iter().filter(|it| it.is_in_topology).count(), nodes.iter().filter(|it| it.vitals.ailment.is_some()).count());
    let (verdict, grade) = if !is_founded {
        ("The cluster waits for its founders".to_owned(), Grade::Bad)
    } else if is_minority {
        (format!("This node hears no majority, and serves about {} of the keys", percent(1.0 - view.down_share())), Grade::Bad)
    } else if !view.serves_all() {
        (format!("About {} of the keys are not served", percent(view.down_share().max(0.01))), Grade::Bad)
    } else if may_lack_healthy_quorum(nodes) {
        ("Every key has a quorum, but unhealthy nodes may refuse writes".to_owned(), Grade::Bad)
    } else if up(nodes) < all || unhealthy > 0 || !view.in_use().all(|it| it.is_moving || it.is_well()) {
        ("Every key is served, with less redundancy".to_owned(), Grade::Degraded)
    } else {
        ("Every key is served".to_owned(), Grade::Good)
    };
    let mut detail = format!("{} of {all} nodes answer.", up(nodes));
    if view.in_use().count() > 1 {
        detail += &format!(" {}", sentence(&view.summary()));
    }
    let loads: Vec<(u64, &Load)> = nodes.iter().filter_map(|row| Some((row.node, row.vitals.load.as_ref()?))).collect();
    if loads.len() < up(nodes) {
        detail += &format!(" The figures cover {} of the nodes: the others have just started.", loads.len());
    }
    Summary { verdict, grade, detail, tiles: vec![rate(&loads), latency(&loads), rack_tile(nodes), busiest(&loads)] }
}

/// Whether a node is unhealthy while a node outside its rack is unhealthy or down, too.
fn may_lack_healthy_quorum(nodes: &[NodeRow]) -> bool {
    let failing = || nodes.iter().filter(|row| !row.is_up || row.vitals.ailment.is_some());
    let has_racks = racks(nodes).count() >= 3;
    let is_apart = |one: &NodeRow, other: &NodeRow| one.node != other.node && !(has_racks && one.rack == other.rack);
    failing().filter(|row| row.is_up).any(|one| failing().any(|other| is_apart(one, other)))
}

fn tile(name: &'static str, shown: Option<(String, String)>) -> Tile {
    let (value, note) = shown.unwrap_or_else(|| ("–".to_owned(), String::new()));
    Tile { name, value, note }
}

fn rate(loads: &[(u64, &Load)]) -> Tile {
    let sum = |of: fn(&Load) -> f64| loads.iter().map(|(_, load)| of(load)).reduce(|sum, rate| sum + rate).map(count);
    let errors = sum(|load| load.errors_per_s).map(|errors| format!("a second, with {errors} errors"));
    tile("Cluster requests", sum(|load| load.requests_per_s).zip(errors))
}

/// The p99 of the merged histograms.
fn latency(loads: &[(u64, &Load)]) -> Tile {
    let (mut merged, mut longest_s) = (Buckets::default(), 0.0);
    for (_, load) in loads {
        merged.add(&load.latencies);
        longest_s = load.longest_s.max(longest_s);
    }
    tile("Cluster p99", slowest(&merged, longest_s).map(|p99| (time(p99), format!("at most; longest {}", time(longest_s)))))
}

fn rack_tile(nodes: &[NodeRow]) -> Tile {
    let mut racks: Vec<&[NodeRow]> = racks(nodes).collect();
    if racks.is_empty() {
        return tile("Racks", Some(("none".to_owned(), "no node has a rack".to_owned())));
    }
    let value = format!("{} of {} up", racks.iter().filter(|rack| up(rack) > 0).count(), racks.len());
    racks.sort_by_key(|rack| up(rack) == rack.len());
    let named = racks.iter().take(RACKS_NAMED).map(|rack| format!("{}\u{a0}{}/{}", rack[0].rack, up(rack), rack.len()));
    let more = (racks.len() > RACKS_NAMED).then(|| format!("{} more", racks.len() - RACKS_NAMED));
    tile("Racks", Some((value, format!("nodes: {}", Vec::from_iter(named.chain(more)).join(", ")))))
}

fn busiest(loads: &[(u64, &Load)]) -> Tile {
    let shown = loads.iter().max_by(|one, other| one.1.busy.total_cmp(&other.1.busy)).map(|(node, load)| {
        let (mean, core) = (percent(load.busy), percent(load.busiest_core));
        (format!("node {node}"), if mean == core { format!("{mean} busy") } else { format!("{mean} busy, one core {core}") })
    });
    tile("Busiest node", shown)
}

pub(super) fn report(members: &Members, report: &mut Report) {
    let mut racks = BTreeMap::<&str, (u64, u64)>::new();
    for (node, is_heard) in members.topology.nodes().iter().zip(&members.heard) {
        let (all, up) = racks.entry(if node.spec.rack.is_empty() { "-" } else { &node.spec.rack }).or_default();
        *all += 1;
        *up += u64::from(*is_heard);
    }
    for (rack, (all, up)) in racks {
        report.count(&RACK_NODES, &[("rack", rack)], all);
        report.count(&RACK_NODES_UP, &[("rack", rack)], up);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Six nodes in three racks. Only node 6 has slow requests, and it has few.
    fn six() -> Vec<NodeRow> {
        let row = |(node, rack): (u64, &str)| {
            let counts = if node == 6 { vec![(0.001, 0), (0.1, 10)] } else { vec![(0.001, 1000), (0.1, 0)] };
            let load = Load {
                requests_per_s: 100.0,
                busy: node as f64 / 10.0,
                latencies: Buckets { counts, sum: 0.0 },
                longest_s: 0.05,
                ..Load::default()
            };
            let vitals = Vitals { ailment: None, load: Some(load), upkeep: None };
            NodeRow { node, rack: rack.to_owned(), is_in_topology: true, is_up: true, vitals, ..NodeRow::default() }
        };
        (1..).zip(["a", "a", "b", "b", "c", "c"]).map(row).collect()
    }

    fn shown(nodes: &[NodeRow]) -> Summary {
        summary(nodes, &DatabasesView::default(), true, false)
    }

    #[test]
    fn rates_add_up_and_the_p99_is_that_of_all_requests() {
        let mut nodes = six();
        assert_eq!(Vec::from_iter(shown(&nodes).tiles.into_iter().map(|tile| tile.value)), ["600", "1 ms", "3 of 3 up", "node 6"]);
        nodes[0].vitals.load = None;
        assert!(shown(&nodes).detail.contains("cover 5 of the nodes"));
    }

    #[test]
    fn a_lost_rack_is_one_trouble_and_a_full_disk_elsewhere_makes_it_worse() {
        let mut nodes = six();
        assert_eq!((shown(&nodes).grade, troubles(&nodes).len()), (Grade::Good, 0));
        (nodes[2].is_up, nodes[3].is_up) = (false, false);
        assert_eq!((shown(&nodes).grade, troubles(&nodes).len()), (Grade::Degraded, 1));
        nodes[0].vitals.ailment = Some("the disk is full".to_owned());
        assert_eq!((shown(&nodes).grade, troubles(&nodes).len()), (Grade::Bad, 2));
    }
}
