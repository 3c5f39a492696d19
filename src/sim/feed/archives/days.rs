//! Draws the events of a run, and checks each against what the source's clients have seen.

mod sick_disks;

use super::super::link::{Link, transaction};
use super::super::region::{Region, Servers, Stage};
use super::store::Store;
use super::tools::{self, Archived, Archiver, Consumer, Data, Restored, SETS, data_of};
use super::{Archives, REFUSED, RESTORED};
use crate::cluster::FaultSet;
use crate::faults::fates::any_of;
use crate::seeds::{Outcome, Setup};
use crate::stress::writer::command;
use ringkv_base::prng::Prng;
use ringkv_base::time::WallMs;
use ringkv_feed::archive::{Goal, Request, SILENCE_MS};
use ringkv_io::sim::DiskImage;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

/// The third region takes restores and clones.
const SPARE: usize = 2;
/// `--at` may miss by the skew that it allows.
const PRECISION_MS: u64 = 2_000;
const ROUNDS_MAX: u32 = 100;
pub(super) const GIVEN_UP: &str = "a reader gives up";

type Checked = Result<(), String>;
type Event = (&'static str, u64, fn(&Archives) -> bool, fn(&mut Days) -> Checked);

/// Each with its weight.
pub(super) const EVENTS: [Event; 20] = [
    ("writes", 24, |_| true, |days| days.write(days.source)),
    ("archivers run", 14, |_| true, Days::run_archivers),
    ("followers run", 8, |_| true, Days::run_followers),
    ("the consumer reads", 8, |_| true, Days::consume),
    ("a restore into the spare node", 10, |_| true, |days| days.restore(SPARE).map(drop)),
    ("a restore into the mirror", 1, |set| set.regions, Days::restore_into_mirror),
    ("a bad deploy is undone", 1, |set| set.regions, Days::undo_deploy),
    ("a switch", 3, |set| set.regions, Days::switch),
    ("a rehearsal", 2, |set| set.regions, Days::rehearse),
    ("a region is lost", 2, |set| set.regions, Days::lose_region),
    ("a power cut", 3, |set| set.crashes, Days::cut_power),
    ("the disks are copied", 4, |set| set.disks, Days::copy_disks),
    ("the disks are set back", 3, |set| set.disks, Days::set_back),
    ("a clone runs", 3, |set| set.disks, Days::run_clone),
    ("disks fill", 2, |set| set.disks, |days| days.fill_or_hang(true)),
    ("disks hang", 1, |set| set.disks, |days| days.fill_or_hang(false)),
    ("tables rot", 2, |set| set.disks, Days::rot),
    ("a clock is wrong", 2, |set| set.clock, Days::shift_clock),
    ("time passes", 8, |set| set.time, Days::pass_time),
    ("an object is lost", 1, |set| set.store, Days::lose_object),
];

pub(super) struct Days {
    regions: [Region; 3],
    stage: Stage,
    prng: Prng,
    outcome: Outcome,
    /// The region that is production.
    source: usize,
    /// What its clients may have seen at which true times. The last one is the present.
    moments: Vec<(RangeInclusive<WallMs>, Data)>,
    store: Rc<Store>,
    archivers: [Archiver; 3],
    consumer: Consumer,
    /// A copy of the source's.
    disks: Option<Vec<DiskImage>>,
    /// Whether a refusal of the source's archiver, of the follower and of the consumer would have a reason.
    excused: [bool; 3],
    /// If it is set, a conversation may end with `GIVEN_UP`.
    patience: Option<Duration>,
}

pub(super) fn run(setup: &Setup<Archives>) -> Outcome {
    let mut days = match Days::new(setup) {
        Ok(days) => days,
        Err(why) => return Outcome { seed: setup.seed, failures: vec![why], ..Outcome::default() },
    };
    if let Err(why) = days.play(setup) {
        days.note(&format!("FAILED: {why}"));
        days.outcome.failures.push(why);
    }
    Outcome { fingerprint: days.stage.world.fingerprint(), ..std::mem::take(&mut days.outcome) }
}

fn compare(what: &str, found: &Data, expected: &Data) -> Checked {
    let [more, less] = [found - expected, expected - found].map(|numbers| Vec::from_iter(numbers.into_iter().take(5)));
    if found == expected { Ok(()) } else { Err(format!("{what} has {more:?} too much, and lacks {less:?}")) }
}

impl Days {
    fn new(setup: &Setup<Archives>) -> Result<Days, String> {
        let (stage, mut prng) = (Stage::new(setup.seed), Prng::new(setup.seed));
        stage.world.plant(setup.planted);
        let cluster = || stage.cluster(stage.plan(3, Some(1), FaultSet::NONE));
        let first = if setup.seed.is_multiple_of(4) { cluster()? } else { stage.lone(setup.cores)? };
        Ok(Days {
            regions: [first, stage.lone(setup.cores)?, stage.lone(setup.cores)?],
            outcome: Outcome { seed: setup.seed, ..Outcome::default() },
            source: 0,
            moments: vec![(stage.io.wall_ms()..=WallMs::MAX, Data::new())],
            store: Rc::new(Store::new(prng.next_u64())),
            archivers: [1, 2, 3].map(|number| Archiver::new(number, number)),
            consumer: Consumer::default(),
            disks: None,
            excused: [false; 3],
            patience: None,
            stage,
            prng,
        })
    }

    fn play(&mut self, setup: &Setup<Archives>) -> Checked {
        self.consumer = self.talk([0, 1], async |[east, west]| {
            east.say("database spread 0").await.and(west.say("database spread 0").await)?;
            east.say("feed on").await?;
            tools::replace(west, east).await?;
            Consumer::begin(east).await
        })?;
        self.check_newest()?;
        self.store.has_faults.set(setup.faults.store);
        let events = EVENTS.iter().filter(|(_, _, is_on, _)| is_on(&setup.faults));
        let events = Vec::from_iter(events.flat_map(|event| std::iter::repeat_n(event, event.1 as usize)));
        while self.outcome.commands < setup.commands {
            let (name, _, _, event) = any_of(&mut self.prng, &events);
            self.note(name);
            *self.outcome.faults.entry((*name).to_owned()).or_default() += 1;
            event(self)?;
        }
        self.run_followers().and_then(|()| self.consume()).and_then(|()| self.check_newest())
    }

    fn note(&mut self, what: &str) {
        self.outcome.timeline.push(format!("{} at source {}: {what}", self.stage.io.wall_ms(), self.source));
    }

    fn talk<const N: usize, T: 'static>(
        &mut self,
        regions: [usize; N],
        talk: impl AsyncFnOnce(&mut [Link; N]) -> Result<T, String> + 'static,
    ) -> Result<T, String> {
        let mut links = regions.map(|at| self.regions[at].ports.link());
        let (io, patience) = (self.stage.io.clone(), self.patience);
        self.stage.run(&mut self.regions.each_mut(), async move {
            let Some(patience) = patience else { return talk(&mut links).await };
            io.within(patience, talk(&mut links)).await.ok_or(GIVEN_UP)?
        })
    }

    fn data(&mut self, at: usize) -> Result<Data, String> {
        // A rotten source may refuse its keys, and still give its feed.
        if self.patience.is_some() && at == self.source {
            return Ok(self.present().clone());
        }
        self.talk([at], async |[link]| data_of(link).await)
    }

    fn present(&self) -> &Data {
        &self.moments.last().expect("there is a first one").1
    }

    /// Production has got this data, at some time of this range.
    fn record(&mut self, during: RangeInclusive<WallMs>, data: Data) {
        let (times, _) = self.moments.last_mut().expect("there is a first one");
        *times = *times.start()..=*during.end();
        self.moments.push((*during.start()..=WallMs::MAX, data));
    }

    /// Production goes on from an earlier moment. An archive that lacks the lost writes shows that moment for all the time since.
    fn go_back(&mut self) -> Checked {
        let data = self.data(self.source)?;
        let since = *self.moments.iter().rfind(|(_, known)| *known == data).ok_or("production has data that it never had")?.0.start();
        self.record(since..=self.stage.io.wall_ms(), data);
        self.excused = [true; 3];
        Ok(())
    }

    fn write(&mut self, at: usize) -> Checked {
        for _ in 0..=self.prng.below(30) {
            let (numbers, began) = (self.outcome.commands..=self.outcome.commands + self.prng.below(3), self.stage.io.wall_ms());
            let lines = Vec::from_iter(numbers.clone().map(|number| format!("sadd s{} {number}", number % SETS)));
            let commands = if let [line] = &lines[..] { vec![command(line)] } else { transaction(lines) };
            self.talk([at], async move |[link]| link.insist(&commands).await).map_err(|why| format!("a write in region {at} got {why}"))?;
            (self.outcome.commands, self.outcome.acknowledged) = (numbers.end() + 1, self.outcome.acknowledged + 1);
            if at == self.source {
                self.record(began..=self.stage.io.wall_ms(), self.present().iter().copied().chain(numbers).collect());
            }
        }
        Ok(())
    }

    fn wait(&mut self, ms: u64) -> Checked {
        self.stage.world.suspend(Duration::from_millis(ms));
        (0..SPARE).try_for_each(|at| self.talk([at], async |[link]| link.status().await.map(drop)))
    }

    fn pass_time(&mut self) -> Checked {
        let ms = any_of(&mut self.prng, &[3_000, 5_000, 10_000, 40_000, 600_000, 7_200_000, 100_000_000]);
        // The feed keeps a day, and many hours add up.
        if ms > 3_600_000 {
            self.excused[1..].fill(true);
        }
        self.wait(ms)
    }

    fn cut_power(&mut self) -> Checked {
        self.outcome.crashes += 1;
        self.regions[self.prng.below(2) as usize].restart(&self.stage.world, None).map(drop)
    }

    fn lose_object(&mut self) -> Checked {
        self.store.lose_segment();
        Ok(())
    }

    fn archive(&mut self, at: usize) -> Result<Archived, String> {
        let (mut archiver, store) = (std::mem::take(&mut self.archivers[at]), self.store.clone());
        let round = async move |[link]: &mut [Link; 1]| archiver.round(link, &store).await.map(|archived| (archiver, archived));
        let archived;
        (self.archivers[at], archived) = self.talk([at], round)?;
        let tail = self.store.tail();
        self.note(&format!("archiver {at}: {archived:?}; segment {} of {} ends at {}", tail.number, tail.time_ms, tail.end.id));
        match archived {
            _ if at != self.source => {}
            Archived::Refused if !self.excused[0] => return Err("production has lost its archive".to_owned()),
            Archived::Refused => self.archivers[at].writer.takes_over = true,
            Archived::All => self.excused[0] = false,
            Archived::Some | Archived::Waits => {}
        }
        Ok(archived)
    }

    fn run_archivers(&mut self) -> Checked {
        let first = self.prng.below(2) as usize;
        (first..=first + self.prng.below(4) as usize).try_for_each(|turn| self.archive(turn % 2).map(drop))
    }

    /// The archive gets all, with a base.
    fn archive_all(&mut self) -> Checked {
        for _ in 0..ROUNDS_MAX {
            match self.archive(self.source)? {
                Archived::All if self.store.bases().last().is_some_and(|base| base.chain == self.store.tail().chain) => return Ok(()),
                Archived::Waits => self.archive(1 - self.source).and_then(|_| self.wait(SILENCE_MS / 3))?,
                _ => {}
            }
        }
        Err("production is not archived".to_owned())
    }

    /// Returns whether `own` is in sync with `other`.
    fn follow(&mut self, own: usize, other: usize) -> Result<bool, String> {
        let is_in_sync = self.talk([own, other], async |[own, other]| tools::follow(own, other, false).await)?;
        if is_in_sync {
            compare("a mirror in sync", &self.data(own)?, &self.data(other)?)?;
        }
        Ok(is_in_sync)
    }

    /// The operator gives a mirror a new base if it needs one.
    fn run_followers(&mut self) -> Checked {
        let (source, mirror) = (self.source, 1 - self.source);
        self.follow(source, mirror)?;
        while !self.follow(mirror, source)? {
            if !std::mem::take(&mut self.excused[1]) {
                return Err("a sound mirror is refused".to_owned());
            }
            self.talk([mirror, source], async |[own, other]| tools::replace(own, other).await)?;
        }
        // A source that was set back may still write below the clock of the mirror's base.
        let is_ahead = async |[own, other]: &mut [Link; 2]| Ok(own.status().await?.position > other.status().await?.last);
        self.excused[1] = self.excused[1] && self.talk([mirror, source], is_ahead)?;
        compare("the source", &self.data(source)?, self.present())
    }

    /// Returns the consumer's error. Without one, it must have the data of that region.
    fn poll(&mut self, at: usize) -> Result<Option<String>, String> {
        let mut consumer = self.consumer.clone();
        let error;
        (self.consumer, error) = self.talk([at], async move |[link]| consumer.poll(link).await.map(|error| (consumer, error)))?;
        if error.is_none() {
            let expected = self.data(at)?;
            compare("a consumer without an error", &self.consumer.data, &expected)?;
        }
        Ok(error)
    }

    fn consume(&mut self) -> Checked {
        match (self.poll(self.source)?, std::mem::take(&mut self.excused[2])) {
            (None, _) => {}
            (Some(_), true) => self.consumer = self.talk([self.source], async |[link]| Consumer::begin(link).await)?,
            (Some(why), false) => return Err(format!("a sound consumer got {why}")),
        }
        Ok(())
    }

    /// A region beside production takes writes, has an archiver, and may get the consumer.
    fn use_stranger(&mut self, at: usize) -> Checked {
        for _ in 0..self.prng.between(2, 8) {
            match self.prng.below(6) {
                0 => self.write(at)?,
                1 => self.write(self.source)?,
                2 => self.poll(at).map(|_| self.excused[2] = true)?,
                3 => self.wait(SILENCE_MS * 2 / 3).and_then(|()| self.archive_all())?,
                _ => self.archive(at).map(drop)?,
            }
        }
        Ok(())
    }

    fn switch(&mut self) -> Checked {
        let (old, new) = (self.source, 1 - self.source);
        // A promotion drops the older feed of its region, so a consumer must read something between two switches.
        self.write(old).and_then(|()| self.consume())?;
        self.run_followers().and_then(|()| self.archive_all())?;
        if self.prng.below(4) > 0 {
            self.write(old)?;
        }
        if !self.talk([new, old], async |[own, other]| tools::follow(own, other, true).await)? {
            return Err("a switch is refused".to_owned());
        }
        (self.source, self.disks) = (new, None);
        match self.poll(old)?.ok_or("the former source does not tell its consumer")? {
            ended if ended.starts_with("FEEDENDED") && self.prng.one_in(2) => self.consumer.go_on_after(&ended),
            _ => {}
        }
        Ok(())
    }

    /// By `--rehearse`, or by a plain promotion while production's follower is stopped.
    fn rehearse(&mut self) -> Checked {
        let (mirror, has_flag) = (1 - self.source, self.prng.one_in(2));
        self.run_followers()?;
        self.talk([mirror], async move |[link]| tools::promote(link, has_flag, false).await)?;
        if has_flag {
            self.follow(self.source, mirror)?;
        }
        self.use_stranger(mirror)?;
        self.talk([mirror, self.source], async |[own, other]| tools::replace(own, other).await)
    }

    fn lose_region(&mut self) -> Checked {
        let (old, new, takes_archive) = (self.source, 1 - self.source, self.prng.one_in(2));
        self.run_followers()?;
        if self.prng.one_in(2) {
            self.write(old).and_then(|()| self.run_archivers())?;
        }
        self.talk([new], async move |[link]| tools::promote(link, false, takes_archive).await)?;
        (self.source, self.disks, self.archivers[old].writer.takes_over) = (new, None, false);
        let last = self.moments.len() - 1;
        self.go_back().and_then(|()| self.archive_all())?;
        // Both regions are sources, and the archive is that of the old one until it has changed hands.
        self.moments[last].0 = *self.moments[last].0.start()..=self.stage.io.wall_ms();
        self.use_stranger(old).and_then(|()| self.run_followers())
    }

    fn copy_disks(&mut self) -> Checked {
        self.disks = Some(self.regions[self.source].restart(&self.stage.world, None)?);
        Ok(())
    }

    fn set_back(&mut self) -> Checked {
        let Some(disks) = self.disks.take() else { return Ok(()) };
        self.regions[self.source].restart(&self.stage.world, Some(disks))?;
        self.go_back()
    }

    /// Production's archiver runs meanwhile. Otherwise nobody could tell a clone from a machine that has moved.
    fn run_clone(&mut self) -> Checked {
        let Some(disks) = self.disks.take_if(|disks| disks.len() == 1) else { return Ok(()) };
        self.archive_all()?;
        self.regions[SPARE].restart(&self.stage.world, Some(disks))?;
        self.archivers[SPARE] = Archiver::new(self.archivers[self.source].writer.cluster, 3);
        self.use_stranger(SPARE)?;
        self.excused[1] = true;
        self.follow(1 - self.source, SPARE).map(drop)
    }

    /// The archiver runs before and after it. Otherwise wrong times would look like a quiet day's. A cluster refuses such a clock.
    fn shift_clock(&mut self) -> Checked {
        let (Servers::Lone(run), Servers::Lone(_)) = (&self.regions[self.source].servers, &self.regions[1 - self.source].servers) else {
            return Ok(());
        };
        let (node, offset_ms) = (run.node, any_of(&mut self.prng, &[-3_600_000, -90_000, 20_000, 90_000, 3_600_000, 50_000_000]));
        self.note(&format!("by {offset_ms} ms"));
        self.archive_all()?;
        self.stage.world.set_wall_offset_ms(node, offset_ms);
        for _ in 0..self.prng.between(1, 3) {
            self.write(self.source).and_then(|()| self.wait(2_500))?;
            if self.prng.one_in(2) {
                self.run_archivers()?;
            }
        }
        self.stage.world.set_wall_offset_ms(node, 0);
        self.excused[1..].fill(true);
        self.write(self.source).and_then(|()| self.archive_all())
    }

    fn try_restore(&mut self, at: usize, request: Request, steps: usize) -> Result<Restored, String> {
        let store = self.store.clone();
        let restored = self.talk([at], async move |[link]| tools::restore(link, &store, request, steps).await)?;
        self.note(&format!("{:?}: {restored:?}", request.goal));
        if let Restored::Refused(why) = &restored {
            *self.outcome.errors.entry(why.split('(').next().unwrap_or_default().to_owned()).or_default() += 1;
        }
        *self.outcome.counts.entry(if restored == Restored::Done { RESTORED } else { REFUSED }).or_default() += 1;
        Ok(restored)
    }

    /// Restores the newest moment or one of some time ago, and repeats the command after an interruption. Returns whether it is done.
    fn restore(&mut self, at: usize) -> Result<bool, String> {
        let (back, now_ms) = (4 << self.prng.below(8), self.stage.io.wall_ms());
        let times = self.moments[self.moments.len().saturating_sub(1 + self.prng.below(back) as usize)].0.clone();
        let time_ms = (times.start() + self.prng.below(2) * self.prng.below(20_000)).min(now_ms);
        let (words, is_newest) = (self.prng.next_u64(), self.prng.one_in(4));
        let request = |then_ms| Request { words, goal: if is_newest { Goal::Newest } else { Goal::At(time_ms + then_ms - now_ms) } };
        let steps = if at != self.source && self.prng.one_in(3) { self.prng.below(4) as usize } else { usize::MAX };
        let mut restored = self.try_restore(at, request(now_ms), steps)?;
        if restored == Restored::Interrupted {
            self.wait(10_000).and_then(|()| self.archive_all())?;
            restored = self.try_restore(at, request(self.stage.io.wall_ms()), usize::MAX)?;
        }
        if restored != Restored::Done {
            return Ok(false);
        }
        let data = self.data(at)?;
        let found = Vec::from_iter(self.moments.iter().filter(|(_, known)| *known == data).map(|(times, _)| times));
        let fits = |times: &&RangeInclusive<WallMs>| *times.start() <= time_ms + PRECISION_MS && time_ms - PRECISION_MS <= *times.end();
        match found.iter().any(|times| is_newest || fits(times)) {
            true => Ok(true),
            false if found.is_empty() => Err("a restore has data that production never had".to_owned()),
            false => Err(format!("a restore of {time_ms} has the data of {found:?}")),
        }
    }

    /// Only a lost object excuses a refusal.
    fn check_newest(&mut self) -> Checked {
        self.store.has_faults.set(false);
        self.archive_all()?;
        match self.try_restore(SPARE, Request { words: 0, goal: Goal::Newest }, usize::MAX)? {
            Restored::Done => compare("the newest moment", &self.data(SPARE)?, self.present()),
            Restored::Refused(why) if why.ends_with("missing") => Ok(()),
            other => Err(format!("the newest moment is not restored: {other:?}")),
        }
    }

    fn restore_into_mirror(&mut self) -> Checked {
        let mirror = 1 - self.source;
        self.excused[1] = true;
        if self.restore(mirror)? {
            self.follow(self.source, mirror).and_then(|_| self.use_stranger(mirror))?;
        }
        self.run_followers()
    }

    fn undo_deploy(&mut self) -> Checked {
        let began = self.stage.io.wall_ms();
        self.talk([self.source], async |[link]| link.say("flushall").await)?;
        self.record(began..=self.stage.io.wall_ms(), Data::new());
        self.archive_all()?;
        let began = self.stage.io.wall_ms();
        if self.restore(self.source)? {
            let data = self.data(self.source)?;
            self.record(began..=self.stage.io.wall_ms(), data);
            self.excused[1..].fill(true);
        }
        Ok(())
    }
}
