//! What an operator says to a cluster, and what is said back: `status`, `plan`, `join`, `leave`, `replace`, `weight`, `cancel`, `repair`.
//! The words come as they stand on the command line; the answer is text for people, or JSON.

use super::settings::{RATES_MIB, Resize, Work};
use crate::groups::stopping::Stopping;
use crate::topology::plan::Plan;
use crate::topology::{Change, NodeSpec, NodeState, Seating, Topology};
use ringkv_base::bar::bar;
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::record::NamespaceId;
use std::fmt::Write;

/// What is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Words {
    Status,
    /// Which nodes have the databases, and which of them leads.
    Databases,
    Partitions,
    /// Whether these nodes can be stopped together now.
    CanStop(Stopping),
    /// The topology itself, encoded, in hexadecimal digits: for tools.
    Topology,
    /// What a change would move.
    Plan(Asked),
    Change(Asked),
    /// Go on without nodes that never come back, or say only what that would cost.
    Lost {
        nodes: Vec<u64>,
        is_plan: bool,
    },
    /// Compare this node's replicas anew.
    Repair,
    /// For all nodes, or only for the one that is asked.
    Care {
        word: CareWord,
        is_here: bool,
    },
    /// Show the rates of background work.
    Rates,
}

/// The words about damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CareWord {
    Scrub,
    Damage,
    AcceptLoss,
}

impl CareWord {
    const ALL: [CareWord; 3] = [CareWord::Scrub, CareWord::Damage, CareWord::AcceptLoss];

    pub fn name(self) -> &'static str {
        ["scrub", "damage", "accept-loss"][self as usize]
    }
}

impl Words {
    /// Whether the reply is a report, which a node can also give as JSON. Other replies are one message.
    pub fn is_report(&self) -> bool {
        matches!(self, Words::Status | Words::Databases | Words::Partitions | Words::CanStop(_) | Words::Plan(_))
    }
}

/// This prefix asks for a report as JSON.
pub const AS_JSON: &str = "--json ";

/// A change as it is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asked {
    Join(Candidate),
    Leave {
        node: u64,
    },
    Replace {
        dead: u64,
        new: Candidate,
    },
    Weight {
        node: u64,
        weight: u32,
    },
    JoinAll(Vec<Candidate>),
    /// All waiting nodes of a rack.
    JoinRack(String),
    LeaveAll(Vec<u64>),
    LeaveRack(String),
    Racks(Vec<(u64, String)>),
    Copies {
        namespace: String,
        replicas: u8,
    },
    /// In MiB a second; `None` is the default.
    Rate(Work, Option<u64>),
    Replicas(usize),
    Rebalance,
    Cancel,
}

/// A node that is none of the cluster's yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Candidate {
    Id(u64),
    /// Where clients and peers find it, host:port.
    At(String),
    Whole(NodeSpec),
}

/// Takes words apart.
///
/// # Errors
/// What is wrong with them, in a sentence.
pub fn parse(words: &str) -> Result<Words, String> {
    let mut words = words.strip_prefix(AS_JSON).unwrap_or(words).split_ascii_whitespace();
    let verb = words.next().unwrap_or("");
    let rest: Vec<&str> = words.collect();
    if let Some(word) = CareWord::ALL.into_iter().find(|word| word.name() == verb) {
        return match rest[..] {
            [] | ["here"] => Ok(Words::Care { word, is_here: !rest.is_empty() }),
            _ => Err(format!("{verb} stands alone, or is followed by `here` for the node that is asked")),
        };
    }
    match (verb, &rest[..]) {
        ("rate", []) => Ok(Words::Rates),
        ("status", []) => Ok(Words::Status),
        ("databases", []) => Ok(Words::Databases),
        ("partitions", []) => Ok(Words::Partitions),
        ("can-stop", rest) => stopping(rest).map(Words::CanStop),
        ("topology", []) => Ok(Words::Topology),
        ("repair", []) => Ok(Words::Repair),
        ("lost", nodes) => lost(nodes, false),
        ("plan", ["lost", nodes @ ..]) => lost(nodes, true),
        ("plan", [verb, rest @ ..]) => change(verb, rest).map(Words::Plan),
        ("plan", []) => Err("plan of what? As in: plan leave 3".to_owned()),
        ("status" | "databases" | "partitions" | "topology" | "repair", _) => Err(format!("{verb} stands alone")),
        (verb, rest) => change(verb, rest).map(Words::Change),
    }
}

