//! The steps of following and of a planned switch (F10), and the words of an order.
//!
//! The tools keep no state. They ask both clusters for their `Status`, carry out one `Step`, and ask again. Each order names the state that
//! it expects, so a cluster refuses the order of a run that is out of date.
//!
//! A switch has four orders: fence the source, hand its archives to the drained mirror, promote that, and let the old source follow.
//!
//! # The command `FEED`
//!
//! Tools take these steps with `FEED`, at any node. A history or successor is 16 hexadecimal digits, and an id is `ms-seq`. `state` has the
//! bytes of a *status*, and `page` those of a *page*. These forms need `role:backup`:
//!
//! - `STATUS` answers lines of `name:value`, as in `INFO feed`. `STATE` answers the status.
//! - `READ history id wait-ms [rows [anchor]]` answers the page after the id, of a few MiB at most. It waits up to 2 s for a change. A
//!   history of zeros means the present one. The anchor is `id/checksum` of the last change; a source with another one answers `FEEDFORK`.
//! - `NOTE name` answers `=`, and what `SETNOTE` has stored as `restore`, `former` or `users`.
//! - `PIECE history stamp host offset` answers the next bytes of the long row that a page names.
//! - `REPORT kind name [field number]...` answers OK. The kind `archive` has `oldest_ms` and `newest_ms`, and `mirror` has `complete_ms`.
//!   Both have `progress_percent`.
//! - `FORGET kind name` removes a report from the metrics, and answers OK.
//! - `OVERVIEW` answers those metrics, for other nodes.
//!
//! These need `role:admin`. Those from `FENCE` to `HOLD` answer the status.
//!
//! - `ON [KEEP ms] [BYTES n]` begins a history or sets its limits, and `OFF` ends it. Both answer OK.
//! - `FENCE history successor`: the source stops taking writes, in favour of that mirror.
//! - `LOAD history id [REPLACE]`: begins to take the base of that point.
//! - `LOADED successor`: becomes a mirror.
//! - `FOLLOW history id base-history base-id`: a fenced source or a mirror at the first point follows the second, which has the same data.
//! - `PROMOTE successor [FORCE]`: takes writes, in a new history.
//! - `ANCHOR successor id anchor`: tells a mirror its last change.
//! - `INHERIT successor`: the promoted cluster may write the archives of its source.
//! - `HOLD successor id`: the mirror replays nothing behind the id for 30 s.
//! - `SETNOTE name bytes`: stores up to 64 KiB for a tool.
//! - `APPLY successor total offset bytes`: takes up to 4 MiB of a page that begins at the mirror's position. The last fragment replays the
//!   page, and answers the new position.
//!
//! Repeat a request after `TRYAGAIN`, `CLUSTERDOWN` or `BUSY`, and `APPLY` from offset 0. After `FEEDPOSITION`, go on from the position in
//! the status. After `NONAMESPACE name`, create that strict namespace. `FEEDHISTORY`, `NOTEMPTY`, `DIVERGED` and the other errors are
//! final.

use crate::anchor::Anchor;
use crate::id::Id;
use crate::state::{Order, Point, Role, State, Status};

/// Reads a history or a successor: 16 hexadecimal digits.
pub fn parse_history(word: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(word).ok().filter(|_| word.len() <= 16 && word.iter().all(u8::is_ascii_hexdigit))?;
    u64::from_str_radix(digits, 16).ok()
}

fn parse_point(history: &[u8], id: &[u8]) -> Option<Point> {
    Some(Point { history: parse_history(history).filter(|history| *history != 0)?, id: Id::parse(id)? })
}

fn parse_flag(rest: &[&[u8]], name: &[u8]) -> Option<bool> {
    match rest {
        [] => Some(false),
        [word] => word.eq_ignore_ascii_case(name).then_some(true),
        _ => None,
    }
}

fn parse_limits(words: &[&[u8]]) -> Option<Order> {
    let (mut keep_ms, mut keep_bytes) = (None, None);
    for pair in words.chunks(2) {
        let number: u64 = std::str::from_utf8(pair.get(1)?).ok()?.parse().ok()?;
        match &pair[0].to_ascii_uppercase()[..] {
            b"KEEP" if number > 0 => keep_ms = Some(number),
            b"BYTES" => keep_bytes = Some(number),
            _ => return None,
        }
    }
    Some(Order::On { keep_ms, keep_bytes })
}

