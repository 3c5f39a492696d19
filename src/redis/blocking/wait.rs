//! Clients that wait for something to come under a key: who they are, what each wants, and in which order they came.
//!
//! `serve` gives them what comes. A write finds those whom it serves by its keys, so it costs nothing however many others wait.
//!
//! These lines serve clients whose keys lie in one partition. `queues` could serve them, too, but each pop would need a probe and a lock.

use crate::blocking::replies::Given;
use crate::client::Client;
use crate::jobs::JobOutput;
use ringkv_base::codec::{put_bytes, put_varint};
use ringkv_command::streams::Reading;
use ringkv_command::table::{Action, Command, CommandSpec, How};
use ringkv_io::executor::signal::Signal;
use ringkv_keyspace::places::INDEXES;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// What a client wants of a key. Where one finds nothing, all who want the same find nothing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wish {
    /// An element.
    List,
    SortedSet,
    /// Entries of a stream behind an id.
    After(Vec<u8>),
    /// Entries that a group has not been given.
    Group(GroupWish),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupWish {
    pub name: Rc<[u8]>,
    /// With CLAIM, pending entries that are idle for so long will do, too.
    pub claim_ms: Option<u64>,
}

impl Wish {
    /// The type that its key must have, as TYPE answers.
    pub(crate) fn type_answer(&self) -> &'static [u8] {
        match self {
            Wish::List => b"+list\r\n",
            Wish::SortedSet => b"+zset\r\n",
            Wish::After(_) | Wish::Group(_) => b"+stream\r\n",
        }
    }
}

/// A client that waits, and its command.
pub(crate) struct Waiter {
    pub client: Rc<Client>,
    pub action: Action,
    /// Its command takes what it finds, so that no other client gets it.
    pub takes: bool,
    pub run: Command,
    /// The form of the command that does not wait.
    pub args: OwnedArgs,
    wishes: Vec<(Vec<u8>, Wish)>,
    /// Who has a lower one came before.
    turn: Cell<u64>,
    pub is_in_line: Cell<bool>,
    /// The command begins anew: SWAPDB has given its client another database, its user has lost a right, or a key of another
    /// partition may have something for it.
    pub is_sent_away: Cell<bool>,
    /// Its answer, with the receipt that holds it.
    given: RefCell<Option<(Receipt, Given)>>,
    pub woken: Signal,
    /// Its command found nothing at this count of `Lines::changes`. It looks at all its keys, so one try is enough for all of them.
    pub empty_at: Cell<Option<u64>>,
    /// Its command takes more than one slice.
    pub is_long: Cell<bool>,
}

/// What this command takes is lost with its answer.
pub(crate) fn can_go_back(action: Action) -> bool {
    matches!(action, Action::Blpop | Action::Brpop | Action::Blmpop | Action::Bzpop)
}

impl Waiter {
    pub(crate) fn new(client: Rc<Client>, row: &CommandSpec, run: Command, args: OwnedArgs, wishes: Vec<(Vec<u8>, Wish)>) -> Rc<Waiter> {
        let (turn, is_in_line, is_sent_away) = (Cell::new(0), Cell::new(false), Cell::new(false));
        let (given, woken) = (RefCell::default(), Signal::default());
        let (empty_at, is_long) = (Cell::default(), Cell::default());
        let (action, takes) = (row.action, row.is_write);
        Rc::new(Waiter { client, action, takes, run, args, wishes, turn, is_in_line, is_sent_away, given, woken, empty_at, is_long })
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.wishes.iter().map(|(key, _)| &key[..])
    }

    /// Its job, if that must accept an offer before the command runs again: see `jobs::offers`.
    pub(crate) fn remote_taker(&self) -> Option<&dyn JobOutput> {
        self.client.job.as_deref().filter(|job| self.takes && job.takes_offers())
    }

    /// Makes its command begin anew.
    pub(crate) fn send_away(&self) {
        self.is_sent_away.set(true);
        self.woken.raise();
    }

    /// The receipt that holds its answer; none: it has none.
    pub(crate) fn given(&self) -> Option<Receipt> {
        self.given.borrow().as_ref().map(|(receipt, _)| *receipt)
    }

    pub(crate) fn give(&self, receipt: Receipt, answer: Given) {
        self.client.is_served.set(true);
        // A read needs no note, because the next leader can run it again.
        if let (Some(job), Given::Own(bytes, _), true) = (&self.client.job, &answer, self.takes) {
            job.note_served(bytes);
        }
        *self.given.borrow_mut() = Some((receipt, answer));
        self.woken.raise();
    }

