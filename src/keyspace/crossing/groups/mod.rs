//! Crossing commands between the groups of a cluster. Each group's leader stands where a core stands on a single node, but its messages go
//! over connections, and it can fail by itself. `ringkv_spread::line` has the rules for that (X3, X6 and X7).
//!
//! | file | contents |
//! | --- | --- |
//! | `frames` | the messages and their bytes |
//! | `link` | a coordinator's connection to one host, and its lines |
//! | `guests` | a host's connections from coordinators; the start of a new leader |
//! | `placing` | at the first group: founding groups, and keeping spread databases even |
//! | `ending` | ending the groups that have no keys |

mod ending;
mod frames;
mod guests;
mod link;
mod placing;

use super::messages::{Message, Reply, Request};
use super::{Crossing, Slot};
use crate::execution::program::Step;
use crate::leading::Leading;
use crate::places::Part;
use frames::Frame;
use guests::Visitor;
pub(super) use link::{Link, Tenure};
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_io::executor::signal::{Signal, all};
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::OtherGroups;
use ringkv_spread::line::Guests;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// How long the first group waits for another group's answer to a question about clients.
const ANSWER_MAX: Duration = Duration::from_secs(4);

/// The other groups, as the first group has logged them. Another group only names itself as `ending`, once it has retired.
#[derive(Default)]
pub(super) struct Roster {
    pub groups: Vec<GroupId>,
    /// These are among `groups`.
    pub ending: Vec<GroupId>,
    /// It only grows.
    pub ended: Vec<GroupId>,
}

impl Roster {
    fn is_spent(&self, group: GroupId) -> bool {
        self.ending.contains(&group) || self.ended.contains(&group)
    }
}

/// What the leader of one group knows of the others.
pub struct Groups {
    pub me: GroupId,
    pub leading: Leading,
    /// The first group's watcher, which has the others.
    pub watcher: Rc<LeaderWatcher>,
    pub(super) roster: RefCell<Roster>,
    /// So many of the roster's ends are decided.
    pub(super) ended_decided: Cell<usize>,
    /// Each session holds a clone of the first, and each change of a map one of the second.
    sessions: Rc<()>,
    pub(super) changes: Rc<()>,
    links: RefCell<BTreeMap<GroupId, Rc<Link>>>,
    pub(super) guests: RefCell<Guests>,
    visitors: RefCell<BTreeMap<GroupId, Rc<Visitor>>>,
    /// This leader keeps everybody out until its guests have settled.
    pub(super) is_gated: Cell<bool>,
    /// Raised when more of the log is decided, the lease returns, or a guest's line changes.
    pub(super) changed: Signal,
}

impl Groups {
    pub(super) fn new(leading: Leading) -> Groups {
        Groups {
            me: leading.nodes.group(),
            watcher: leading.watcher.clone(),
            ended_decided: Cell::new(0),
            sessions: Rc::default(),
            changes: Rc::default(),
            roster: RefCell::default(),
            links: RefCell::default(),
            guests: RefCell::new(Guests::new(leading.term, [])),
            visitors: RefCell::default(),
            is_gated: Cell::new(false),
            changed: Signal::new(),
            leading,
        }
    }

    /// Whether there is another group.
    pub fn are_several(&self) -> bool {
        self.me != FIRST || !self.roster.borrow().groups.is_empty()
    }

    fn has_ended(&self, group: GroupId) -> bool {
        self.watcher.has_ended(group) || self.roster.borrow().ended[..self.ended_decided.get()].contains(&group)
    }

    /// The groups that this one tells about its clients.
    fn partners(&self) -> Vec<GroupId> {
        if self.me == FIRST { self.roster.borrow().groups.clone() } else { vec![FIRST] }
    }

    /// Called when more of the log is decided.
    pub(super) fn on_durable(&self) {
        self.changed.raise();
        self.links.borrow().values().for_each(|link| link.on_durable());
    }

    pub(super) fn for_each_link(&self, each: impl FnMut(&Rc<Link>)) {
        self.links.borrow().values().for_each(each);
    }
}

