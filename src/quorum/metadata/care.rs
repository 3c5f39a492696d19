//! The operator's words about damage: `scrub`, `damage` and `accept-loss`. A lone node knows them too.

use crate::cluster::Cluster;
use ringkv_base::time::Mono;
use ringkv_cluster::topology::words::CareWord;
use ringkv_io::executor::signal::all;
use ringkv_peers::links::At;
use ringkv_runtime::Common;
use ringkv_wire::peer_moves::MoveMessage;
use std::rc::Rc;

const ANSWER_MS_MAX: u32 = 2000;

/// Carries a word out on this node. `who` names it in the answer.
pub fn at_this_node(common: &Common, word: CareWord, who: &str) -> String {
    let (Some(care), Some(upkeep)) = (common.node.care(), common.node.vitals(&common.io).upkeep) else {
        return format!("{who} does not look for damage");
    };
    match word {
        CareWord::Scrub => {
            care.order_scrub();
            format!("{who} reads all its tables; `ringkv cluster damage` shows how far it is")
        }
        CareWord::AcceptLoss if upkeep.obstacle.is_none() => format!("{who} has no loss to accept"),
        CareWord::AcceptLoss => {
            care.accept_loss();
            format!("{who} gives up what no replica is sure to have: such keys may be missing or old, and deleted ones may be back")
        }
        CareWord::Damage => {
            // A damaged log or manifest stops its replica, which then has no tables to report on.
            let stopped = common.node.why_stopped().map(|why| format!("{who}: {why}"));
            let sound = (!upkeep.is_damaged() && stopped.is_none()).then(|| format!("{who} knows of no damage"));
            Vec::from_iter(upkeep.notes(who).chain(stopped).chain(sound)).join("\n")
        }
    }
}

/// Carries a word out on all nodes. It fails if one was left out.
pub(super) async fn at_all_nodes(cluster: &Rc<Cluster>, word: CareWord, deadline: Mono) -> Result<String, String> {
    let (question, deadline) = (MoveMessage::Words(format!("{} here", word.name())), deadline.min(cluster.deadline(ANSWER_MS_MAX)));
    let ask = async |node: u64| match cluster.requests.ask_move(cluster, At { node, core: 0 }, &question, deadline).await {
        Some(MoveMessage::Said(Ok(said))) => Ok(said),
        Some(MoveMessage::Said(Err(why))) => Err(format!("node {node} is left out: {why}")),
        _ => Err(format!("node {node} is left out: it does not answer")),
    };
    let said = all(cluster.topology().nodes().iter().map(|node| ask(node.spec.id)).collect()).await;
    let text = Vec::from_iter(said.iter().map(|(Ok(line) | Err(line))| line.as_str())).join("\n");
    if said.iter().all(Result::is_ok) { Ok(text) } else { Err(text) }
}