fn stopping(words: &[&str]) -> Result<Stopping, String> {
    match *words {
        [] => Ok(Stopping::Asked),
        ["rack", name] => Ok(Stopping::Rack(name.to_owned())),
        ["rack", ..] => Err("can-stop takes the name of one rack, or the ids of nodes".to_owned()),
        [name] if !name.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Stopping::Rack(name.to_owned())),
        _ => words.iter().map(|node| number(node)).collect::<Result<_, _>>().map(Stopping::Nodes),
    }
}

fn lost(nodes: &[&str], is_plan: bool) -> Result<Words, String> {
    let nodes = nodes.iter().map(|node| number(node)).collect::<Result<Vec<u64>, String>>()?;
    if nodes.is_empty() {
        return Err("lost is followed by the ids of all nodes that never come back, as in: lost 2 3".to_owned());
    }
    Ok(Words::Lost { nodes, is_plan })
}

fn change(verb: &str, rest: &[&str]) -> Result<Asked, String> {
    match (verb, rest) {
        ("join", ["rack", name]) => Ok(Asked::JoinRack((*name).to_owned())),
        ("join", [_, next, ..]) if !next.contains('=') => {
            rest.iter().map(|name| candidate(name, &[])).collect::<Result<_, _>>().map(Asked::JoinAll)
        }
        ("leave", ["rack", name]) => Ok(Asked::LeaveRack((*name).to_owned())),
        ("leave", [_, _, ..]) => rest.iter().map(|node| number(node)).collect::<Result<_, _>>().map(Asked::LeaveAll),
        ("join", [candidate, rest @ ..]) => Ok(Asked::Join(self::candidate(candidate, rest)?)),
        ("leave", [node]) => Ok(Asked::Leave { node: number(node)? }),
        ("replace", [dead, candidate, rest @ ..]) => Ok(Asked::Replace { dead: number(dead)?, new: self::candidate(candidate, rest)? }),
        ("weight", [node, weight]) => {
            let weight = weight.parse().map_err(|_| format!("a weight is a number, and `{weight}` is none"))?;
            Ok(Asked::Weight { node: number(node)?, weight })
        }
        ("rack", [_, _, ..]) if rest.len().is_multiple_of(2) => {
            let pair = |pair: &[&str]| Ok((number(pair[0])?, if pair[1] == "-" { String::new() } else { pair[1].to_owned() }));
            rest.chunks(2).map(pair).collect::<Result<_, _>>().map(Asked::Racks)
        }
        ("rate", _) => rate(rest).ok_or_else(|| "rate is followed by moves, repair or scrub, and by 1MiB to 16GiB or default".to_owned()),
        ("replicas", [replicas, namespace]) => {
            let replicas = replicas.parse().map_err(|_| "a namespace has 1, 3 or 5 replicas")?;
            Ok(Asked::Copies { namespace: (*namespace).to_owned(), replicas })
        }
        ("rack", _) => {
            Err("rack is followed by a node's id and the name of its rack, or - for none; more such pairs may follow".to_owned())
        }
        ("replicas", ["3"]) => Ok(Asked::Replicas(3)),
        ("replicas", ["5"]) => Ok(Asked::Replicas(5)),
        ("replicas", _) => Err("replicas is followed by 3 or 5: the replicas of all databases and strict namespaces".to_owned()),
        ("rebalance", []) => Ok(Asked::Rebalance),
        ("rebalance", _) => Err("rebalance stands alone".to_owned()),
        ("cancel", []) => Ok(Asked::Cancel),
        ("join", _) => Err("join which node? By its id or address, as in: join 4".to_owned()),
        ("leave", _) => Err("leave is followed by the ids of nodes, or by rack and its name".to_owned()),
        ("replace", _) => Err("replace is followed by the dead node's id and the new one's".to_owned()),
        ("weight", _) => Err("weight is followed by a node's id and its new weight".to_owned()),
        _ => {
            let known = "status, plan, join, leave, replace, weight, rack, replicas, rebalance, cancel, lost, repair, databases, can-stop, \
                         scrub, damage, accept-loss, rate";
            Err(format!("`{verb}` is nothing that a cluster does: {known}"))
        }
    }
}