    pub(crate) fn take(&self) -> Option<(Receipt, Given)> {
        self.given.take()
    }
}

/// What a waiting command wants of which keys. `args` are its words as they came, `asked` those of the form that does not wait.
pub(crate) fn wishes_of(row: &CommandSpec, args: Args<'_>, asked: Args<'_>) -> Vec<(Vec<u8>, Wish)> {
    let (mut wishes, mut known) = (Vec::new(), BTreeSet::new());
    if matches!(row.how, How::WaitIf(_)) {
        let Ok(reading) = Reading::parse(asked) else { return wishes };
        let group = reading.group.map(|(group, _)| Wish::Group(GroupWish { name: group.into(), claim_ms: reading.claim_ms }));
        // A consumer that reads its own history is answered at once, so it stands in no line.
        if group.is_some() && reading.ids.iter().any(|id| id != b">") {
            return wishes;
        }
        for (key, after) in reading.keys.iter().zip(reading.ids.iter()) {
            if known.insert((key, if group.is_some() { b"" } else { after })) {
                wishes.push((key.to_vec(), group.clone().unwrap_or_else(|| Wish::After(after.to_vec()))));
            }
        }
        return wishes;
    }
    let wish = if row.action == Action::Bzpop { Wish::SortedSet } else { Wish::List };
    // What is moved comes from the first key alone.
    let count = if row.action == Action::Blmove { 1 } else { usize::MAX };
    for key in row.key_places(args).into_iter().take(count).filter_map(|at| args.get(at)) {
        if known.insert((key, b"")) {
            wishes.push((key.to_vec(), wish.clone()));
        }
    }
    wishes
}

/// Only XREAD has a signature. Readers with the same one get the same reply. A tracking client must read for itself.
pub(crate) fn signature_of(client: &Client, args: Args<'_>) -> Option<Vec<u8>> {
    let (reading, about) = (args.is(0, "xread").then(|| Reading::parse(args).ok())??, client.about.borrow());
    let mut signature = vec![u8::from(about.is_resp3), u8::from(about.tracking.is_some())];
    put_varint(&mut signature, if about.tracking.is_some() { about.id } else { 0 });
    put_varint(&mut signature, reading.count);
    for word in reading.keys.iter().chain(reading.ids.iter()) {
        put_bytes(&mut signature, word);
    }
    Some(signature)
}

/// All who wait on a core.
pub(crate) struct Waiters {
    /// By `DatabasePart::index`.
    databases: Box<[OnceCell<Box<Lines>>]>,
    last_turn: Cell<u64>,
    count: Cell<usize>,
}

/// Those of a database.
#[derive(Default)]
pub(crate) struct Lines {
    keys: RefCell<BTreeMap<Vec<u8>, AtKey>>,
    /// The `bit_of` each key since `keys` was last empty. Every write looks for its key, and most need no more than this.
    bits: Cell<u64>,
    /// Keys that may have something for those who wait.
    ready: RefCell<VecDeque<Vec<u8>>>,
    /// Somebody is being served. What that writes is looked at afterwards.
    pub is_serving: Cell<bool>,
    /// Counts changes of keys at which somebody waits.
    pub changes: Cell<u64>,
}

#[inline]
fn bit_of(key: &[u8]) -> u64 {
    1 << ((key.len() + 8 * usize::from(key.first().copied().unwrap_or(0))) % 64)
}

/// Those who wait at a key.
#[derive(Default)]
struct AtKey {
    /// By their turns.
    lines: BTreeMap<Wish, BTreeMap<u64, Rc<Waiter>>>,
    /// It stands in `ready`, or will once nothing is loaded for it.
    is_ready: bool,
    /// A task waits for the disk, or for the answer to an offer. Until then, nobody overtakes them.
    is_loading: bool,
}

impl AtKey {
    fn has_group(&self) -> bool {
        // Groups sort last.
        matches!(self.lines.keys().next_back(), Some(Wish::Group(_)))
    }
}

impl Default for Waiters {
    fn default() -> Waiters {
        Waiters { databases: (0..INDEXES).map(|_| OnceCell::new()).collect(), last_turn: Cell::new(0), count: Cell::new(0) }
    }
}

impl Waiters {
    #[inline]
    pub(crate) fn of(&self, index: u16) -> &Lines {
        self.databases[usize::from(index)].get_or_init(Box::default)
    }