impl Order {
    /// Reads the words behind `FEED`. `None` is a syntax error. No client can order `Break`.
    pub fn parse(words: &[&[u8]]) -> Option<Order> {
        let (name, rest) = words.split_first()?;
        Some(match (&name.to_ascii_uppercase()[..], rest) {
            (b"ON", limits) => parse_limits(limits)?,
            (b"OFF", []) => Order::Off,
            (b"FENCE", [history, successor]) => Order::Fence { history: parse_history(history)?, successor: parse_history(successor)? },
            (b"LOAD", [history, id, rest @ ..]) => Order::Load { base: parse_point(history, id)?, replaces: parse_flag(rest, b"REPLACE")? },
            (b"LOADED", [successor]) => Order::Loaded { successor: parse_history(successor)? },
            (b"FOLLOW", [old, at, new, base]) => Order::Follow { at: parse_point(old, at)?, base: parse_point(new, base)? },
            (b"ANCHOR", [successor, at, anchor]) => {
                Order::Anchor { successor: parse_history(successor)?, at: Id::parse(at)?, anchor: Anchor::parse(anchor)? }
            }
            (b"INHERIT", [successor]) => Order::Inherit { successor: parse_history(successor)? },
            (b"HOLD", [successor, upto]) => Order::Hold { successor: parse_history(successor)?, upto: Id::parse(upto)? },
            (b"PROMOTE", [successor, rest @ ..]) => {
                Order::Promote { successor: parse_history(successor)?, is_forced: parse_flag(rest, b"FORCE")? }
            }
            _ => return None,
        })
    }

    /// Its words behind `FEED`.
    pub fn words(self) -> Vec<String> {
        let point = |Point { history, id }| format!("{history:016x} {id}");
        let limit = |name, limit: Option<u64>| limit.map(|limit| format!("{name} {limit}")).unwrap_or_default();
        let line = match self {
            Order::On { keep_ms, keep_bytes } => format!("ON {} {}", limit("KEEP", keep_ms), limit("BYTES", keep_bytes)),
            Order::Off => "OFF".to_owned(),
            Order::Fence { history, successor } => format!("FENCE {history:016x} {successor:016x}"),
            Order::Load { base, replaces } => format!("LOAD {} {}", point(base), if replaces { "REPLACE" } else { "" }),
            Order::Loaded { successor } => format!("LOADED {successor:016x}"),
            Order::Follow { at, base } => format!("FOLLOW {} {}", point(at), point(base)),
            Order::Promote { successor, is_forced } => format!("PROMOTE {successor:016x} {}", if is_forced { "FORCE" } else { "" }),
            Order::Anchor { successor, at, anchor } => format!("ANCHOR {successor:016x} {at} {anchor}"),
            Order::Inherit { successor } => format!("INHERIT {successor:016x}"),
            Order::Hold { successor, upto } => format!("HOLD {successor:016x} {upto}"),
            Order::Break => "BREAK".to_owned(),
        };
        line.split_whitespace().map(str::to_owned).collect()
    }
}

/// What a tool does next. Its *own* cluster is to follow the *other* one, or to take over from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    OrderOwn(Order),
    OrderOther(Order),
    /// Read the other feed after this point and the own anchor, and apply it to the own cluster.
    Replay {
        after: Point,
        successor: u64,
    },
    /// The own cluster needs a base of the other one.
    Base(Need),
    /// Nothing can be done until a cluster changes.
    Wait(Obstacle),
    /// The own cluster is the source, and the other one follows it.
    Done,
}

/// Why a cluster needs a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// It takes writes, and has nothing to do with the other cluster.
    First,
    /// It has a part of a base.
    Unfinished,
    /// The source has trimmed changes that it lacks.
    Gap,
    /// The source's history does not continue its data.
    OtherHistory,
    /// It is a lost source. Its heir lacks the changes after this point.
    Lost(Point),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A cluster is in the middle of an order.
    Pending,
    SameCluster,
    /// The other cluster has this role, so there is nothing to follow.
    NoSource(Role),
    /// The source is fenced, and the mirror has all its changes.
    Drained,
    /// The own cluster is fenced, and its mirror is not promoted yet.
    Fenced,
    /// The own cluster is the source, and the other one does not follow it yet.
    NoMirror,
    /// The own cluster was promoted, and its old source still takes writes.
    TwoSources,
    /// The source is fenced in favour of another mirror.
    OtherHeir,
    /// Both clusters take writes, and one comes from a restore or a rehearsal.
    Copy,
}