/// As in `moves 32MiB`, `scrub 1 GB/s` or `repair default`. A bare number counts MiB.
fn rate(words: &[&str]) -> Option<Asked> {
    let (name, amount) = words.split_first().map(|(name, rest)| (name, rest.concat().to_ascii_lowercase()))?;
    let work = Work::ALL.into_iter().find(|work| work.name() == *name)?;
    let unit = amount.trim_start_matches(|sign: char| sign.is_ascii_digit());
    let unit_mib = match unit.strip_suffix("/s").unwrap_or(unit) {
        _ if amount == "default" => return Some(Asked::Rate(work, None)),
        "" | "m" | "mb" | "mib" => 1,
        "g" | "gb" | "gib" => 1024,
        _ => return None,
    };
    let mib = amount.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(unit_mib)?;
    RATES_MIB.contains(&mib).then_some(Asked::Rate(work, Some(mib)))
}

fn number(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(id) if id > 0 => Ok(id),
        _ => Err(format!("a node's id is a number above 0, and `{text}` is none")),
    }
}

/// An id or an address, and where nobody knows the node what there is to know.
fn candidate(name: &str, rest: &[&str]) -> Result<Candidate, String> {
    let Ok(id) = number(name) else {
        return match (name.contains(':'), rest) {
            (true, []) => Ok(Candidate::At(name.to_owned())),
            (true, _) => Err("what a node is like stands behind its id".to_owned()),
            (false, _) => Err(format!("a node is named by its id or its address, HOST:PORT, and `{name}` is neither")),
        };
    };
    if rest.is_empty() {
        return Ok(Candidate::Id(id));
    }
    let (mut native, mut gossip, mut rack, mut cores, mut weight) = ("", "", "", None, None);
    for word in rest {
        let bad = |_| format!("`{word}` has no number");
        match word.split_once('=') {
            Some(("native", value)) => native = value,
            Some(("gossip", value)) => gossip = value,
            Some(("rack", value)) => rack = value,
            Some(("cores", value)) => cores = Some(value.parse().map_err(bad)?),
            Some(("weight", value)) => weight = Some(value.parse().map_err(bad)?),
            _ => return Err(format!("unknown field `{word}`; expected native, gossip, cores, weight or rack")),
        }
    }
    let cores: u16 = cores.ok_or("cores must be said")?;
    let spec = NodeSpec {
        id,
        native: native.to_owned(),
        gossip: gossip.to_owned(),
        cores,
        weight: weight.unwrap_or(u32::from(cores)),
        rack: rack.to_owned(),
    };
    Ok(Candidate::Whole(spec))
}

/// The words by which a node asks to be let in.
pub fn join_words(spec: &NodeSpec) -> String {
    let NodeSpec { id, native, gossip, cores, weight, rack } = spec;
    format!("join {id} native={native} gossip={gossip} cores={cores} weight={weight} rack={rack}")
}

/// What the names in a change can stand for.
pub trait Names {
    /// The nodes of the topology.
    fn members(&self) -> Vec<NodeSpec>;
    /// The live nodes that gossip knows.
    fn heard(&self) -> Vec<NodeSpec>;
    /// The id of a namespace whose replicas may change, and the number that it was created with.
    ///
    /// # Errors
    /// A sentence.
    fn namespace(&self, name: &str) -> Result<(NamespaceId, u8), String>;
    /// Those of `Topology::resized` that are removed.
    fn removed(&self) -> Vec<NamespaceId>;
}

fn in_rack(mut nodes: Vec<NodeSpec>, rack: &str, what: &str) -> Result<Vec<NodeSpec>, String> {
    nodes.retain(|node| node.rack == rack);
    if nodes.is_empty() { Err(format!("rack {} has no {what}", rack.escape_debug())) } else { Ok(nodes) }
}

