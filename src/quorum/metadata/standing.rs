//! Core 0 keeps the node's `Standing` in the file `STANDING`, and tells other nodes what it has witnessed. It begins to heal a node that
//! was set back.

use super::folder::store_renewal;
use super::logs::note_log;
use super::reach::Reach;
use super::visit::{VISIT_MAX, ask_renewal};
use crate::cluster::Cluster;
use crate::serving::replicate::end_question;
use crate::serving::requests::NOBODY;
use ringkv_base::limits::{BLOCK_BYTES, STANDING_VERSION};
use ringkv_base::time::Mono;
use ringkv_cluster::liveness::registry::Members;
use ringkv_cluster::standing::{Log, News, RECORD_BYTES_MAX, Record, Served, SetBack, Standing, Start, decode_lives, encode_lives};
use ringkv_cluster::topology::{Topology, words};
use ringkv_engine::EngineError;
use ringkv_engine::in_place::{HEAD_BYTES, InPlace, STANDING};
use ringkv_io::disk::trouble::is_out_of_files;
use ringkv_io::executor::signal::{all, race};
use ringkv_io::{Boxed, Class, Io, SocketAddr};
use ringkv_peers::dial::ask_witness;
use ringkv_peers::links::At;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::plan::StartFailure;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::{Message, encode};
use ringkv_wire::peer_moves::{MoveMessage, Renewal};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

const SLOT_BYTES: usize = (HEAD_BYTES + RECORD_BYTES_MAX).next_multiple_of(BLOCK_BYTES);
/// The position rises at least this often. A copy of a running node is noticed only if a later position was told.
pub(super) const POSITION_EVERY: Duration = Duration::from_millis(500);
/// While logs grow, it rises this often.
const NEWS_EVERY: Duration = Duration::from_millis(20);
/// So many nodes are told each time, in turn.
const TOLD_AT_ONCE: usize = 2;
/// Between these times, a new position waits so long for another message on its link. On a busy link it then costs no send.
const SEND_WITHIN: Duration = Duration::from_millis(2);
/// A new link waits at most this long before its record is written.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// How long a witness may take to answer, and a refused node to store that.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long a start tries to have its renewal decided.
const RENEWAL_MAX: Duration = Duration::from_secs(2);
/// The node's logs wait while the record's write has failed, or has taken this long. Its witnesses could not tell later copies apart.
const WRITE_MAX: Duration = POSITION_EVERY;
/// After so many failures that are of the disk, the node acknowledges nothing until it is restarted.
const FAILURES_MAX: u32 = 3;

/// Call `open` before anything else is stored, and then `check` and `start`, before any link is wanted.
pub struct Keeper {
    cluster: Rc<Cluster>,
    data: PathBuf,
    file: InPlace,
}

impl Keeper {
    /// Begins a life of the data folder.
    ///
    /// # Errors
    /// Damage; of the disk, unless it is only full.
    pub fn open<'a>(cluster: &'a Rc<Cluster>, data: &'a Path, generation: u64) -> Boxed<'a, Result<Keeper, StartFailure>> {
        Box::pin(async move {
            let (file, stored) = read(&cluster.io, data).await?;
            let (name, restores, is_empty) = (cluster.io.random_u64(), cluster.key.restores(), cluster.engine.last() == 0);
            let start = Start { node: cluster.me, name, restores, generation, is_empty, planted: cluster.planted };
            *cluster.standing.lock() = Standing::begin(stored, start);
            let mut keeper = Keeper { cluster: cluster.clone(), data: data.to_owned(), file };
            match keeper.store().await {
                Err(error) if !error.is_disk_full() => Err(error.into()),
                _ => Ok(keeper),
            }
        })
    }