fn descends(heir: &State, history: u64) -> bool {
    history != 0 && heir.parent.history == history && matches!(heir.role, Role::Source | Role::Fenced)
}

fn follow_from(at: Point, heir: &State) -> Step {
    Step::OrderOwn(Order::Follow { at, base: Point { history: heir.history, id: Id::end_of(heir.since) } })
}

/// A mirror that has no change of its history yet takes the last one of the parent history. So a consumer's id outlasts several switches.
fn first_anchor(own: &Status, other: &Status) -> Option<Anchor> {
    let since = Id::end_of(other.state.since);
    let is_inherited = other.anchor.is_known() && other.state.role != Role::Mirror && !other.state.is_copy();
    let has_none = own.anchor.id == since || !own.anchor.is_known() && own.position == since;
    Some(if is_inherited { other.anchor } else { Anchor::at(since) }).filter(|anchor| has_none && *anchor != own.anchor)
}

/// The next step of a follower. It never gives an order to the other cluster.
pub fn follow_step(own: &Status, other: &Status) -> Step {
    let (ours, theirs, at) = (&own.state, &other.state, own.state.point(own.position));
    let is_followed = matches!(theirs.role, Role::Loading | Role::Mirror) && theirs.base.history == ours.history;
    let base = |need| if theirs.role == Role::Source { Step::Base(need) } else { Step::Wait(Obstacle::NoSource(theirs.role)) };
    match ours.role {
        _ if ours.is_pending || theirs.is_pending => Step::Wait(Obstacle::Pending),
        _ if (ours.history, ours.successor) == (theirs.history, theirs.successor) && ours.role != Role::Off => {
            Step::Wait(Obstacle::SameCluster)
        }
        Role::Source if is_followed => Step::Done,
        Role::Source if descends(theirs, ours.history) => Step::OrderOwn(Order::Fence { history: ours.history, successor: theirs.history }),
        Role::Source if theirs.role != Role::Source => Step::Wait(Obstacle::NoMirror),
        Role::Source if descends(ours, theirs.history) => Step::Wait(Obstacle::TwoSources),
        Role::Source if ours.is_copy() || theirs.is_copy() => Step::Wait(Obstacle::Copy),
        Role::Source | Role::Off => base(Need::First),
        Role::Fenced if is_followed => Step::Wait(Obstacle::Fenced),
        Role::Fenced if descends(theirs, at.history) && theirs.parent.id == at.id => follow_from(at, theirs),
        Role::Fenced if descends(theirs, at.history) => base(Need::Lost(theirs.parent)),
        Role::Loading if at.history == theirs.history => base(Need::Unfinished),
        Role::Mirror if at.history == theirs.history => match theirs.until != 0 && at.id >= Id::end_of(theirs.until) {
            true if at.id.stamp > theirs.until => base(Need::OtherHistory),
            true if theirs.role == Role::Fenced => Step::Wait(Obstacle::Drained),
            true => Step::Wait(Obstacle::NoSource(theirs.role)),
            false if at.id < other.first => base(Need::Gap),
            false => match first_anchor(own, other) {
                Some(anchor) => Step::OrderOwn(Order::Anchor { successor: ours.successor, at: at.id, anchor }),
                None => Step::Replay { after: at, successor: ours.successor },
            },
        },
        Role::Mirror if descends(theirs, at.history) && theirs.parent == at => follow_from(at, theirs),
        Role::Fenced | Role::Loading | Role::Mirror => base(Need::OtherHistory),
    }
}

