//! Drives the production shipper and tap, as `ringkv region ship` and the archiver do.

use super::network::Network;
use super::values::Ledger;
use ringkv_io::Class;
use ringkv_io::executor::signal::Signal;
use ringkv_regions::cell::cells_of;
use ringkv_regions::shipper::Shipper;
use ringkv_regions::source::{Answer, Target};
use ringkv_regions::tap::Tap;
use ringkv_regions::ties::{Change, RENEW_EVERY_MS, SinkKind};
use ringkv_regions::wire::Wire;
use ringkv_regions::words::{Ask, Description, Fate, Part};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

pub(super) const STRANGER: &str = "delivery reached a stranger";
pub(super) const DROPPED: &str = "silent archive dropped";
pub(super) const REFUSED: &str = "delivery failed at a busy sink";
const AGAIN: Duration = Duration::from_millis(100);
const REFUSAL_MS_MAX: u64 = 200;
/// A frozen shipper sends a delivery this much later at most.
pub(super) const LATE_MS_MAX: u64 = 4_000;

/// The answers of one life of a tool.
#[derive(Default)]
struct Inbox {
    answers: RefCell<Vec<(Target, Answer)>>,
    has_more: Signal,
}

impl Inbox {
    fn send(self: &Rc<Inbox>, network: &Rc<Network>, way: (usize, usize), (target, ask): (Target, Ask)) {
        let (inbox, ours) = (self.clone(), network.clone());
        drop(network.io.spawn(Class::Foreground, async move {
            let answer = match target {
                Target::Source => ours.call(way.0, None, &ask).await,
                Target::Replica(core) => ours.call(way.0, Some(core), &ask).await,
                Target::Sink(_) => deliver(&ours, way, ask).await,
            };
            inbox.answers.borrow_mut().push((target, answer));
            inbox.has_more.raise();
        }));
    }
}

async fn deliver(network: &Rc<Network>, (from, to): (usize, usize), ask: Ask) -> Answer {
    if network.is_rough.get() && network.one_in(300) {
        network.happened(STRANGER, true);
        let stranger = (to + 1) % network.sites.len();
        return network.call(stranger, None, &ask).await.inspect(|_| network.fail(format!("region {} took another's cells", stranger + 1)));
    }
    if let Ask::Deliver { delivery } = &ask
        && network.is_rough.get()
        && network.has_busy_sinks.get()
        && network.one_in(3)
    {
        // A node answers so when its replicas are too slow. Later deliveries arrive meanwhile.
        let cells = delivery.bundles.iter().map(|bundle| cells_of(&bundle.cells.0).expect("the shipper has read them").len()).sum();
        network.happened(REFUSED, cells > 0);
        network.io.sleep(Duration::from_millis(network.below(REFUSAL_MS_MAX))).await;
        return Ok(vec![Fate::Failed; cells].encode());
    }
    let answer = network.call_afar((from, to), &ask).await;
    if network.is_rough.get() && network.one_in(30) {
        deliver_later(network, (from, to), Duration::from_millis(network.below(LATE_MS_MAX)), ask);
    }
    answer
}

/// Nobody waits for the answer.
pub(super) fn deliver_later(network: &Rc<Network>, way: (usize, usize), after: Duration, ask: Ask) {
    let ours = network.clone();
    drop(network.io.spawn(Class::Foreground, async move {
        ours.io.sleep(after).await;
        _ = ours.call_afar(way, &ask).await;
    }));
}

/// `values`: the ledger of the namespace, if it has plain values.
pub(super) async fn keep_shipping(
    network: Rc<Network>,
    name: &'static str,
    way @ (from, to): (usize, usize),
    values: Option<Rc<RefCell<Ledger>>>,
) {
    loop {
        network.io.sleep(AGAIN).await;
        let (generation, sink) = (network.generation.get(), network.sites[to].linked.borrow().get(name).copied());
        let Some(sink) = sink.filter(|_| network.sites[from].linked.borrow().contains_key(name)) else { continue };
        let Some(map) = network.describe_linked(from, name).await.ok().filter(|map| map.ties.sink(sink).is_some()) else { continue };
        let (mut shipper, inbox) = (Shipper::new(name, map, (sink, Part::default()), network.io.now()), Rc::<Inbox>::default());
        shipper.source.resolver.planted = network.io.planted();
        while network.generation.get() == generation && shipper.source.end.is_none() {
            shipper.poll(network.io.now()).into_iter().for_each(|call| inbox.send(&network, way, call));
            network.shipped.update(|count| count + std::mem::take(&mut shipper.tally.cells));
            let mut resolved = network.resolved.borrow().get(&(name, from, to)).copied().unwrap_or(0);
            resolved = resolved.max(shipper.resolved_ms());
            network.resolved.borrow_mut().insert((name, from, to), resolved);
            let pause = shipper.next_due(network.io.now()).since(network.io.now());
            network.io.within(pause, inbox.has_more.until(|| !inbox.answers.borrow().is_empty())).await;
            for (target, answer) in inbox.answers.take() {
                let values = values.as_ref().filter(|_| answer.is_ok());
                shipper.on_answer(network.io.now(), target, answer);
                if let (Target::Replica(core), Some(values)) = (target, values) {
                    super::phantoms::look(&network, values, (name, way), &shipper.source, core);
                }
            }
        }
    }
}

async fn enrol(network: &Network, name: &str) -> Result<(Description, u64), String> {
    let change = Change::Enrol { kind: SinkKind::Archive, key: 1, name: "archive".to_owned(), owes_all: true };
    let answer = network.call(0, None, &Ask::Change { name: name.to_owned(), change }).await?;
    let map = Description::decode(&answer).map_err(|why| why.to_string())?;
    let sink = map.ties.of_kind(SinkKind::Archive).next().ok_or("the node does not know the archive")?.id;
    Ok((map, sink))
}

/// Keeps the history of the first region's plain values.
pub(super) async fn keep_archiving(network: Rc<Network>, name: &'static str, ledger: Rc<RefCell<Ledger>>) {
    let mut known = None;
    loop {
        let is_away = known.is_some() && network.is_rough.get() && network.one_in(2);
        network.io.sleep(if is_away { Duration::from_millis(network.below(LATE_MS_MAX)) } else { AGAIN }).await;
        let Ok((map, sink)) = enrol(&network, name).await else { continue };
        if known.replace(sink) != Some(sink) {
            network.happened(DROPPED, !ledger.borrow().history.is_empty());
            ledger.borrow_mut().begin_history(map.ties.sink(sink).map_or(0, |sink| sink.since_ms));
        }
        let (generation, renews_ms) = (network.generation.get(), network.io.wall_ms() + RENEW_EVERY_MS);
        let (mut tap, inbox) = (Tap::new(name, map, sink, network.io.now()), Rc::<Inbox>::default());
        tap.source.resolver.planted = network.io.planted();
        while network.generation.get() == generation && tap.source.end.is_none() && network.io.wall_ms() < renews_ms {
            let mut calls = Vec::new();
            tap.source.poll(network.io.now(), &mut calls);
            calls.into_iter().for_each(|call| inbox.send(&network, (0, 0), call));
            network.io.sleep(AGAIN).await;
            inbox.answers.take().into_iter().for_each(|(target, answer)| tap.source.on_answer(network.io.now(), target, answer));
            let harvest = tap.harvest(network.io.now());
            ledger.borrow_mut().add_history(&cells_of(&harvest.cells).expect("the tap has read them"), harvest.cover);
        }
    }
}