/// The error of a command that needs a group without a leader. Clients get the text as it is.
fn cluster_down(watcher: &LeaderWatcher) -> String {
    format!("{}{}", crate::execution::run::CLUSTER_DOWN, watcher.trouble())
}

impl Crossing {
    /// Only for the leader of a group.
    fn groups(&self) -> &Groups {
        self.groups.as_ref().expect("a single node has no groups")
    }

    /// At the first group's leader: all other groups.
    pub fn roster(&self) -> Vec<GroupId> {
        self.groups.as_ref().map(|groups| groups.roster.borrow().groups.clone()).unwrap_or_default()
    }

    /// Whether this is a group's leader, and the cluster has other groups.
    pub fn has_other_groups(&self) -> bool {
        self.groups.as_ref().is_some_and(Groups::are_several)
    }

    /// Whether all groups have a leader whose keys a command names.
    pub fn has_hosts(&self, number: u8, step: Step<'_>) -> bool {
        let links = self.groups().links.borrow();
        let Some(volume) = self.databases.volumes().of(number).filter(|_| !links.values().all(|link| link.is_up())) else { return true };
        let (map, mut are_up) = (self.databases.map(volume), true);
        step.for_each_key(|key| are_up &= links.get(&group_of(map.owner(key))).is_none_or(|link| link.is_up()));
        are_up
    }

    /// `tell` for another group. Requests go through `ask_group`, and rows through the link's outbox.
    pub(super) fn tell_group(self: &Rc<Crossing>, group: GroupId, message: Message) {
        match message {
            Message::Release { owner, part } => {
                let link = self.link(group);
                if let Some(clock) = self.clock_for_host(ringkv_feed::Planted::ReleaseWithoutClock) {
                    link.send_in_line(&Frame::Clock(clock));
                }
                link.send_in_line(&Frame::Release { owner, part });
            }
            Message::Unwatch { flag } => self.link(group).send_in_line(&Frame::Unwatch(flag)),
            Message::Acknowledge { number, .. } => self.acknowledge_guest(group, number),
            Message::Raise { flag } => self.answer_guest(group, &Frame::Raise(flag)),
            _ => unreachable!("only cores send each other this"),
        }
    }

    pub(super) fn ask_group(self: &Rc<Crossing>, group: GroupId, part: Part, request: Request) -> Rc<Slot> {
        let link = self.link(group);
        // Decided rows go first, so the request does not meet the locks that they free.
        if link.is_up() && link.line.borrow().current().is_some() {
            self.send_due(&link);
        }
        link.ask(self.next_number(), part, self.databases.volumes().swaps(), request)
    }

    /// Asks the client side of other groups: see `Observer::answer_group`. The first group asks all, and the others ask the first. Unless
    /// the question is `needed`, a group that is not connected is left out. Each error names a group that has not answered.
    pub async fn ask_partners(self: &Rc<Crossing>, question: &[u8], is_needed: bool) -> Vec<Result<Vec<u8>, String>> {
        let ask = async |group: GroupId| {
            let link = self.link(group);
            if !is_needed && !link.is_up() {
                return Err(cluster_down(&link.watcher));
            }
            let asked = self.ask(Part { partition: group, volume: 0 }, Request::Ask(question.to_vec()));
            let answer = if is_needed { Some(asked.await) } else { self.common.io.within(ANSWER_MAX, asked).await };
            match answer {
                Some(Ok(Reply::Told(told))) => Ok(told),
                _ => Err(cluster_down(&link.watcher)),
            }
        };
        all(self.groups.iter().flat_map(Groups::partners).map(ask).collect()).await
    }
}

impl OtherGroups for Crossing {
    fn is_first(&self) -> bool {
        self.groups().me == FIRST
    }

    fn tell(self: Rc<Self>, encode: &dyn Fn() -> Vec<u8>) {
        if self.has_other_groups() {
            let word = Frame::Word(encode());
            self.groups().partners().into_iter().for_each(|group| self.link(group).send_word(&word));
        }
    }
}
