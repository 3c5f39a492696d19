//! Whether a data folder is the newest that its node has had. A copy, or a folder that was set back to one (a snapshot of its volume),
//! lacks writes that the node has acknowledged, and promises that it has given, so it must neither vote nor serve (rule M3).
//!
//! The other nodes remember how far the node had got (`gossip::past`). They are asked before anything starts. Who does not answer then is
//! asked again while the node runs, until it has answered once. If nobody has answered, links wait for the first answer.

use super::super::News;
use super::{ClusterConfig, Failure, Membership, run_briefly};
use ringkv_base::limits::GOSSIP_SYNC_BYTES_MAX;
use ringkv_base::time::{WallMs, hlc_ms};
use ringkv_cluster::gossip::member::Address;
use ringkv_cluster::gossip::past::{self, Judgement, LinkGate, Memory, judge};
use ringkv_cluster::gossip::{self, Me, Now, Timing};
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_cluster::topology::words;
use ringkv_config::{Config, exit};
use ringkv_engine::folder::recover::clock_ceiling;
use ringkv_io::driver::Backend;
use ringkv_io::{SocketAddr, host, net::paired};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How long the others may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// A node that has just ended elsewhere is held for alive this long at most, and asked for again after each pause.
const TRIES: u32 = 30;
const PAUSE: Duration = Duration::from_millis(500);
/// Who was not there at the start is asked so often, quickly at first: all nodes of the cluster may be starting.
const QUICK_ROUNDS: u32 = 100;
const QUICK_PAUSE: Duration = Duration::from_millis(100);
const SLOW_PAUSE: Duration = Duration::from_secs(2);
/// How often a pause looks whether a link waits for an answer.
const GATE_PAUSE: Duration = Duration::from_millis(20);

/// A node that knows how far its folder had got, and who has yet to say what they remember.
#[derive(Clone)]
pub(super) struct Asking {
    config: gossip::Config,
    me: Me,
    from: SocketAddr,
    silent: Vec<SocketAddr>,
    ceiling_ms: WallMs,
    has_answer: bool,
}

/// Asks all others before the node starts. None: the folder is new, or the operator has said that it is a copy.
pub(super) fn check(
    membership: &Membership,
    config: &Config,
    cluster: &ClusterConfig,
    backend: Backend,
    warn: &dyn Fn(&str),
) -> Result<Option<Asking>, Failure> {
    let data = config.data.clone();
    let ceiling = run_briefly(backend, |io| async move { clock_ceiling(&io, &data).await })?;
    // Damage is told by who opens the folder.
    let Some(ceiling) = ceiling.ok().flatten().filter(|_| !cluster.restored) else { return Ok(None) };
    let from = SocketAddr::new(cluster.gossip.ip(), 0);
    let mut asking = Asking {
        config: gossip::Config {
            cluster: membership.settled.identity.cluster,
            vnodes: membership.settled.vnodes,
            key: membership.key.clone(),
            timing: Timing::default(),
        },
        me: membership.me(cluster, config.cores.len() as u16, config.native),
        from,
        silent: membership.seeds(cluster, config.native).into_iter().map(|seed| to_socket(seed, from)).collect(),
        ceiling_ms: hlc_ms(ceiling),
        has_answer: false,
    };
    for again in (0..TRIES).rev() {
        match asking.round(None) {
            Judgement::Newest => break,
            Judgement::RunsAt(at) if again == 0 => return Err(Failure::new(exit::CONFIG, words::runs_already(asking.me.node, &at))),
            Judgement::RunsAt(at) => {
                if again + 1 == TRIES {
                    warn(&format!("the other nodes hold this node for alive at {at}; waiting until they miss it there"));
                }
                host::sleep(PAUSE);
            }
            older => return Err(asking.failure(&older)),
        }
    }
    if !asking.has_answer && !asking.silent.is_empty() {
        *membership.registry.gate() = LinkGate::Closed;
    }
    Ok(Some(asking))
}

impl Asking {
    /// Goes on until everybody has answered once, on a thread of its own.
    pub(crate) fn go_on(mut self, tell: mpsc::Sender<News>, registry: Arc<MemberRegistry>) {
        let ask = move || {
            for round in 0u32.. {
                if self.silent.is_empty() {
                    break;
                }
                pause(&registry, if round < QUICK_ROUNDS { QUICK_PAUSE } else { SLOW_PAUSE });
                let judgement = self.round(Some(&registry));
                if let Judgement::Older { .. } = judgement {
                    let _ = tell.send(News::Failed(self.failure(&judgement)));
                    break;
                }
                if self.has_answer {
                    *registry.gate() = LinkGate::Open;
                }
            }
        };
        // Without a thread nobody is asked, as where nobody answers.
        drop(host::spawn_thread("ringkv-past", ask));
    }

    /// Asks everybody who has not answered yet. `registry`: of the node, once it runs.
    fn round(&mut self, registry: Option<&MemberRegistry>) -> Judgement {
        let now = Now { mono: host::mono(), wall_ms: host::wall_ms() };
        let answers = ask(self.from, &self.silent, &past::question(&self.config, self.me, now));
        let mut memories = Vec::new();
        for (from, answer) in answers {
            let Some(memory) = past::memory(&self.config, self.me, &answer) else { continue };
            let is_mark = matches!(memory, Memory::Marks(_));
            self.has_answer |= is_mark;
            // A port that is drawn anew at each start says nothing.
            let runs_elsewhere = !is_mark && self.me.profile.gossip.port != 0;
            if !runs_elsewhere {
                self.silent.retain(|other| *other != from);
            }
            if is_mark || runs_elsewhere {
                memories.push(memory);
            }
        }
        // Looked at behind the answers: none shows a mark of this life that the registry does not have.
        let own_ms = registry.and_then(MemberRegistry::first_mark).unwrap_or(WallMs::MAX);
        judge(&memories, self.ceiling_ms, own_ms)
    }

    fn failure(&self, judgement: &Judgement) -> Failure {
        let by_ms = if let Judgement::Older { by_ms } = judgement { *by_ms } else { 0 };
        Failure::new(exit::CONFIG, words::is_set_back(self.me.node, by_ms))
    }
}

/// Ends early if a link waits for the first answer.
fn pause(registry: &MemberRegistry, usual: Duration) {
    let until = host::mono().plus(usual);
    while host::mono() < until {
        let gate = *registry.gate();
        host::sleep(if gate == LinkGate::Open { until.since(host::mono()) } else { GATE_PAUSE });
        let mut gate = registry.gate();
        if *gate != LinkGate::Closed && gate.holds(host::mono()) {
            return;
        }
    }
}

/// All are asked at once; the answers that came in time, and whose they are.
fn ask(from: SocketAddr, others: &[SocketAddr], question: &[u8]) -> Vec<(SocketAddr, Vec<u8>)> {
    let (tell, answers) = mpsc::channel();
    for &to in others {
        let (tell, question) = (tell.clone(), question.to_vec());
        let asked = host::spawn_thread("ringkv-past", move || {
            if let Ok(answer) = paired::ask(from, to, &question, GOSSIP_SYNC_BYTES_MAX, ANSWER_MAX) {
                let _ = tell.send((to, answer));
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