    /// How many wait.
    pub(crate) fn count(&self) -> usize {
        self.count.get()
    }

    /// Keys at which somebody waits, and those at which somebody waits for what comes to a group.
    pub(crate) fn keys(&self) -> (u64, u64) {
        let of = |lines: &Lines| {
            let keys = lines.keys.borrow();
            (keys.len() as u64, keys.values().filter(|at_key| at_key.has_group()).count() as u64)
        };
        self.databases
            .iter()
            .filter_map(OnceCell::get)
            .map(|lines| of(lines))
            .fold((0, 0), |(keys, groups), (more, more_groups)| (keys + more, groups + more_groups))
    }

    pub(crate) fn add(&self, index: u16, waiter: &Rc<Waiter>) {
        let turn = self.last_turn.get() + 1;
        self.last_turn.set(turn);
        waiter.turn.set(turn);
        waiter.is_in_line.set(true);
        waiter.client.is_waiting.set(true);
        self.count.set(self.count.get() + 1);
        let Lines { keys, bits, .. } = self.of(index);
        let mut keys = keys.borrow_mut();
        for (key, wish) in &waiter.wishes {
            bits.set(bit_of(key) | if keys.is_empty() { 0 } else { bits.get() });
            keys.entry(key.clone()).or_default().lines.entry(wish.clone()).or_default().insert(turn, waiter.clone());
        }
    }

    /// It waits no longer. Nothing happens if it did not.
    pub(crate) fn remove(&self, index: u16, waiter: &Waiter) {
        if !waiter.is_in_line.replace(false) {
            return;
        }
        waiter.client.is_waiting.set(false);
        self.count.set(self.count.get() - 1);
        let mut keys = self.of(index).keys.borrow_mut();
        for (key, wish) in &waiter.wishes {
            let Some(at_key) = keys.get_mut(key) else { continue };
            if let Some(line) = at_key.lines.get_mut(wish) {
                line.remove(&waiter.turn.get());
                match line.values().next() {
                    // It takes over the timer: see `claims`.
                    Some(first) if matches!(wish, Wish::Group(GroupWish { claim_ms: Some(_), .. })) => first.woken.raise(),
                    Some(_) => {}
                    None => drop(at_key.lines.remove(wish)),
                }
            }
            if at_key.lines.is_empty() && !at_key.is_loading {
                keys.remove(key);
            }
        }
    }

    /// Their tasks have ended.
    pub(crate) fn drop_all(&self) {
        self.databases.iter().filter_map(OnceCell::get).for_each(|lines| drop(lines.keys.take()));
    }

    /// Sends all who wait for a database to another one, in the order in which they came.
    pub(crate) fn send_away(&self, index: u16) {
        self.send_away_if(index, |_| true);
    }

    /// The commands of these clients begin anew.
    pub(crate) fn send_away_if(&self, index: u16, is_meant: impl Fn(&Waiter) -> bool) {
        let mut all = BTreeMap::new();
        for at_key in self.of(index).keys.borrow().values() {
            all.extend(at_key.lines.values().flatten().map(|(turn, waiter)| (*turn, waiter.clone())));
        }
        for waiter in all.values().filter(|waiter| is_meant(waiter)) {
            self.remove(index, waiter);
            waiter.send_away();
        }
    }

    /// Ends a client's wait with its answer.
    pub(crate) fn give(&self, index: u16, waiter: &Waiter, receipt: Receipt, answer: Given) {
        self.remove(index, waiter);
        waiter.give(receipt, answer);
    }
}

