//! A node does not start while the others see its id running at another address. Its folder would be a copy, and take the original's place.

use super::{ClusterConfig, Failure, Membership};
use ringkv_base::limits::GOSSIP_SYNC_BYTES_MAX;
use ringkv_cluster::gossip::holder::{holder, question};
use ringkv_cluster::gossip::member::Address;
use ringkv_cluster::gossip::{self, Now, Timing};
use ringkv_cluster::topology::words;
use ringkv_config::{Config, exit};
use ringkv_io::{SocketAddr, host, net::paired};
use std::sync::mpsc;
use std::time::Duration;

/// How long the others may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// A node that has just ended elsewhere is held for alive this long at most, and asked for again after each pause.
const TRIES: u32 = 30;
const PAUSE: Duration = Duration::from_millis(500);

/// Asks all other nodes, and waits until they miss the node where it ran before.
pub(super) fn check(membership: &Membership, config: &Config, cluster: &ClusterConfig, warn: &dyn Fn(&str)) -> Result<(), Failure> {
    // A port that is drawn anew at each start says nothing.
    if cluster.gossip.port() == 0 {
        return Ok(());
    }
    let (settled, from) = (&membership.settled, SocketAddr::new(cluster.gossip.ip(), 0));
    let gossip = gossip::Config {
        cluster: settled.identity.cluster,
        vnodes: settled.vnodes,
        key: membership.key.clone(),
        timing: Timing::default(),
    };
    let me = membership.me(cluster, config.cores.len() as u16, config.native);
    let others = Vec::from_iter(membership.seeds(cluster, config.native).into_iter().map(|seed| to_socket(seed, from)));
    for tries in 1.. {
        let question = question(&gossip, me, Now { mono: host::mono(), wall_ms: host::wall_ms() });
        let Some(at) = ask(from, &others, &question).iter().find_map(|answer| holder(&gossip, answer)) else { break };
        match tries {
            1 => warn(&format!("the other nodes hold this node for alive at {at}; waiting until they miss it there")),
            TRIES => return Err(Failure::new(exit::CONFIG, words::runs_already(me.node, &at))),
            _ => {}
        }
        host::sleep(PAUSE);
    }
    Ok(())
}

/// All are asked at once; the answers that came in time.
fn ask(from: SocketAddr, others: &[SocketAddr], question: &[u8]) -> Vec<Vec<u8>> {
    let (tell, answers) = mpsc::channel();
    for &to in others {
        let (tell, question) = (tell.clone(), question.to_vec());
        let asked = host::spawn_thread("ringkv-ask", move || {
            if let Ok(answer) = paired::ask(from, to, &question, GOSSIP_SYNC_BYTES_MAX, ANSWER_MAX) {
                let _ = tell.send(answer);
            }
        });
        // Without a thread one is not asked.
        drop(asked);
    }
    drop(tell);
    let until = host::mono().plus(ANSWER_MAX);
    std::iter::from_fn(|| answers.recv_timeout(until.since(host::mono())).ok()).collect()
}

/// As the family of this node's socket spells it.
fn to_socket(address: Address, from: SocketAddr) -> SocketAddr {
    match address.as_v4() {
        Some(ip) if from.is_ipv4() => SocketAddr::from((ip, address.port)),
        _ => SocketAddr::from((address.ip, address.port)),
    }
}
