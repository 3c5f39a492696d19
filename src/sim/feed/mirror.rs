//! Replays a recording into a region of another shape, which has faults of its own and moves its keys meanwhile.
//!
//! The mirror loads the first base. At each later base it must have exactly that data. Two followers race, and cut their pages anywhere.
//! A reader must never see half of a change. At the end the mirror is promoted.

use super::image::Image;
use super::link::{Link, Ports};
use super::probes::Probes;
use super::region::{Region, Stage};
use super::stretch::{Stretch, line_of};
use crate::cluster::FaultSet;
use crate::faults::fates::any_of;
use crate::seeds::{Kind, Outcome};
use crate::stress::writer::command;
use ringkv_base::prng::Prng;
use ringkv_command::db::stress::{self, Stress};
use ringkv_feed::id::Id;
use ringkv_feed::state::Order;
use ringkv_io::Class;
use ringkv_io::executor::signal::all;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// What runs count: changes between two bases that a mirror has matched.
pub(crate) const REPLAYED: &str = "changes replayed";
/// A late mirror finds all short deadlines passed. It is later than the ten minutes of F8.
const LATE: Duration = Duration::from_secs(700);
/// A follower joins up to so many of the reader's pages.
const JOINED_MAX: u64 = 12;

/// The source had so many `founders`, or 0 as a lone node. Its world has run for the `elapsed` time.
pub(super) fn check(stretch: Stretch, seed: u64, founders: usize, elapsed: Duration, outcome: &mut Outcome) {
    // Other sizes give the mirror's collections other trees.
    Stress::during(stress::is_on().then(|| Stress::new(!seed)), || {
        let (stretch, stage, mut prng) = (Rc::new(stretch), Stage::new(!seed), Prng::new(!seed));
        stage.world.run_for(elapsed + LATE * prng.below(2) as u32);
        // A cluster cannot swap spread databases.
        let swaps = stretch.changes().flat_map(|(_, change)| change.effects()).any(|effect| effect.words().next() == Some(b"SWAPDB"));
        let region = if swaps || founders > 0 && prng.one_in(2) {
            stage.lone(None)
        } else {
            let others = Vec::from_iter([1, 3, 3, 4].into_iter().filter(|count| *count != founders));
            stage.cluster(stage.plan(any_of(&mut prng, &others), None, FaultSet::FAULTS))
        };
        let replayed = region.and_then(|mut region| {
            region.has_faults = true;
            let replayed = replay(&stage, &mut region, &stretch, true);
            outcome.timeline.extend(region.outcome().timeline.iter().map(|line| format!("mirror: {line}")));
            *outcome.faults.entry("crash of a mirror".to_owned()).or_default() += region.outcome().crashes;
            replayed
        });
        outcome.failures.extend(replayed.err().map(|why| format!("mirror: {why}")));
        outcome.fingerprint ^= stage.world.fingerprint();
        let compared = stretch.bases[0].point.id..=stretch.bases[stretch.bases.len() - 1].point.id;
        *outcome.counts.entry(REPLAYED).or_default() += stretch.changes().filter(|(id, _)| compared.contains(id)).count() as u64;
    });
}

pub(super) fn replay(stage: &Stage, region: &mut Region, stretch: &Rc<Stretch>, moves_keys: bool) -> Result<(), String> {
    let its = stretch.clone();
    stage.talk(region, async move |link| replay_and_promote(link, &its, moves_keys).await).map_err(|why| {
        let named = why.strip_prefix("DIVERGED ").and_then(|rest| Id::parse(rest.split(' ').next()?.as_bytes()));
        let change = stretch.changes().find(|(id, _)| Some(*id) == named);
        change.map_or_else(|| why.clone(), |(_, change)| format!("{why}: {}", line_of(change)))
    })
}

/// Makes a cluster a mirror that has this base. Returns its successor.
pub(super) async fn load(link: &mut Link, base: &Image) -> Result<u64, String> {
    link.order(Order::Load { base: base.point, replaces: true }).await?;
    let successor = link.status().await?.state.successor;
    base.load(link).await?;
    link.order(Order::Anchor { successor, at: base.point.id, anchor: base.anchor }).await?;
    link.order(Order::Loaded { successor }).await.map(|()| successor)
}

async fn replay_and_promote(link: &mut Link, stretch: &Stretch, moves_keys: bool) -> Result<(), String> {
    let (ports, is_over) = (link.ports.clone(), Rc::new(Cell::new(false)));
    if moves_keys {
        link.say("database spread 0").await?;
    }
    let successor = load(link, &stretch.bases[0]).await?;
    let reader = ports.io.spawn(Class::Foreground, keep_reading(ports.link(), is_over.clone()));
    for base in &stretch.bases[1..] {
        let followers = (0..=ports.below(2)).map(|_| follow(&ports, stretch, successor, base.point.id, moves_keys));
        all(followers.collect()).await.into_iter().collect::<Result<(), _>>()?;
        base.compare(&Image::of(link).await?)?;
    }
    is_over.set(true);
    while !reader.is_done() {
        ports.pause(1).await;
    }
    reader.take_result().expect("it is done")?;
    if !link.say("set probe0 early").await.is_err_and(|why| why.starts_with("READONLY")) {
        return Err("a mirror takes a write".to_owned());
    }
    link.order(Order::Promote { successor, is_forced: false }).await?;
    stretch.bases[stretch.bases.len() - 1].compare(&Image::of(link).await?).map_err(|why| format!("after the promotion, {why}"))?;
    link.say("set probe0 promoted").await.map(drop)
}

/// Returns when all changes up to `goal` have run.
pub(super) async fn follow(ports: &Rc<Ports>, stretch: &Stretch, successor: u64, goal: Id, moves_keys: bool) -> Result<(), String> {
    let (mut link, mut position) = (ports.link(), None);
    while position != Some(goal) {
        let after = match position {
            Some(position) => position,
            None => link.status().await?.position,
        };
        let mut page = stretch.page(after, goal, 1 + ports.below(JOINED_MAX) as usize);
        let cut = page.changes().nth(ports.below(2 * page.changes().count() as u64 + 1) as usize).map(|(id, _)| id);
        page.end = cut.unwrap_or(page.end);
        if moves_keys && ports.below(6) == 0 {
            let (rule, number) = (if ports.below(3) == 0 { "gather" } else { "spread" }, ports.below(2) * ports.below(5));
            // It is refused while nodes or keys move.
            let _ = link.attempt(&[command(&format!("database {rule} {number}"))]).await;
        }
        position = link.apply(successor, &page).await?;
        if position.is_none() {
            ports.pause(4).await;
        }
    }
    Ok(())
}

async fn keep_reading(mut link: Link, is_over: Rc<Cell<bool>>) -> Result<(), String> {
    let mut last = 0;
    while !is_over.get() {
        let count = Probes::count(&mut link).await?;
        if count < std::mem::replace(&mut last, count) {
            return Err(format!("a reader sees the counters go back to {count}"));
        }
        link.ports.pause(1).await;
    }
    Ok(())
}