impl Lines {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.borrow().is_empty()
    }

    /// Others came before for one of these keys, and are about to be served there.
    pub(crate) fn are_loading(&self, wishes: &[(Vec<u8>, Wish)]) -> bool {
        let keys = self.keys.borrow();
        wishes.iter().any(|(key, wish)| keys.get(key).is_some_and(|at_key| at_key.is_loading && at_key.lines.contains_key(wish)))
    }

    pub(crate) fn is_first_somewhere(&self, waiter: &Waiter) -> bool {
        waiter.wishes.iter().any(|(key, wish)| self.next(key, wish, &mut 0).is_some_and(|first| first.turn == waiter.turn))
    }

    #[inline]
    pub(crate) fn may_have_line_at(&self, key: &[u8]) -> bool {
        self.bits.get() & bit_of(key) != 0
    }

    #[inline]
    pub(crate) fn has_line_at(&self, key: &[u8]) -> bool {
        self.may_have_line_at(key) && self.keys.borrow().contains_key(key)
    }

    /// Somebody waits there for what comes to a group.
    pub(crate) fn has_group_at(&self, key: &[u8]) -> bool {
        self.keys.borrow().get(key).is_some_and(AtKey::has_group)
    }

    /// A key has changed. Where it holds no collection any more, only readers of a group are told: their group is gone.
    pub(crate) fn changed(&self, key: &[u8], is_collection: bool) {
        let mut keys = self.keys.borrow_mut();
        let Some(at_key) = keys.get_mut(key) else { return };
        self.changes.set(self.changes.get() + 1);
        if !at_key.is_ready && (is_collection || at_key.has_group()) {
            at_key.is_ready = true;
            self.ready.borrow_mut().push_back(key.to_vec());
        }
    }

    /// Anything may have changed.
    pub(crate) fn all_changed(&self) {
        let keys: Vec<Vec<u8>> = self.keys.borrow().keys().cloned().collect();
        keys.iter().for_each(|key| self.changed(key, true));
    }

    pub(crate) fn these_changed(&self, waiter: &Waiter) {
        waiter.wishes.iter().for_each(|(key, _)| self.changed(key, true));
    }

    /// The next key at which somebody may be served now.
    pub(crate) fn next_ready(&self) -> Option<Vec<u8>> {
        let (mut ready, mut keys) = (self.ready.borrow_mut(), self.keys.borrow_mut());
        loop {
            let key = ready.pop_front()?;
            let Some(at_key) = keys.get_mut(&key) else { continue };
            if !at_key.is_loading {
                at_key.is_ready = false;
                return Some(key);
            }
        }
    }

    pub(crate) fn begin_loading(&self, key: &[u8]) {
        self.keys.borrow_mut().get_mut(key).into_iter().for_each(|at_key| at_key.is_loading = true);
    }

    pub(crate) fn end_loading(&self, key: &[u8]) {
        let mut keys = self.keys.borrow_mut();
        let Some(at_key) = keys.get_mut(key) else { return };
        at_key.is_loading = false;
        if at_key.lines.is_empty() {
            keys.remove(key);
        } else if at_key.is_ready {
            self.ready.borrow_mut().push_back(key.to_vec());
        }
    }

    pub(crate) fn wishes(&self, key: &[u8]) -> Vec<Wish> {
        self.keys.borrow().get(key).map_or_else(Vec::new, |at_key| at_key.lines.keys().cloned().collect())
    }

    /// Who came first of those that came behind a turn, which moves there.
    pub(crate) fn next(&self, key: &[u8], wish: &Wish, turn: &mut u64) -> Option<Rc<Waiter>> {
        let keys = self.keys.borrow();
        let (next, waiter) = keys.get(key)?.lines.get(wish)?.range(*turn + 1..).next()?;
        *turn = *next;
        Some(waiter.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_command::table::find;

    #[test]
    fn a_command_waits_at_the_keys_that_it_takes_from() {
        let wishes = |asked: &str, without: usize| {
            let words = |skipped: usize| {
                let mut args = OwnedArgs::default();
                asked.split(' ').enumerate().filter(|(at, _)| *at != skipped).for_each(|(_, word)| args.push(word.as_bytes()));
                args
            };
            let row = find(asked.split(' ').next().unwrap().as_bytes()).unwrap();
            wishes_of(row, words(usize::MAX).args(), words(without).args())
                .into_iter()
                .map(|(key, wish)| (String::from_utf8(key).unwrap(), wish))
                .collect::<Vec<_>>()
        };
        let both = |wish: Wish| vec![("a".to_owned(), wish.clone()), ("b".to_owned(), wish)];
        assert_eq!(wishes("blpop a b a 0", 99), both(Wish::List));
        assert_eq!(wishes("blmpop 0 2 a b left", 1), both(Wish::List));
        assert_eq!(wishes("bzmpop 0 2 a b min", 1), both(Wish::SortedSet));
        assert_eq!(wishes("blmove a b left left 0", 99), both(Wish::List)[..1]);
        assert_eq!(wishes("xread block 0 streams a b 5 5", 99), both(Wish::After(b"5".to_vec())));
        assert_eq!(
            wishes("xreadgroup group g c block 0 streams a b > >", 99),
            both(Wish::Group(GroupWish { name: b"g"[..].into(), claim_ms: None }))
        );
        assert_eq!(wishes("xreadgroup group g c block 0 streams a b > 0", 99), []);
    }
}
