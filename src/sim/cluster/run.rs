//! Many seeds of `cluster`: what `cargo sim --cluster` does, and what they have to show.

use crate::SimRun;
use crate::cluster::hardships;
use crate::cluster::{
    FIVE_REPLICAS, FLOORS, FORGOTTEN, FaultSet, LOST_DATAGRAM, NO_GOSSIP, ONE_REPLICA, REFUSED, SHARD_STOPPED, Setup, run,
};
use crate::cluster::{losses, operator, orders, programs, shape, two_copies};
use crate::faults::ages::DAYS;
use crate::faults::harm::Harm;
use crate::faults::off_clocks::CLOCK_OFF;
use crate::faults::rot;
use crate::faults::{estranged, folders, revenants};
use crate::seeds::{Kind, Outcome, Summary, Switch};
use ringkv_cluster::coordinator::Planted;

/// Faults that every run of many seeds must have seen.
const FAULTS_WANTED: &[&str] = &[
    "crash",
    "kill",
    "link cut one way",
    "link cut both ways",
    "node cut off",
    "all nodes down",
    "reset",
    "chunked delivery",
    "slow io",
    "core pause",
    "torn write",
];

/// Faults that most seeds lack. Only a long run must have seen them.
const RARE_FAULTS_WANTED: &[&str] = &[
    "crash before",
    "crash during",
    "crash after",
    "ENOSPC",
    "EIO durable write",
    SHARD_STOPPED,
    operator::JOIN,
    operator::LEAVE,
    operator::REPLACE,
    operator::WEIGHT,
    operator::CANCEL,
    operator::FELL_MEANWHILE,
    operator::CUT_MEANWHILE,
    operator::MOVERS_CUT,
    operator::DISK_LOST,
    ONE_REPLICA,
    FIVE_REPLICAS,
    rot::ROT,
    rot::MENDED,
    rot::WHILE_DOWN,
    rot::BEYOND_MENDING,
    Harm::WrongBytes.name(),
    Harm::BadSectors.name(),
    Harm::CutShort.name(),
    Harm::Gone.name(),
    Harm::SetBack.name(),
    two_copies::OTHER_DOWN,
    two_copies::OTHER_REPLACED,
    two_copies::SET_BACK_RUNNING,
    two_copies::SET_BACK_STOPPED,
    hardships::SEVERAL_DEAD,
    hardships::SEVERAL_ROTTEN,
    hardships::SEVERAL_FULL,
    hardships::CAUGHT_UP,
    orders::COPIES,
    orders::RATE,
    estranged::MET_EMPTIED,
    REFUSED,
    revenants::RETRIED,
    LOST_DATAGRAM,
    NO_GOSSIP,
    CLOCK_OFF,
    shape::FEW_NODES,
    shape::MANY_NODES,
    shape::RACKS,
    "EIO write",
    "EIO read",
    operator::REJOIN,
    operator::TAKER_EMPTIED,
    operator::MISNAMED,
    orders::RACK,
    orders::REBALANCE,
    orders::REPAIR,
    orders::NAMESPACE,
    orders::PLAN_KEPT,
    losses::LOST,
    estranged::MET_NEWCOMER,
    folders::SET_BACK,
    folders::HEALED,
    folders::MOVED,
];

/// The switches of the kinds that run other clients on these clusters. One of them stands for all faults of disks.
pub(crate) const fn few_switches<K: AsMut<FaultSet>>() -> [Switch<K>; 7] {
    [
        ("time", |set| set.as_mut().time = false),
        ("clock", |set| set.as_mut().clock = false),
        ("disk", |set| *set.as_mut() = FaultSet { slow: false, full: false, errors: false, ..*set.as_mut() }),
        ("network", |set| set.as_mut().network = false),
        ("cut", |set| set.as_mut().cut = false),
        ("crash", |set| set.as_mut().crash = false),
        ("moves", |set| set.as_mut().moves = false),
    ]
}

impl Kind for FaultSet {
    type Planted = Planted;

    const FLAGS: &'static str = " --cluster";
    const WHAT: &'static str = " of clusters";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 2_500;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(FLOORS, 0), (FORGOTTEN, 0), (DAYS, 100)];
    const PLANTED: &'static [Planted] = Planted::ALL;
    const FAULTS: FaultSet =
        FaultSet { crash: true, cut: true, network: true, slow: true, clock: true, full: true, errors: true, moves: true, time: true };
    const SWITCHES: &'static [Switch<FaultSet>] = &[
        ("time", |set| set.time = false),
        ("clock", |set| set.clock = false),
        ("slow", |set| set.slow = false),
        ("network", |set| set.network = false),
        ("cut", |set| set.cut = false),
        ("full", |set| set.full = false),
        ("errors", |set| set.errors = false),
        ("crash", |set| set.crash = false),
        ("moves", |set| set.moves = false),
    ];

    fn name(planted: Planted) -> &'static str {
        planted.name()
    }

    fn run(setup: &Setup) -> Outcome {
        run(setup)
    }

    fn lacks(_asked: &SimRun, all: &Summary) -> Vec<String> {
        let versions = if programs::are_several() { programs::FAULTS_WANTED } else { &[] };
        let rare = if all.is_long() { RARE_FAULTS_WANTED } else { &[] };
        let mut lacks = all.missing(FAULTS_WANTED.iter().chain(rare).chain(versions));
        let count = |name| all.counts.get(name).copied().unwrap_or_default();
        let ((_, rising), (forgotten, _)) = (count(FLOORS), count(FORGOTTEN));
        if forgotten == 0 || rising * 4 < all.seeds * 3 {
            lacks.push(format!("too little was forgotten: {forgotten} cells, and floors rose in {rising} of {} seeds", all.seeds));
        }
        lacks
    }
}
