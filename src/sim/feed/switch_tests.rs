//! Two regions with faults switch back and forth by the steps of `ringkv_feed::switch`. Each has a follower, and the switching tool is
//! killed at random.
//!
//! Writers at both regions append to the same lists all the time. A reply names a place in the list. If a write were lost or ran twice, or
//! if both regions took writes, some acknowledged write would not be in its place at the end.

use super::directed::Verdict;
use super::image::Image;
use super::link::{Link, Ports, bytes_of, number_of, transaction};
use super::mirror::{follow, load};
use super::region::{Region, Stage};
use super::stretch::Stretch;
use crate::cluster::FaultSet;
use crate::seeds::Kind;
use crate::stress::writer::command;
use ringkv_base::prng::seeds;
use ringkv_feed::state::{Order, Point};
use ringkv_feed::switch::{Obstacle, Step, follow_step, switch_step};
use ringkv_io::Class;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const LISTS: u64 = 8;
const SWITCHES: usize = 5;
/// Writes between two switches, at least.
const WRITES: usize = 20;
/// A cluster refuses a step that is out of date.
const OUTDATED: [&str; 4] = ["FEEDROLE", "FEEDHISTORY", "FEEDPOSITION", "FEEDENDED"];

#[derive(Default)]
struct Ledger {
    sent: Cell<u64>,
    /// The number of a write, a list, and the length of that list after it.
    acknowledged: RefCell<Vec<(u64, u64, i64)>>,
    refused: RefCell<BTreeSet<u64>>,
    is_over: Cell<bool>,
    wrong: RefCell<Option<String>>,
}

impl Ledger {
    async fn write(&self, link: &mut Link) -> Verdict {
        self.sent.update(|sent| sent + 1);
        let (number, lists) = (self.sent.get(), BTreeSet::from_iter((0..=link.ports.below(3)).map(|_| link.ports.below(LISTS))));
        let lines = lists.iter().map(|list| format!("rpush l{list} {number}"));
        match link.attempt(&if lists.len() == 1 { lines.map(|line| command(&line)).collect() } else { transaction(lines) }).await {
            Ok(Some(reply)) => {
                for (list, len) in lists.iter().zip(reply.items()) {
                    self.acknowledged.borrow_mut().push((number, *list, number_of(len)?));
                }
            }
            Ok(None) => {}
            Err(why) if why.starts_with("READONLY") => drop(self.refused.borrow_mut().insert(number)),
            Err(why) => return Err(why),
        }
        Ok(())
    }

    async fn check(&self, link: &mut Link) -> Verdict {
        for list in 0..LISTS {
            let reply = link.say(&format!("lrange l{list} 0 -1")).await?;
            let all: Vec<u64> = reply.items().iter().flat_map(bytes_of).flat_map(|word| String::from_utf8_lossy(word).parse()).collect();
            if BTreeSet::from_iter(&all).len() < all.len() || all.iter().any(|number| self.refused.borrow().contains(number)) {
                return Err(format!("list {list} has a write twice, or one that was refused: {all:?}"));
            }
            let is_lost = |(number, to, len): &&(u64, u64, i64)| *to == list && all.get(*len as usize - 1) != Some(number);
            if let Some((number, _, len)) = self.acknowledged.borrow().iter().find(is_lost) {
                return Err(format!("write {number} was acknowledged at place {len} of list {list}, which is {all:?}"));
            }
        }
        Ok(())
    }

    /// Repeats some work in the background, with pauses of up to so many milliseconds.
    fn keep(self: &Rc<Ledger>, ports: &Rc<Ports>, pause_ms: u64, mut work: impl AsyncFnMut(&Ledger, &mut Link) -> Verdict + 'static) {
        let (ledger, mut link) = (self.clone(), ports.link());
        drop(ports.io.spawn(Class::Foreground, async move {
            while !ledger.is_over.get() {
                if let Err(why) = work(&ledger, &mut link).await {
                    ledger.wrong.borrow_mut().get_or_insert(why);
                }
                link.ports.io.sleep(Duration::from_millis(link.ports.below(pause_ms))).await;
            }
        }));
    }
}