impl Asked {
    /// The change that it asks for.
    ///
    /// # Errors
    /// A name stands for nothing.
    pub fn change(self, names: &dyn Names) -> Result<Change, String> {
        let known = |candidate: &Candidate| {
            names.heard().into_iter().find(|spec| [Candidate::Id(spec.id), Candidate::At(spec.native.clone())].contains(candidate))
        };
        let spec = |candidate: Candidate| match candidate {
            Candidate::Whole(spec) => Ok(spec),
            candidate => known(&candidate).ok_or_else(|| match candidate {
                Candidate::At(address) => format!("the node at {address} is unknown; start it with --join and --standby first"),
                Candidate::Id(id) | Candidate::Whole(NodeSpec { id, .. }) => {
                    format!("node {id} is unknown; start it with --join and --standby first")
                }
            }),
        };
        Ok(match self {
            Asked::Join(candidate) => Change::Join(spec(candidate)?),
            Asked::Leave { node } => Change::Leave { node },
            Asked::Replace { dead, new } => Change::Replace { dead, new: spec(new)? },
            Asked::Weight { node, weight } => Change::Weight { node, weight },
            Asked::JoinAll(candidates) => Change::JoinAll(candidates.into_iter().map(spec).collect::<Result<_, _>>()?),
            Asked::JoinRack(rack) => {
                let (members, mut waiting) = (names.members(), names.heard());
                waiting.retain(|node| members.iter().all(|member| member.id != node.id));
                Change::JoinAll(in_rack(waiting, &rack, "node that waits; start them with --join and --standby first")?)
            }
            Asked::LeaveAll(nodes) => Change::LeaveAll(nodes),
            Asked::LeaveRack(rack) => Change::LeaveAll(in_rack(names.members(), &rack, "node")?.iter().map(|node| node.id).collect()),
            Asked::Racks(racks) => {
                Change::Seat(racks.into_iter().map(|(node, rack)| Seating { node, weight: None, rack: Some(rack) }).collect())
            }
            Asked::Copies { namespace, replicas: to } => {
                let (namespace, from) = names.namespace(&namespace)?;
                Change::Copies(Resize { namespace, from, to }, names.removed())
            }
            Asked::Rate(work, mib) => Change::Rate(work, mib),
            Asked::Replicas(replicas) => Change::GroupSize { replicas },
            Asked::Rebalance => Change::Rebalance,
            Asked::Cancel => Change::Cancel,
        })
    }
}

/// How many vnodes the change under way has moved, and how many it moves in all; None where nothing moves. Whatever has flipped has an
/// epoch above that of what still moves, which is the change's.
fn progress(topology: &Topology) -> Option<(usize, usize)> {
    let began = topology.moving().map(|vnode| topology.epoch_of(vnode)).min()?;
    let done = (0..topology.vnodes()).filter(|vnode| topology.epoch_of(*vnode) > began).count();
    Some((done, done + topology.moving().len()))
}

/// What a node's flag for its rack says, and the cluster does not. Weights are left out: a core more changes what a node says of itself.
pub fn not_seated(seating: &Seating) -> Option<String> {
    let (node, rack) = (seating.node, seating.rack.as_ref().filter(|rack| !rack.is_empty())?);
    Some(format!("rack {rack} counts only when a node comes to its cluster; to change it now, say: ringkv cluster rack {node} {rack}"))
}

/// Whether a node drew this id for itself before it was in a cluster: those have 64 bits.
pub fn is_drawn_alone(id: u64) -> bool {
    id > u64::from(u16::MAX)
}

/// Why a founder whose folder began anew is not let in again (rule M3).
pub fn lost_disk(node: u64, epoch: u64) -> String {
    format!(
        "node-id {node}: the data folder began anew, and the cluster is at epoch {epoch}, so what this node held is lost: start it under \
         another id with --join and --standby, and say: ringkv cluster replace {node} NEW"
    )
}

