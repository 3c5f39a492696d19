//! Turns the feed on while a run's clients work, reads it through the run's faults, and takes bases meanwhile.
//!
//! At the end it reads the whole feed again. A change that appears or vanishes below a position that a reader had is a fault.

use super::image::Image;
use super::link::{Link, Ports};
use super::mirror;
use super::probes::Probes;
use super::stretch::Stretch;
use crate::cluster::air::Air;
use crate::faults::folders::ALARM;
use crate::seeds::{Kind, Outcome, Setup};
use crate::{cluster, scenario};
use ringkv_feed::anchor::Anchor;
use ringkv_feed::page::Page;
use ringkv_feed::state::Point;
use ringkv_io::sim::World;
use ringkv_io::{Class, Task};
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The fault that excuses a trimmed feed.
pub(crate) const DISK_FULL: &str = "disk full";
/// Bases under load. One more is taken at the end.
const BASES: u64 = 4;
/// Each writer of probes sends at most so many bursts.
const BURSTS: u64 = 40;
const END_MAX: Duration = Duration::from_secs(120);

/// A run calls one `start` method, then `finish` while its nodes serve, and `replay` at last. Without the feed they do nothing.
#[derive(Default)]
pub(crate) struct Recorder {
    seed: u64,
    is_on: bool,
    /// 0 for a lone node.
    founders: Cell<usize>,
    ports: OnceCell<Rc<Ports>>,
    probes: Probes,
    /// Each `FEEDGAP` begins another one.
    stretches: RefCell<Vec<Stretch>>,
    /// The last change of the last stretch. No fault of these runs may make the source refuse it.
    anchor: Cell<Anchor>,
    bases: RefCell<Vec<Image>>,
    trims: Cell<u64>,
    pub stops_writing: Cell<bool>,
    is_ending: Cell<bool>,
    /// The time since the world began, once all is read.
    ended_after: Cell<Option<Duration>>,
    timeline: RefCell<Vec<String>>,
    wrong: RefCell<Option<String>>,
}

impl Recorder {
    pub(crate) fn of<K: Kind>(setup: &Setup<K>) -> Rc<Recorder> {
        Rc::new(Recorder { seed: setup.seed, is_on: setup.has_feed(), ..Recorder::default() })
    }

    /// Call it in each life. Few lives of a busy node last long enough for a base, so it waits for the first one. Every third seed waits
    /// only in its second life, and turns the feed on under load.
    pub(crate) fn start_at_node(self: &Rc<Recorder>, run: &scenario::Run) {
        if self.is_on && self.ports.get().is_none() {
            self.start(Ports::in_world(&run.world, run.redis_ports(), false), 0);
            if self.seed.is_multiple_of(3) {
                return;
            }
        }
        if !self.is_ready() {
            run.world.run_until(END_MAX, || self.is_ready());
        }
    }

    pub(crate) fn start_in_cluster(self: &Rc<Recorder>, run: &mut cluster::Run) -> Result<(), String> {
        if self.is_on {
            // The feed needs a cluster version, and that needs gossip.
            run.air.iter().for_each(Air::clear);
            run.await_version()?;
            self.start(Ports::in_world(&run.world, run.redis_ports(), true), run.founding.nodes().len());
        }
        Ok(())
    }

    pub(crate) fn start(self: &Rc<Recorder>, ports: Rc<Ports>, founders: usize) {
        if self.is_on {
            self.founders.set(founders);
            drop(self.spawn(self.ports.get_or_init(|| ports), async |it, link| it.record(link).await));
        }
    }

    /// False until the first base is taken. Only the changes behind it are replayed.
    pub(crate) fn is_ready(&self) -> bool {
        !self.is_on || !self.bases.borrow().is_empty() || self.wrong.borrow().is_some()
    }

    /// Asks for the last base and the last pages. Returns whether they are there, or a fault is found.
    pub(crate) fn try_finish(&self) -> bool {
        self.stops_writing.set(true);
        self.is_ending.set(true);
        !self.is_on || self.ended_after.get().is_some() || self.wrong.borrow().is_some()
    }

    pub(crate) fn finish(&self, world: &World) -> Result<(), String> {
        let Some(ports) = self.ports.get() else { return Ok(()) };
        world.run_until(END_MAX, || self.try_finish());
        if self.try_finish() { Ok(()) } else { Err(format!("feed: the reader does not reach the end; {}", ports.trouble.borrow())) }
    }

    /// After `finish` and a loss of data: the old history must be refused, and a new one must have the next write.
    pub(crate) fn expect_new_history(self: &Rc<Recorder>) -> Option<Task<()>> {
        Some(self.spawn(self.ports.get().filter(|_| self.ended_after.get().is_some())?, async |it, link| {
            if !link.read(it.position(), 0).await.is_err_and(|why| why.starts_with("FEEDHISTORY")) {
                return Err("a group may have lost data, and its history goes on".to_owned());
            }
            let begin = Stretch::at_first(link).await?.begin;
            link.say("set probe0 anew").await?;
            link.read(begin, 0).await?.changes().next().map(drop).ok_or_else(|| "a new history lacks its first write".to_owned())
        }))
    }