async fn take_step(own: &mut Link, other: &mut Link, switches: bool) -> Result<Step, String> {
    let (ours, theirs) = (own.status().await?, other.status().await?);
    let step = if switches { switch_step(&ours, &theirs, own.ports.below(2) == 0) } else { follow_step(&ours, &theirs) };
    let taken = match step {
        Step::OrderOwn(order) | Step::OrderOther(order) => {
            let link = if step == Step::OrderOwn(order) { own } else { other };
            // So faults meet orders, too.
            link.ports.has_advanced.set(true);
            link.ports.io.sleep(Duration::from_millis(link.ports.below(6))).await;
            link.order(order).await
        }
        Step::Replay { after, successor } => {
            async { own.apply(successor, &other.read_after((after, ours.anchor), 100, u32::MAX).await?).await.map(drop) }.await
        }
        // The two states are of different moments. If a base is really needed, the switch never ends.
        Step::Base(_) | Step::Wait(_) | Step::Done => {
            own.ports.trouble.replace(format!("{step:?}"));
            Ok(())
        }
    };
    taken.or_else(|why| if OUTDATED.iter().any(|code| why.starts_with(code)) { Ok(()) } else { Err(why) }).map(|()| step)
}

async fn switch(own: &Rc<Ports>, other: &Rc<Ports>) -> Verdict {
    for _ in 0..100 {
        let tool = async {
            let (mut ours, mut theirs) = (own.link(), other.link());
            while take_step(&mut ours, &mut theirs, true).await? != Step::Done {
                own.pause(1).await;
            }
            Ok(())
        };
        if let Some(done) = own.io.within(Duration::from_millis(own.below(3_000)), tool).await {
            return done;
        }
    }
    Err(format!("a switch does not end: {:?}", [own, other].map(|ports| ports.trouble.take())))
}

async fn switch_under_load(both: [Rc<Ports>; 2], ledger: Rc<Ledger>) -> Verdict {
    let [mut east, mut west] = both.each_ref().map(Ports::link);
    east.say("database spread 0").await.and(west.say("database spread 0").await)?;
    east.say("feed on").await?;
    load(&mut west, &Image::base(&mut east).await?).await?;
    for (own, mut other) in [(&both[0], both[1].link()), (&both[1], both[0].link())] {
        (0..2).for_each(|_| ledger.keep(own, 60, async |ledger, link| ledger.write(link).await));
        ledger.keep(own, 200, async move |_, link| take_step(link, &mut other, false).await.map(drop));
    }
    for round in 1..=SWITCHES {
        let wanted = ledger.acknowledged.borrow().len() + WRITES;
        while ledger.acknowledged.borrow().len() < wanted {
            both[0].pause(4).await;
        }
        switch(&both[round % 2], &both[1 - round % 2]).await?;
    }
    ledger.is_over.set(true);
    switch(&both[0], &both[1]).await?;
    // The fence keeps late writes out of the comparison.
    let (history, successor) = (east.status().await?.state.history, west.status().await?.state.successor);
    east.order(Order::Fence { history, successor }).await?;
    while take_step(&mut west, &mut east, false).await? != Step::Wait(Obstacle::Drained) {}
    let id = west.status().await?.position;
    follow(&both[1], &Stretch::at(Point { history, id }), successor, id, false).await?;
    ledger.check(&mut east).await?;
    Image::of(&mut east).await?.compare(&Image::of(&mut west).await?)
}

#[test]
#[ignore = "full tier"]
fn switches_under_faults_lose_no_write_and_leave_one_source() {
    for seed in seeds(4) {
        let (stage, ledger) = (Stage::new(seed), Rc::new(Ledger::default()));
        // A full disk would trim the feed.
        let cluster = |nodes| stage.cluster(stage.plan(nodes, Some(1), FaultSet { full: false, ..FaultSet::FAULTS }));
        let [mut east, mut west] = [[0, 3], [5, 3], [0, 0], [3, 1]][seed as usize % 4]
            .map(|nodes| Region { has_faults: true, ..if nodes == 0 { stage.lone(None) } else { cluster(nodes) }.unwrap() });
        let work = switch_under_load([east.ports.clone(), west.ports.clone()], ledger.clone());
        let found = (stage.run(&mut [&mut east, &mut west], work), ledger.wrong.take());
        assert_eq!(found, (Ok(()), None), "seed {seed}: {:#?} {:#?}", east.outcome().timeline, west.outcome().timeline);
    }
}