    /// Asks all members for what they have witnessed. Each link has that check too. But the first link might be to a node that knows
    /// nothing, and this node would vote until the next one.
    ///
    /// # Errors
    /// The folder was set back. The error says whether the node heals.
    pub fn check<'a>(&'a mut self, topology: &'a Topology, trusted: Option<&'a [SocketAddr]>) -> Boxed<'a, Result<(), StartFailure>> {
        Box::pin(async move {
            let cluster = self.cluster.clone();
            cluster.standing.lock().founding = topology.founding();
            let (io, caller, reach) = (&cluster.io, cluster.caller(), Reach::new(topology, &Members::default(), trusted));
            let others = topology.nodes().iter().map(|node| node.spec.id).filter(|node| *node != cluster.me);
            let others = Vec::from_iter(others.filter_map(|node| Some((node, reach.address_of(node)?))));
            all(others.iter().map(|(node, address)| io.within(ANSWER_MAX, ask_witness(io, &caller, *address, *node))).collect()).await;
            let Some(set_back) = cluster.standing.lock().set_back() else {
                if topology.has_factor(1) || topology.members().count() == 1 {
                    cluster.standing.lock().vote_alone();
                }
                return Ok(());
            };
            // If this fails, the witness refuses the folder again.
            drop(self.store().await);
            let members = Vec::from_iter(others.into_iter().map(|(_, address)| address));
            Err(self.heal(&members, set_back).await)
        })
    }

    /// Rule I4. It asks the members in turn, until one has the renewal decided.
    async fn heal(&self, members: &[SocketAddr], set_back: SetBack) -> StartFailure {
        let (cluster, io) = (&self.cluster, &self.cluster.io);
        let (found, until) = (words::is_set_back(cluster.me, set_back.served != Served::Never), io.now().plus(RENEWAL_MAX));
        let advice = |why: &str| words::cannot_heal(cluster.me, why, set_back.served == Served::WithPeers);
        let never = |why: &str| StartFailure::Contradiction(format!("{found} {}", advice(why)));
        let question = MoveMessage::Renew { node: cluster.me, has_voted: set_back.served == Served::WithPeers };
        let mut obstacle = "no member that it knows answers; if they have changed, name one with --join instead of --founders".to_owned();
        for address in members.iter().cycle().skip(io.random_u64() as usize % members.len().max(1)) {
            match io.within(VISIT_MAX, ask_renewal(io, *address, &cluster.key, &question)).await {
                Some(Ok(Renewal::Decided(topology))) => {
                    let stored = store_renewal(io, &self.data, &topology).await;
                    return stored.map_or_else(StartFailure::from, |()| StartFailure::Heals(format!("{found} It starts again, empty.")));
                }
                Some(Ok(Renewal::Never(why))) => return never(&why),
                Some(Ok(Renewal::Later(why))) => obstacle = why,
                Some(Err(_)) | None => {}
            }
            if io.now() >= until {
                let again = "Each start tries to heal it, so first try to remove the cause that follows, and start it again.";
                return StartFailure::HealsLater(format!("{found} {again} {}", advice(&obstacle)));
            }
            io.sleep(ERROR_PAUSE).await;
        }
        never("it knows no other member; name one with --join instead of --founders")
    }

    /// Keeps the record from now on.
    pub fn start(self) {
        let cluster = self.cluster.clone();
        cluster.keeper.set(Some(cluster.io.spawn(Class::Foreground, self.keep())));
    }

    async fn store(&mut self) -> Result<(), EngineError> {
        store(&self.cluster, &mut self.file).await
    }

    /// Stores the record, and holds the logs while it lags.
    async fn store_in_time(&mut self) -> Result<(), EngineError> {
        let cluster = self.cluster.clone();
        let mut storing = std::pin::pin!(self.store());
        let stored = match cluster.io.within(WRITE_MAX, storing.as_mut()).await {
            Some(stored) => stored,
            None => {
                cluster.standing.set_lagging(true);
                storing.await
            }
        };
        cluster.standing.set_lagging(stored.is_err());
        if stored.as_ref().is_err_and(EngineError::is_disk_full) {
            // A log that waits cannot find that out, and give up the reserve.
            cluster.engine.note_disk_full();
        }
        stored
    }

    /// A disk that hangs must not keep a refused node running. So the writes run beside the wait for a refusal.
    async fn keep(mut self) -> InPlace {
        let cluster = self.cluster.clone();
        let set_back = || cluster.standing.lock().set_back();
        let is_refused_for_long = async {
            while set_back().is_none() {
                cluster.io.tick(POSITION_EVERY).await;
            }
            cluster.io.sleep(ANSWER_MAX).await;
        };
        race(self.keep_storing(), is_refused_for_long).await;
        if let Some(set_back) = set_back() {
            let found = words::is_set_back(cluster.me, set_back.served != Served::Never);
            cluster.end_for(StartFailure::Heals(format!("{found} It starts again.")));
        }
        self.file
    }

    /// Ends with the core, or when a refusal is stored.
    async fn keep_storing(&mut self) {
        let cluster = self.cluster.clone();
        let (mut next_at, mut news_at, mut turn, mut failures) = (cluster.io.now(), cluster.io.now(), cluster.me as usize, 0);
        let mut has_failed = false;
        while !cluster.is_ending() {
            let now = cluster.io.now();
            let (is_time, news) = (now >= next_at, if now >= news_at { cluster.standing.lock().take_news() } else { None });
            if is_time || news.is_some() || has_failed || cluster.standing.lock().is_due() {
                let stored = self.store_in_time().await;
                has_failed = stored.is_err();
                failures = if stored.as_ref().is_err_and(is_of_the_disk) { failures + 1 } else { 0 };
                if let Err(error) = stored {
                    let why = format!("{STANDING} cannot be written: {}", error.explain());
                    if failures == FAILURES_MAX {
                        return cluster.node.lose_folder(&format!("{why}; check the disk and restart, or replace the node"));
                    }
                    cluster.notice(0, STANDING, || format!("{why}; so writes wait, and no node that has restarted gets a link"));
                    cluster.io.sleep(ERROR_PAUSE).await;
                    if failures > 0 {
                        continue;
                    }
                } else if cluster.standing.lock().set_back().is_some() && !cluster.standing.lock().is_due() {
                    return;
                }
            }
            report_stranger(&cluster);
            if news.is_some() {
                // The tick that is due may come a little sooner after this one than its period.
                news_at = now.plus(NEWS_EVERY - LOOK_EVERY / 2);
            }
            if is_time {
                next_at = cluster.io.now().plus(POSITION_EVERY);
            }
            let telling = Telling { has_grown: news == Some(News::Grown), is_of_all: is_time };
            if telling.has_grown || telling.is_of_all {
                turn = turn.wrapping_add(TOLD_AT_ONCE);
                drop(cluster.io.spawn(Class::Foreground, testify(cluster.clone(), turn, TOLD_AT_ONCE, telling)));
            }
            cluster.io.tick(LOOK_EVERY).await;
        }
    }
}