/// Why an only member ends when the nodes of its first cluster call (rule I5).
pub fn founded_again(node: u64, caller: u64) -> String {
    format!(
        "node-id {node}: the data folder began anew, or is from before the cluster was founded. This node has served as a second cluster, \
         so clients may have missed those writes that the first one has, and what they wrote here is not in it. If the first cluster is \
         no longer in use, or has removed this node, stop its node {caller} and start this one again. Otherwise start an empty folder \
         under another id with --join and --standby, and say: ringkv cluster replace {node} NEW. In a cluster of two, say instead: ringkv \
         cluster lost {node}"
    )
}

/// Why a node does not start on a copy of its data (rule M3).
pub fn is_copy(node: u64) -> String {
    format!(
        "node-id {node}: the data folder is a copy, a snapshot or what was salvaged, and may lack what this node has acknowledged since: \
         start an empty folder under another id with --join and --standby, and say: ringkv cluster replace {node} NEW. Where all nodes of \
         the cluster are set back to such copies, start each with --restored"
    )
}

/// Why a node does not go on with a folder that is older than what it has had (rule I3).
pub fn is_set_back(node: u64, may_have_voted: bool) -> String {
    let alarm = " The node may have run on it before a witness answered, so clients may have missed those writes, and they may be lost.";
    format!(
        "node-id {node}: the data folder is not the newest of this node, but a copy of it or set back to one: it may lack what the node \
         has acknowledged since.{}",
        if may_have_voted { alarm } else { "" }
    )
}

/// What follows that sentence if the node cannot heal (rule I4). Once it `has_voted` on the copy, its newest folder lacks writes too.
pub fn cannot_heal(node: u64, why: &str, has_voted: bool) -> String {
    let first = if has_voted { "Use none of its other folders;" } else { "Bring the newest folder back; where it is lost," };
    format!(
        "It cannot fetch its data anew: {why}. {first} start an empty folder under another id with --join and --standby, and say: ringkv \
         cluster replace {node} NEW. In a cluster of two, or if another node is lost too, give the lost ones up with ringkv cluster lost \
         instead. Where all nodes of the cluster are set back to such copies, start each with --restored"
    )
}

/// Why an only founder does not begin a cluster by itself (rule I5).
pub fn needs_order(node: u64, order: &str) -> String {
    format!(
        "founders: this node is the only founder, and its data folder is empty. To begin a new cluster, say once: touch {order}. If the \
         cluster exists and this node has lost its data, start it under another id with --join and --standby, and say: ringkv cluster \
         replace {node} NEW"
    )
}

/// Why two nodes with the same id of their cluster have nothing to do with each other (rule I5). `other` names the second one.
pub fn other_founding(other: &str) -> String {
    format!(
        "the data folder belongs to another founding of this cluster than {other}: the same founders have begun it twice. Stop the nodes \
         of the founding that you do not want, and start them only on empty folders"
    )
}

/// Why a copy of a node does not start beside it.
pub fn runs_already(node: u64, at: &dyn std::fmt::Display) -> String {
    format!(
        "node-id {node}: this node runs already, with gossip at {at}, and a copy of its data folder must not run beside it: start an \
         empty folder under an id of its own with --join"
    )
}

/// What is wrong with the clock of the node that says so; `lead_ms` against those of most other nodes.
pub fn clock_off(lead_ms: i64) -> String {
    let (way, so) = if lead_ms > 0 { ("ahead of", "; it takes no writes until then") } else { ("behind", "") };
    format!("this node's clock is {} {way} those of most other nodes: set it, as with chrony{so}", seconds(lead_ms))
}

/// The node hears only one other, and their clocks differ.
pub(crate) fn clock_disputed(lead_ms: i64) -> String {
    let way = if lead_ms > 0 { "ahead of" } else { "behind" };
    let off = seconds(lead_ms);
    format!(
        "this node's clock is {off} {way} that of the only node it hears: set the wrong one, as with chrony; it takes no writes until then"
    )
}

/// The same, of a node that another one tells about.
pub(crate) fn clock_of(node: u64, lead_ms: i64) -> String {
    let way = if lead_ms > 0 { "ahead of" } else { "behind" };
    format!("the clock of node {node} is {} {way} this node's", seconds(lead_ms))
}