/// The next step of a switch that makes the own cluster the source. It fences the other one only once the mirror `is_close` behind.
pub fn switch_step(own: &Status, other: &Status, is_close: bool) -> Step {
    let (successor, theirs) = (own.state.successor, &other.state);
    match follow_step(own, other) {
        Step::Replay { .. } | Step::Wait(Obstacle::Drained) if theirs.role == Role::Fenced && theirs.successor != successor => {
            Step::Wait(Obstacle::OtherHeir)
        }
        Step::Replay { .. } if theirs.role == Role::Source && is_close => {
            Step::OrderOther(Order::Fence { history: theirs.history, successor })
        }
        Step::Wait(Obstacle::Drained) if !own.is_heir => Step::OrderOwn(Order::Inherit { successor }),
        Step::Wait(Obstacle::Drained) => Step::OrderOwn(Order::Promote { successor, is_forced: false }),
        Step::Wait(Obstacle::NoMirror) => match follow_step(other, own) {
            Step::OrderOwn(order) => Step::OrderOther(order),
            _ => Step::Wait(Obstacle::NoMirror),
        },
        step => step,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Stamp;
    use crate::state::Facts;
    use ringkv_base::prng::Prng;

    /// Two clusters with one clock. A write is its stamp.
    #[derive(Default)]
    struct World {
        status: [Status; 2],
        data: [Vec<Stamp>; 2],
        acknowledged: Vec<Stamp>,
        clock: Stamp,
    }

    impl World {
        /// Cluster 1 mirrors cluster 0.
        fn new() -> World {
            let mut world = World::default();
            assert_eq!(world.follow(1), Step::Wait(Obstacle::NoSource(Role::Off)));
            world.obey(0, Order::On { keep_ms: None, keep_bytes: None });
            assert_eq!([0, 1].map(|own| world.follow(own)), [Step::Wait(Obstacle::NoMirror), Step::Base(Need::First)]);
            let base = Point { history: world.status[0].state.history, id: Id::end_of(world.clock) };
            world.obey(1, Order::Load { base, replaces: false });
            assert_eq!([0, 1].map(|own| world.follow(own)), [Step::Done, Step::Base(Need::Unfinished)]);
            let successor = world.status[1].state.successor;
            world.obey(1, Order::Anchor { successor, at: base.id, anchor: Anchor::at(base.id) });
            world.obey(1, Order::Loaded { successor });
            world
        }

        fn follow(&self, own: usize) -> Step {
            follow_step(&self.status[own], &self.status[1 - own])
        }

        fn settle(&mut self, at: usize) {
            if self.status[at].state.is_pending {
                self.status[at].state = self.status[at].state.settled(self.clock);
            }
        }

        fn begin(&mut self, at: usize, order: Order) {
            self.settle(at);
            self.clock += 1;
            let status = &mut self.status[at];
            let facts = Facts { random: self.clock, clock: self.clock, position: status.position, ..Facts::default() };
            match (status.state.after(order, facts), order) {
                (Ok(_), Order::Anchor { anchor, .. }) => status.anchor = anchor,
                (Ok(_), Order::Inherit { .. }) => status.is_heir = true,
                (Ok(Some(state)), Order::Follow { .. }) => *status = Status { state, position: state.base.id, ..Status::default() },
                (Ok(Some(state)), _) => (status.state, status.position) = (state, state.base.id),
                _ => {}
            }
        }

        fn obey(&mut self, at: usize, order: Order) {
            self.begin(at, order);
            self.settle(at);
        }

        /// Some hosts take writes until a fence is settled.
        fn write(&mut self) {
            let takes_writes =
                self.status.map(|Status { state, .. }| state.role.takes_writes() || state.role == Role::Fenced && state.is_pending);
            assert_ne!(takes_writes, [true; 2]);
            if let Some(at) = takes_writes.iter().position(|takes| *takes) {
                assert_eq!(self.data[at], self.acknowledged);
                self.clock += 1;
                self.data[at].push(self.clock);
                self.acknowledged.push(self.clock);
            }
        }

        fn carry_out(&mut self, own: usize, step: Step) {
            let (mirror, source) = (self.status[own], self.status[1 - own].state);
            match step {
                Step::OrderOwn(order) => self.begin(own, order),
                Step::OrderOther(order) => self.begin(1 - own, order),
                Step::Replay { after, successor }
                    if (Role::Mirror, successor, after.id) == (mirror.state.role, mirror.state.successor, mirror.position)
                        && source.check_read(after).is_ok() =>
                {
                    let end = (after.id.stamp + 20).min(if source.until == 0 { self.clock } else { source.until });
                    let page: Vec<_> =
                        self.data[1 - own].iter().copied().filter(|stamp| (after.id.stamp + 1..=end).contains(stamp)).collect();
                    self.data[own].extend(page);
                    self.status[own].position = Id::end_of(end);
                }
                _ => {}
            }
        }
    }

    /// Runs in both directions decide on statuses of any age. Their steps arrive late, twice or never.
    #[test]
    fn crashed_and_doubled_switches_leave_one_source_with_all_writes() {
        let mut most_epochs = 0;
        for seed in 0..300 {
            let (mut world, mut prng) = (World::new(), Prng::new(seed));
            let mut seen = vec![world.status];
            for _ in 0..seed {
                let own = prng.below(2) as usize;
                let [ours, theirs] = [own, 1 - own].map(|at| match prng.below(4) {
                    0 => seen[prng.below(seen.len() as u64) as usize][at],
                    _ => world.status[at],
                });
                match prng.below(4) {
                    0 => world.settle(own),
                    1 => world.carry_out(own, follow_step(&ours, &theirs)),
                    kind => world.carry_out(own, switch_step(&ours, &theirs, kind == 2)),
                }
                world.write();
                assert!((0..2).all(|own| !matches!(world.follow(own), Step::Base(_))), "seed {seed}");
                seen.push(world.status);
            }
            for own in [0, 1, 0] {
                for _ in 0..30 {
                    (0..2).for_each(|at| world.settle(at));
                    world.carry_out(own, switch_step(&world.status[own], &world.status[1 - own], true));
                }
                world.write();
            }
            assert_eq!((world.follow(0), &world.data[0]), (Step::Done, &world.acknowledged), "seed {seed}");
            most_epochs = most_epochs.max(world.status[0].state.epoch);
        }
        assert!(most_epochs > 20);
    }

    #[test]
    fn a_lost_source_fences_itself_and_needs_a_base() {
        let mut world = World::new();
        let Step::Replay { after, successor } = world.follow(1) else { panic!() };
        world.write();
        world.obey(1, Order::Promote { successor, is_forced: false });
        assert_eq!(switch_step(&world.status[1], &world.status[0], true), Step::Wait(Obstacle::TwoSources));
        world.carry_out(0, world.follow(0));
        world.settle(0);
        assert_eq!(world.follow(0), Step::Base(Need::Lost(after)));
        assert_eq!(switch_step(&world.status[1], &world.status[0], true), Step::Wait(Obstacle::NoMirror));
    }

    #[test]
    fn only_the_heir_takes_over_and_a_late_mirror_fences_nothing() {
        let mut world = World::new();
        let [source, mirror] = world.status;
        assert_eq!(world.status.map(|status| switch_step(&status, &status, true)), [Step::Wait(Obstacle::SameCluster); 2]);
        assert_eq!(switch_step(&mirror, &Status { first: Id::MAX, ..source }, true), Step::Base(Need::Gap));
        world.obey(0, Order::Fence { history: source.state.history, successor: 999 });
        world.carry_out(1, world.follow(1));
        assert_eq!(switch_step(&world.status[1], &world.status[0], true), Step::Wait(Obstacle::OtherHeir));
        world.obey(0, Order::Promote { successor: 999, is_forced: false });
        assert!(matches!(world.follow(1), Step::OrderOwn(Order::Follow { .. })));
        assert_eq!(follow_step(&mirror, &world.status[0]), Step::Base(Need::OtherHistory));
    }

    #[test]
    fn orders_are_read_as_they_are_written() {
        let parse = |line: &str| Order::parse(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let lines = "ON,ON KEEP 5 BYTES 0,OFF,FENCE # #,LOAD # 1-2,LOAD # 1-2 REPLACE,LOADED #,FOLLOW # 1-2 # 3-4,PROMOTE #,\
                     PROMOTE # FORCE,ANCHOR # 1-2 1-1/a,INHERIT #,HOLD # 1-2";
        for line in lines.replace('#', "0123456789abcdef").split(',') {
            assert_eq!(parse(&line.to_lowercase()).unwrap().words().join(" "), line);
        }
        for line in ["", "BREAK", "ON KEEP", "ON KEEP 0", "ON BYTES -1", "OFF 1", "LOADED +1", "LOAD 0 1-2", "LOAD 1 x", "PROMOTE 1 NOW"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