/// A lack of room or of file descriptors ends by itself, and this does not.
fn is_of_the_disk(error: &EngineError) -> bool {
    !error.is_disk_full() && !matches!(error, EngineError::Io(error) if is_out_of_files(error))
}

async fn store(cluster: &Cluster, file: &mut InPlace) -> Result<(), EngineError> {
    let members = Vec::from_iter(cluster.topology().nodes().iter().map(|node| node.spec.id));
    let record = cluster.standing.lock().next_record(&members);
    file.write(&record.encode()).await?;
    cluster.standing.lock().on_stored(record);
    Ok(())
}

/// Call it when no core acknowledges anything more. The position rises once more, and all live members learn it. So they know every copy
/// of the folder that was made before the stop.
pub async fn testify_at_stop(cluster: &Rc<Cluster>) {
    note_log(cluster, Log::Core(cluster.core()), cluster.engine.durable());
    let Some(keeper) = cluster.keeper.take().filter(|_| cluster.standing.lock().set_back().is_none()) else { return };
    let told = async {
        if store(cluster, &mut keeper.await).await.is_ok() {
            testify(cluster.clone(), 0, usize::MAX, Telling { has_grown: true, is_of_all: true }).await;
        }
    };
    cluster.io.within(ANSWER_MAX, told).await;
}

/// A node of another founding has called this one as a member. If this one is alone, it has lost its disk and has founded again.
fn report_stranger(cluster: &Cluster) {
    let Some(node) = cluster.standing.lock().stranger.take() else { return };
    cluster.notice(node, "founding", || words::other_founding(&format!("that of node {node}")));
    if cluster.topology().has_only(cluster.me) {
        cluster.end_for(StartFailure::Contradiction(words::founded_again(cluster.me, node)));
    }
}

/// The file of a data folder, and its record unless there is none yet.
///
/// # Errors
/// Damage; of the disk.
pub async fn read(io: &Io, data: &Path) -> Result<(InPlace, Option<Record>), EngineError> {
    let (file, stored) = InPlace::open(io, data.join(STANDING), SLOT_BYTES).await?;
    Ok((file, stored.map(|bytes| Record::decode(&bytes)).transpose().map_err(|what| EngineError::corrupt(STANDING, 0, what))?))
}

#[derive(Clone, Copy)]
struct Telling {
    has_grown: bool,
    /// It has the lives of all members, and not only those of the sender and the receivers. Only such a message is answered.
    is_of_all: bool,
}

/// Tells `count` live nodes, beginning with the `turn`th.
async fn testify(cluster: Rc<Cluster>, turn: usize, count: usize, Telling { has_grown, is_of_all }: Telling) {
    let topology = cluster.topology();
    let others = Vec::from_iter(topology.nodes().iter().map(|node| node.spec.id).filter(|id| *id != cluster.me && cluster.is_alive(*id)));
    let told = Vec::from_iter(others.iter().cycle().skip(turn % others.len().max(1)).take(count.min(others.len())).copied());
    let lives = cluster.standing.lock().testimony(|node| if is_of_all { topology.index_of(node).is_some() } else { told.contains(&node) });
    let Some(lives) = lives.filter(|_| cluster.node.has_version(STANDING_VERSION)) else { return };
    let (lives, deadline) = (encode_lives(&lives), cluster.io.now().plus(ANSWER_MAX));
    let errand = || Errand::Lives { has_grown, lives: &lives };
    if is_of_all {
        all(told.iter().map(|node| cluster.errand(*node, 0, errand(), deadline)).collect()).await;
        return;
    }
    let links = Vec::from_iter(told.iter().filter_map(|&node| cluster.link(At { node, core: cluster.ring.core_of_vnode(node, 0)? }).ok()));
    let (head, bytes) = (cluster.head(cluster.io.now(), None), errand().encode());
    links.iter().for_each(|link| link.write(|out| encode(out, NOBODY, head, &Message::Errand { bytes: &bytes })));
    cluster.io.sleep(SEND_WITHIN).await;
    links.iter().for_each(|link| cluster.links.mark_dirty(link));
}

/// Takes `Errand::Lives`, and answers if the sender waits for that.
pub fn hear(cluster: &Cluster, ticket: &Ticket, lives: &[u8], has_grown: bool) {
    let topology = cluster.topology();
    match decode_lives(lives) {
        Ok(lives) => cluster.standing.lock().hear(&lives, |node| topology.index_of(node).is_some()),
        Err(_) => cluster.stats.malformed(),
    }
    if has_grown {
        cluster.standing.lock().add_news(News::Heard);
    }
    if ticket.id == NOBODY {
        return end_question(cluster, ticket);
    }
    cluster.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &[] });
}
