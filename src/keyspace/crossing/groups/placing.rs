//! At the first group's leader: founds the groups that spread databases need, and spreads those databases anew when nodes come and go.

use super::super::Crossing;
use super::super::transaction::Stop;
use ringkv_base::limits::{DATABASES, VOLUMES};
use ringkv_cluster::groups::{GroupId, group_of};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::PartitionId;
use ringkv_spread::map::Layout;
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long the next new group may take to get a leader.
const FOUNDING_MAX: Duration = Duration::from_secs(15);
const FOUNDING_PAUSE: Duration = Duration::from_millis(50);
const NODES_CHANGE: &str = "TRYAGAIN the cluster's nodes are changing; a database can be spread when `ringkv cluster status` shows no move";
const FEW_VNODES: &str = "ERR the databases come from a single node with fewer than 16 vnodes, and cannot be spread over a cluster";

impl Crossing {
    /// The partitions that a layout should have beside its home. None while vnodes move.
    fn even_partitions(&self, layout: &Layout) -> Option<Vec<PartitionId>> {
        let (groups, nodes) = (self.groups(), &self.groups().leading.nodes);
        let roster = groups.roster.borrow();
        Some(nodes.seats()?.without(|group| roster.is_spent(group)).choose(&layout.partitions()[1..], &roster.groups, nodes.me()))
    }

    /// The partitions for a volume that is to be spread. Their groups have leaders when this returns.
    pub(in crate::crossing) async fn found_partitions(self: &Rc<Crossing>, volume: u8) -> Result<Vec<PartitionId>, Stop> {
        let (groups, map, io) = (self.groups(), self.databases.map(volume), &self.common.io);
        if self.common.node.vnodes < DATABASES.into() {
            return Err(Stop::Refused(FEW_VNODES.to_owned()));
        }
        // Only a rule that undoes a move is taken now, and that leads to the partitions that the move came from.
        if map.is_moving() {
            return Ok(if map.is_undoing { &map.new } else { &map.old }.partitions().to_vec());
        }
        let partitions = self.even_partitions(map.target()).ok_or_else(|| Stop::Refused(NODES_CHANGE.to_owned()))?;
        self.enlist(&partitions).await?;
        // A group begins when it is first asked, so all are asked at once.
        let links: Vec<_> = partitions.iter().map(|group| self.link(*group)).collect();
        for link in links {
            let until = io.now().plus(FOUNDING_MAX);
            while !link.is_up() {
                if io.now() >= until || self.common.is_ending() {
                    let why = link.watcher.trouble();
                    return Err(Stop::Refused(format!("TRYAGAIN a new partition needs an answer from every node, and {why}")));
                }
                io.sleep(FOUNDING_PAUSE).await;
            }
        }
        debug_assert!(partitions.iter().all(|group| groups.roster.borrow().groups.contains(&group_of(*group))));
        Ok(partitions)
    }

    /// Adds groups to the roster, durably. From then on their vnodes wait for them when they move.
    async fn enlist(&self, wanted: &[GroupId]) -> Result<(), Stop> {
        let (roster, engine) = (&self.groups().roster, &self.common.engine);
        self.allow_partitions().await?;
        let new: Vec<GroupId> = wanted.iter().copied().filter(|group| !roster.borrow().groups.contains(group)).collect();
        if !new.is_empty() {
            roster.borrow_mut().groups.extend(new);
            self.store_roster(&roster.borrow());
        }
        Ok(Receipt::of_all(engine).synced(engine).await?)
    }

    /// Runs as long as this node leads.
    pub(super) async fn keep_even(self: &Rc<Crossing>) {
        let (nodes, mut even_at, mut warned) = (&self.groups().leading.nodes, None, None);
        let inbox = &self.groups().leading.inbox;
        inbox.preferred_leader.set(None);
        while !self.common.is_ending() {
            self.common.io.tick(LOOK_EVERY).await;
            let epochs = (0..VOLUMES).map(|volume| self.databases.map(volume).epoch).sum::<u64>();
            let state = nodes.placement().map(|placement| (placement.epoch, epochs));
            // An error means that this leader is at its end.
            if epochs > 0 && state == even_at && self.end_unused().await.is_err() {
                return;
            }
            if epochs == 0 || state == even_at {
                continue;
            }
            match self.even_out().await {
                Ok(is_even) => even_at = state.filter(|_| is_even),
                Err(stop) if std::mem::replace(&mut warned, state) != state => {
                    self.common.node.warn(&format!("the spread databases cannot follow the cluster's nodes now: {}", stop.text()));
                }
                Err(_) => {}
            }
            inbox.preferred_leader.set(self.leader_of_first().filter(|_| state == even_at));
        }
    }

    fn leader_of_first(&self) -> Option<u64> {
        let map = (0..VOLUMES).map(|volume| self.databases.map(volume)).find(|map| !map.is_plain())?;
        let nodes = &self.groups().leading.nodes;
        nodes.seats()?.leader_of_first(map.target().partitions(), nodes.me())
    }

    /// Begins the moves that are due. Returns whether there is nothing more to do.
    async fn even_out(self: &Rc<Crossing>) -> Result<bool, Stop> {
        let mut is_even = true;
        for volume in 0..VOLUMES {
            let map = self.databases.map(volume);
            if map.target().is_plain() {
                continue;
            }
            match self.even_partitions(map.target()).filter(|_| !map.is_moving()) {
                Some(partitions) if partitions == map.target().partitions()[1..] => continue,
                Some(_) => self.change(volume, None, false).await?,
                None => {}
            }
            is_even = false;
        }
        Ok(is_even)
    }
}