fn seconds(ms: i64) -> String {
    format!("{:.1} s", ms.unsigned_abs() as f64 / 1000.0)
}

/// Why a cluster that is not founded does nothing yet.
pub fn waits_for_founders(topology: &Topology, me: u64, is_there: impl Fn(u64) -> bool) -> String {
    let away = topology.nodes().iter().map(|node| node.spec.id).filter(|node| *node != me && !is_there(*node));
    let away: Vec<String> = away.map(|node| node.to_string()).collect();
    let who = if away.is_empty() { String::new() } else { format!("; not seen: {}", away.join(", ")) };
    format!("the cluster waits until all its founders are there at once{who}")
}

/// One node in `cluster status`.
pub struct NodeRow {
    pub spec: NodeSpec,
    pub state: &'static str,
    pub is_up: bool,
    /// The vnodes that it has, that it is the first owner of, and that move to it.
    pub replicas: u32,
    pub first: u32,
    pub coming: u32,
    pub release: Option<String>,
}

/// The nodes in the order of their ids.
pub fn node_rows(topology: &Topology, is_up: impl Fn(u64) -> bool, release: impl Fn(u64) -> Option<String>) -> Vec<NodeRow> {
    let mut rows = Vec::new();
    for node in topology.nodes() {
        let state = match node.state {
            NodeState::Joining => "joining",
            NodeState::Member => "member",
            NodeState::Leaving => "leaving",
        };
        let id = node.spec.id;
        rows.push(NodeRow { spec: node.spec.clone(), state, is_up: is_up(id), replicas: 0, first: 0, coming: 0, release: release(id) });
    }
    for vnode in 0..topology.vnodes() {
        let replicas = topology.replicas(vnode, RF_DEFAULT);
        for (position, index) in replicas.everybody().enumerate() {
            let (row, is_owner) = (&mut rows[usize::from(index)], position < replicas.owners.len());
            row.replicas += u32::from(is_owner);
            row.first += u32::from(is_owner && position == 0);
            row.coming += u32::from(!is_owner);
        }
    }
    rows.sort_by_key(|row| row.spec.id);
    rows
}

