//! The service manager's view of a node: that it serves, that it ends, and while it serves, that every core still turns.
//!
//! The watchdog is fed only by cores that move: each publishes its figures about twice a second, so a core that hangs is a node that
//! the manager restarts, even if the main thread is well.

use ringkv_base::time::Mono;
use ringkv_io::host::notify::{Notifier, Word};
use std::time::Duration;

/// Of the manager's patience: so that two words may be late before it is over.
const WORDS_IN_PATIENCE: u32 = 3;

/// The manager, if one listens.
pub(super) struct Service {
    notifier: Option<Notifier>,
    /// While the node serves and the manager watches it.
    pulse: Option<Pulse>,
    stopping: bool,
    /// What the manager's queue had no room for, in order: at most that the node serves, and that it ends.
    unsaid: Vec<Word>,
}

impl Service {
    /// The manager that the environment names.
    pub(super) fn of_environment(warn: &dyn Fn(&str)) -> Service {
        let notifier = Notifier::from_environment().unwrap_or_else(|error| {
            warn(&format!("the service manager hears nothing: NOTIFY_SOCKET: {error}"));
            None
        });
        Service::new(notifier)
    }

    fn new(notifier: Option<Notifier>) -> Service {
        Service { notifier, pulse: None, stopping: false, unsaid: Vec::new() }
    }

    /// The node serves from `now` on; `status` is a line for people.
    pub(super) fn ready(&mut self, now: Mono, status: &str) {
        let Some(notifier) = &self.notifier else { return };
        self.unsaid.push(Word::Ready { status: status.to_owned() });
        self.pulse = notifier.watchdog().map(|patience| Pulse::new(patience / WORDS_IN_PATIENCE, now));
        self.say();
    }

    /// Says what is unsaid, as far as the manager's queue takes it.
    fn say(&mut self) {
        if let Some(notifier) = &self.notifier {
            let said = self.unsaid.iter().take_while(|word| notifier.say(word)).count();
            self.unsaid.drain(..said);
        }
    }

    /// The node ends.
    pub(super) fn stopping(&mut self) {
        if self.notifier.is_some() && !std::mem::replace(&mut self.stopping, true) {
            self.unsaid.push(Word::Stopping);
            self.say();
        }
        self.pulse = None;
    }

    /// Tells the manager what it has not heard yet; and that the node is alive, if it is time and every core has moved: `beats` gives how
    /// often each has.
    pub(super) fn turn(&mut self, now: Mono, beats: impl FnOnce() -> Vec<u64>) {
        self.say();
        if let (Some(notifier), Some(pulse)) = (&self.notifier, &mut self.pulse)
            && pulse.is_due(now)
            && let told = pulse.told
            && pulse.moved(now, beats())
            && !notifier.say(&Word::Alive)
        {
            // It is due again at the next turn.
            pulse.told = told;
        }
    }
}

/// When the manager was told, and how often each core had moved by then.
struct Pulse {
    every: Duration,
    told: Mono,
    beats: Vec<u64>,
}

impl Pulse {
    fn new(every: Duration, now: Mono) -> Pulse {
        Pulse { every, told: now, beats: Vec::new() }
    }

    fn is_due(&self, now: Mono) -> bool {
        now.since(self.told) >= self.every
    }

    /// Whether every core moved since the manager was told; if so it is told now.
    fn moved(&mut self, now: Mono, beats: Vec<u64>) -> bool {
        let moved = beats.iter().enumerate().all(|(core, &count)| count > self.beats.get(core).copied().unwrap_or(0));
        if moved {
            (self.told, self.beats) = (now, beats);
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    #[test]
    fn a_manager_whose_queue_is_full_hears_everything_later_and_in_order() {
        let name = format!("ringkv-full-queue-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        manager.set_nonblocking(true).unwrap();
        let other = UnixDatagram::unbound().unwrap();
        other.set_nonblocking(true).unwrap();
        while other.send_to_addr(b"noise", &address).is_ok() {}
        let heard = || {
            let mut buffer = [0; 64];
            let words = std::iter::from_fn(|| manager.recv(&mut buffer).ok().map(|bytes| buffer[..bytes].to_vec()));
            let words = words.map(|word| String::from_utf8(word).unwrap());
            words.filter(|word| word != "noise").collect::<Vec<_>>()
        };
        let mut service = Service::new(Some(Notifier::new(format!("@{name}").as_ref(), None).unwrap()));
        service.ready(Mono(0), "serving");
        service.turn(Mono(1), Vec::new);
        service.stopping();
        assert_eq!(heard(), Vec::<String>::new());
        service.turn(Mono(2), Vec::new);
        service.turn(Mono(3), Vec::new);
        assert_eq!(heard(), ["READY=1\nSTATUS=serving", "STOPPING=1"], "once each");
    }

    #[test]
    fn a_core_that_stands_still_silences_the_watchdog_until_it_moves() {
        let second = |n: u64| Mono(n * 1_000_000_000);
        let mut pulse = Pulse::new(Duration::from_secs(10), second(0));
        assert!(!pulse.is_due(second(9)) && pulse.is_due(second(10)));
        assert!(!pulse.moved(second(10), vec![3, 0]), "a core that never moved");
        assert!(pulse.moved(second(11), vec![4, 1]));
        assert!(!pulse.is_due(second(20)) && pulse.is_due(second(21)));
        assert!(!pulse.moved(second(21), vec![30, 1]), "a core that stands still");
        assert!(pulse.is_due(second(22)), "it is looked at again at once");
        assert!(pulse.moved(second(22), vec![31, 2]));
    }
}