    /// Adds the reader's finding to the outcome of a run. If all went well, it replays the recording in a new world.
    pub(crate) fn replay(&self, mut outcome: Outcome) -> Outcome {
        outcome.timeline.append(&mut self.timeline.borrow_mut());
        // After the alarm, groups are founded anew, and the feed must begin another history.
        let has_alarm = outcome.timeline.iter().any(|line| line.contains(ALARM));
        let wrong = self.wrong.take().filter(|why| !has_alarm || !why.starts_with("FEEDHISTORY"));
        outcome.failures.extend(wrong.map(|why| format!("feed: {why}")));
        if self.trims.get() > 0 && !outcome.faults.contains_key(DISK_FULL) {
            outcome.failures.push("feed: a reader got FEEDGAP, and no disk was full".to_owned());
        }
        if let Some(elapsed) = self.ended_after.get().filter(|_| outcome.failures.is_empty()) {
            let mut stretches = self.stretches.take();
            for base in self.bases.take() {
                if let Some(stretch) = stretches.iter_mut().rfind(|it| (it.begin.id..=it.end().id).contains(&base.point.id)) {
                    stretch.bases.push(base);
                }
            }
            for stretch in stretches.into_iter().filter(|stretch| stretch.bases.len() > 1) {
                mirror::check(stretch, self.seed, self.founders.get(), elapsed, &mut outcome);
            }
        }
        outcome
    }

    fn spawn(self: &Rc<Self>, ports: &Rc<Ports>, work: impl AsyncFnOnce(&Rc<Self>, &mut Link) -> Result<(), String> + 'static) -> Task<()> {
        let (recorder, mut link) = (self.clone(), ports.link());
        ports.io.spawn(Class::Foreground, async move {
            if let Err(why) = work(&recorder, &mut link).await {
                recorder.wrong.borrow_mut().get_or_insert(why);
            }
        })
    }

    fn note(&self, ports: &Ports, what: &str) {
        let (seconds, trouble) = (ports.io.now().0 as f64 / 1e9, ports.trouble.borrow());
        self.timeline.borrow_mut().push(format!("{seconds:>12.6} s  feed: {what}; last repeated: {trouble}"));
    }

    async fn take_base(&self, link: &mut Link) -> Result<(), String> {
        let base = Image::base(link).await?;
        self.note(&link.ports, &format!("a base at {}", base.point.id));
        self.bases.borrow_mut().push(base);
        Ok(())
    }

    async fn record(self: &Rc<Recorder>, link: &mut Link) -> Result<(), String> {
        let ports = link.ports.clone();
        ports.pause(1 << ports.below(4)).await;
        self.note(&ports, "it is turned on");
        // With the default limit, each full disk trims the feed, and leaves little to replay.
        link.say(if self.seed % 4 == 2 { "feed on" } else { "feed on bytes 100000000000" }).await?;
        self.note(&ports, "it is on");
        self.stretches.replace(vec![Stretch::at_first(link).await?]);
        let writers = [1, 4].map(|slowness| self.spawn(&ports, async move |it, link| it.write_probes(link, slowness).await));
        let bases = self.spawn(&ports, async |it, link| it.take_bases(link).await);
        while !(self.is_ending.get() && bases.is_done() && writers.iter().all(Task::is_done)) {
            match ports.below(4) {
                0 => self.catch_up(link).await?,
                _ => self.read_page(link).await?,
            }
            ports.pause(4).await;
        }
        self.take_base(link).await?;
        // The feed must pass the base.
        link.say("set probe0 last").await?;
        self.catch_up(link).await?;
        if self.bases.borrow().iter().any(|base| base.point.id > self.position().id || base.point.history != self.position().history) {
            return Err("the feed does not reach a base, although a write has followed it".to_owned());
        }
        let mut again = Stretch::at_first(link).await?;
        again.read_to(link, self.position().id).await?;
        self.trims.update(|trims| trims + u64::from(again.begin != self.stretches.borrow()[0].begin));
        self.stretches.borrow().iter().try_for_each(|stretch| stretch.compare(&again))?;
        self.ended_after.set(Some(Duration::from_nanos(ports.io.now().0)));
        Ok(())
    }

    async fn write_probes(&self, link: &mut Link, slowness: u64) -> Result<(), String> {
        for _ in (0..BURSTS).take_while(|_| !self.stops_writing.get()) {
            self.probes.write(link, 4).await?;
            link.ports.pause(8 * slowness).await;
        }
        Ok(())
    }

    async fn take_bases(&self, link: &mut Link) -> Result<(), String> {
        for number in (0..BASES).take_while(|_| !self.is_ending.get()) {
            self.take_base(link).await?;
            for _ in (0..8 << (2 * number)).take_while(|_| !self.is_ending.get()) {
                link.ports.pause(4).await;
            }
        }
        Ok(())
    }

    fn position(&self) -> Point {
        self.stretches.borrow().last().expect("the feed is on").end()
    }

    /// Reads all that was acknowledged until now.
    async fn catch_up(&self, link: &mut Link) -> Result<(), String> {
        let acknowledged = self.probes.acknowledged();
        let last = link.status().await?.last;
        while self.position().id < last {
            self.read_page(link).await?;
        }
        self.probes.check(acknowledged, last)
    }

    async fn read_page(&self, link: &mut Link) -> Result<(), String> {
        match link.read_after((self.position(), self.anchor.get()), link.ports.below(2) * 200, u32::MAX).await {
            Ok(page) => return self.take(page),
            Err(why) if why.starts_with("FEEDGAP") => self.trims.update(|trims| trims + 1),
            Err(why) => return Err(why),
        }
        let next = Stretch::at_first(link).await?;
        self.note(&link.ports, &format!("it is trimmed up to {}", next.begin.id));
        self.anchor.take();
        self.stretches.borrow_mut().push(next);
        self.probes.excuse_all_sent();
        Ok(())
    }

    fn take(&self, page: Page) -> Result<(), String> {
        let mut stretches = self.stretches.borrow_mut();
        let stretch = stretches.last_mut().expect("the feed is on");
        // Until a read has sealed it, a host may write below the floor of another.
        if self.trims.get() > 0 && stretch.begin == stretch.end() {
            self.probes.excuse_all_sent();
        }
        self.probes.find_in(&page)?;
        self.anchor.update(|anchor| anchor.after(&page));
        stretch.push(page);
        Ok(())
    }
}