/// A table of the nodes, and a bar while vnodes move. The topology does not show whether `keys_move` between partitions or replicas.
pub fn status(topology: &Topology, nodes: &[NodeRow], me: u64, keys_move: bool) -> String {
    let mut rows =
        vec![["node", "address", "cores", "weight", "rack", "state", "seen", "replicas", "first", "coming", "release"].map(str::to_owned)];
    for NodeRow { spec, state, is_up, replicas, first, coming, release } in nodes {
        let seen = match is_up {
            _ if spec.id == me => "asked",
            true => "yes",
            false => "no",
        };
        let rack = if spec.rack.is_empty() { "-" } else { &spec.rack };
        rows.push([
            spec.id.to_string(),
            spec.native.clone(),
            spec.cores.to_string(),
            spec.weight.to_string(),
            rack.to_owned(),
            (*state).to_owned(),
            seen.to_owned(),
            replicas.to_string(),
            first.to_string(),
            coming.to_string(),
            release.clone().unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    let is_up = |node| nodes.iter().any(|row| row.spec.id == node && row.is_up);
    let mut text = format!(
        "cluster {:016x}, epoch {}, {} vnodes, version {}{}\n",
        topology.cluster(),
        topology.epoch(),
        topology.vnodes(),
        topology.version(),
        factors(topology)
    );
    text.push_str(&table(&rows));
    match progress(topology) {
        Some((done, all)) => _ = writeln!(text, "moving: {done} of {all} vnodes {}", bar(done, all)),
        None if !topology.is_founded() => _ = writeln!(text, "{}", waits_for_founders(topology, me, is_up)),
        None if keys_move => text.push_str("moving: keys of the databases\n"),
        None => text.push_str("nothing moves\n"),
    }
    if let Some(sizes) = group_sizes(topology) {
        _ = writeln!(text, "databases and strict namespaces {sizes}");
    }
    if let Some(bad) = topology.bad_placement() {
        _ = writeln!(text, "bad placement: {}; {}", bad.what, bad.remedy);
    }
    text
}

/// The end of a sentence about the Raft groups, unless they have the usual size.
fn group_sizes(topology: &Topology) -> Option<String> {
    let holders = topology.nodes().iter().filter(|node| node.spec.weight > 0).count();
    Some(match (topology.next_group_size, topology.largest_group_size()) {
        (Some(size), _) => format!("are changing to {size} replicas"),
        (None, RF_DEFAULT) => return None,
        (None, size) if size > topology.least_group_size() => {
            "have 3 or 5 replicas, since a change was cancelled; ringkv cluster replicas N gives all the same".to_owned()
        }
        (None, size) if holders < size => format!("have only {holders} of {size} replicas; add nodes"),
        (None, size) => format!("have {size} replicas"),
    })
}

/// How many replicas namespaces may have, where there is more to say than the usual.
fn factors(topology: &Topology) -> String {
    let factors: Vec<String> = topology.factors().map(|rf| rf.to_string()).collect();
    match &factors[..] {
        [_] => String::new(),
        some => format!(", namespaces of {} replicas", some.join(", ")),
    }
}

/// What is lost by a change, if anything can be: a node that is gone was the only one that had it.
pub fn loses(topology: &Topology, change: &Change) -> String {
    match change {
        Change::Replace { dead, .. } if topology.has_factor(1) => {
            format!("; what namespaces of 1 replica had on node {dead} is lost, unless it still answers")
        }
        _ => String::new(),
    }
}

/// What a change would move.
pub fn plan(plan: &Plan) -> String {
    let mut rows = vec![["node", "replicas", "then", "coming", "going"].map(str::to_owned)];
    for node in &plan.nodes {
        let figures = [node.before, node.after, node.incoming, node.outgoing].map(|figure| figure.to_string());
        let [before, after, incoming, outgoing] = figures;
        rows.push([node.id.to_string(), before, after, incoming, outgoing]);
    }
    let share = f64::from(plan.moved) * 100.0 / f64::from(plan.whole.max(1));
    format!("{}moves {} of {} replicas of vnodes ({share:.1} %), at epoch {}\n", table(&rows), plan.moved, plan.whole, plan.epoch)
}

fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..N).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        _ = writeln!(text, "{}", cells.join("  ").trim_end());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Proposal;

    fn spec(id: u64) -> NodeSpec {
        let address = |port| format!("10.0.0.{id}:{port}");
        NodeSpec { id, native: address(7400), gossip: address(7490), cores: 2, weight: 2, rack: String::new() }
    }

    #[test]
    fn words_are_understood_or_refused_with_a_sentence() {
        assert_eq!(parse("status"), Ok(Words::Status));
        assert_eq!(parse(" leave  3 "), Ok(Words::Change(Asked::Leave { node: 3 })));
        assert_eq!(parse("plan weight 3 8"), Ok(Words::Plan(Asked::Weight { node: 3, weight: 8 })));
        assert_eq!(parse("replace 2 5"), Ok(Words::Change(Asked::Replace { dead: 2, new: Candidate::Id(5) })));
        assert_eq!(parse("join 10.0.0.4:7400"), Ok(Words::Change(Asked::Join(Candidate::At("10.0.0.4:7400".to_owned())))));
        assert_eq!(parse(&join_words(&spec(4))), Ok(Words::Change(Asked::Join(Candidate::Whole(spec(4))))));
        assert_eq!(parse("--json can-stop 4 1 4"), Ok(Words::CanStop(Stopping::Nodes([1, 4].into()))));
        for (words, rack) in [("can-stop rack 7", "7"), ("can-stop 1a", "1a"), ("can-stop rack rack", "rack")] {
            assert_eq!(parse(words), Ok(Words::CanStop(Stopping::Rack(rack.to_owned()))));
        }
        assert!(["can-stop 0", "can-stop rack", "can-stop a b", "can-stop 1 rack a"].iter().all(|bad| parse(bad).is_err()));
        for bad in
            ["", "leave", "leave 0", "leave 1 x", "status now", "plan", "plan status", "join x", "join 4 cores=x", "join 4 rack=r", "eat 3"]
        {
            assert!(parse(bad).is_err_and(|why| !why.is_empty()), "{bad}");
        }
    }

    #[test]
    fn a_candidate_that_nobody_knows_is_told() {
        let known = &vec![spec(1), spec(4), spec(6)];
        let change = |words| if let Words::Change(asked) = parse(words)? { asked.change(known) } else { unreachable!() };
        assert_eq!(change("join 4 6"), Ok(Change::JoinAll(vec![spec(4), spec(6)])));
        assert_eq!(Asked::JoinRack(spec(4).rack).change(&vec![spec(4)]), Ok(Change::JoinAll(vec![spec(4)])));
        assert_eq!(Asked::LeaveRack(spec(1).rack).change(known), Ok(Change::LeaveAll(vec![1])));
        assert_eq!(change("leave rack z"), Err("rack z has no node".to_owned()));
        assert!(matches!(change("rack 1 a 2 -"), Ok(Change::Seat(seats)) if seats.len() == 2));
        assert_eq!(Asked::Join(Candidate::Id(4)).change(known), Ok(Change::Join(spec(4))));
        assert!(Asked::Join(Candidate::Id(5)).change(known).is_err_and(|why| why.contains("node 5 is unknown")));
    }

    #[test]
    fn status_and_plan_are_tables_and_a_move_has_a_bar() {
        let release = |node| (node != 3).then(|| format!("0.1.{node}"));
        let shown = |topology: &Topology, keys_move| status(topology, &node_rows(topology, |node| node != 3, release), 1, keys_move);
        let list = Topology::found(0xC1, 16, (1..=3).map(spec).collect()).unwrap();
        let waits = shown(&list, false);
        assert!(waits.ends_with("waits until all its founders are there at once; not seen: 3\n"), "{waits}");
        let founded = list.founded().unwrap();
        let proposal = |topology: &Topology, change| Proposal { cluster: 0xC1, vnodes: 16, epoch: topology.epoch(), change };
        let still = shown(&founded, false);
        assert!(!shown(&founded, true).contains("nothing moves"));
        assert!(still.ends_with("nothing moves\n") && still.contains("cluster 00000000000000c1, epoch 2, 16 vnodes, version 7"), "{still}");
        assert!(still.lines().any(|line| line.starts_with("3 ") && line.contains(" no ") && line.ends_with(" -")), "{still}");
        assert!(still.lines().any(|line| line.starts_with("2 ") && line.ends_with(" 0.1.2")), "{still}");
        let of_one = founded.apply(&proposal(&founded, Change::Factor { rf: 1 })).unwrap();
        assert!(shown(&of_one, false).contains(", version 7, namespaces of 1, 3 replicas\n"));
        let replace = Change::Replace { dead: 2, new: spec(4) };
        assert!(loses(&founded, &replace).is_empty() && loses(&of_one, &replace).contains("on node 2 is lost"));
        let join = proposal(&founded, Change::Join(spec(4)));
        let planned = plan(&founded.plan(&join, 3).unwrap());
        assert!(planned.lines().any(|line| line.starts_with("4 ")) && planned.contains("(25.0 %)"), "{planned}");
        let joining = founded.apply(&join).unwrap();
        let all = joining.moving().len();
        assert_eq!(progress(&joining), Some((0, all)));
        let some = joining.moving().take(all / 2).collect();
        let half = joining.apply(&proposal(&joining, Change::MoveDone { vnodes: some })).unwrap();
        assert_eq!(progress(&half), Some((all / 2, all)));
        let moving = shown(&half, false);
        assert!(moving.contains("####") && moving.contains(&format!("moving: {} of {all} vnodes", all / 2)), "{moving}");
    }

    /// Gossip knows these nodes, and node 1 is the only member.
    impl Names for Vec<NodeSpec> {
        fn members(&self) -> Vec<NodeSpec> {
            vec![spec(1)]
        }
        fn heard(&self) -> Vec<NodeSpec> {
            self.clone()
        }
        fn namespace(&self, name: &str) -> Result<(NamespaceId, u8), String> {
            Err(name.to_owned())
        }
        fn removed(&self) -> Vec<NamespaceId> {
            Vec::new()
        }
    }
}
