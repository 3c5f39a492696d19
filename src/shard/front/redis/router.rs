//! Decides at a client's node where its commands go, in a cluster with a spread database. Pure.
//!
//! Single-key commands go straight to their partitions (`shared_lines`). All others take the client's own line to the group that has its
//! session. That group runs any command, so the session's place only changes the cost. The exception is commands about the server or about
//! subscriptions: only the first group takes them.

use super::coordinator::only_key;
use ringkv_base::limits::{REDIS_REQUEST_BYTES_MAX, ROUND_BYTES_MAX};
use ringkv_base::record::slot_of;
use ringkv_cluster::groups::{GroupId, group_of};
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_command::words::row_of;
use ringkv_spread::map::{KeyMap, Kind};
use ringkv_wire::reply::Batch;
use ringkv_wire::resp::{Ahead, Args, RequestReader};
use std::ops::Range;

/// The most single-key commands that are sent at once.
const SCATTERED_MAX: usize = 1024;
/// A session moves to a group after so many rounds in a row had all their keys there.
const STREAK: u32 = 8;
/// A session leaves the first group after so many rounds that have not needed it.
const VISIT_ROUNDS: u32 = 64;

/// Whether only the first group's leader can run a command.
pub(super) fn needs_first_group(row: &CommandSpec, args: Args<'_>) -> bool {
    use Server::*;
    match row.how {
        How::Own(Client) => !["setname", "getname", "setinfo"].iter().any(|word| args.is(1, word)),
        How::Own(Multi | Exec | Discard | Watch | Unwatch | Select | Keys | Scan | Dbsize | Randomkey | Flushdb | Flushall | Migrate) => {
            false
        }
        How::Own(NativeScan | Ping | Echo | Time | Auth | Hello | Quit | Reset | Command | Help | Publish | Spublish) => false,
        How::Own(_) => true,
        _ => false,
    }
}

/// A single-key command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Simple {
    pub group: GroupId,
    pub is_write: bool,
    /// Set for a client of Redis Cluster.
    pub slot: Option<u16>,
    /// Where it lies in the input.
    pub bytes: Range<usize>,
}

/// What to do with the front of a client's input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The first request is incomplete.
    Wait,
    /// So many bytes are inline commands. They are to be replaced by these, which say the same in arrays.
    Rewrite(usize, Vec<u8>),
    Scatter(Vec<Simple>),
    /// So many bytes are one command of a client of Redis Cluster, which its node may answer or must see.
    Here(usize),
    /// So many bytes are the next round of its own line.
    Round(usize, Wish),
}

/// Where a round wants the session to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    /// It must be at the first group.
    First,
    /// It should be at this group, if it can move.
    Group(GroupId),
    /// It should be at any group, so that all have about as many.
    Dealt,
    Stay,
}

/// What the commands of a round have in common.
#[derive(Default)]
struct Needs {
    first_group: bool,
    /// The group of the first key, and whether another key lies elsewhere.
    group: Option<GroupId>,
    is_crossing: bool,
    /// A command may block, or has a key of a queue.
    is_urgent: bool,
}

/// One client's router.
#[derive(Default)]
pub(super) struct Router {
    ahead: Ahead,
    /// The last group that had all keys of a round, and for how many rounds in a row.
    streak: (GroupId, u32),
    /// Rounds since one needed the first group, if the session has stayed there since.
    visit: Option<u32>,
    /// The client knows its id, so its session stays at the first group.
    is_pinned: bool,
    shows_slots: bool,
}

impl Router {
    pub(super) fn new(shows_slots: bool) -> Router {
        Router { shows_slots, ..Router::default() }
    }

    /// `map` is that of the client's database, if it is spread and the client has logged in. Its session is at the group `own`.
    pub(super) fn next(&mut self, input: &[u8], map: Option<&KeyMap>, own: GroupId, mut is_in_multi: bool) -> Next {
        let mut reader = RequestReader::new(REDIS_REQUEST_BYTES_MAX);
        reader.feed(&input[..input.len().min(ROUND_BYTES_MAX)]);
        let (mut simple, mut needs, mut end, mut last) = (Vec::new(), Needs::default(), 0, None::<&CommandSpec>);
        self.ahead.clear();
        while simple.len() < SCATTERED_MAX && reader.look_ahead(&mut self.ahead, ROUND_BYTES_MAX) {
            let at = self.ahead.count() - 1;
            let (args, bytes) = (reader.args_ahead(&self.ahead, at), self.ahead.range(at));
            last = if args.is_empty() { None } else { last.filter(|row| row.is_named(args)).or_else(|| row_of(args)) };
            let row = last.filter(|row| row.takes(args.len()));
            let is_here = |row: &CommandSpec| matches!(row.how, How::Own(Server::Cluster | Server::Reset)) || at == 0 && args.is(0, "ping");
            match row.filter(|row| self.shows_slots && !is_in_multi && is_here(row)) {
                Some(_) if at == 0 => return Next::Here(bytes.end),
                Some(_) => break,
                None => {}
            }
            let key = row.filter(|_| !is_in_multi).and_then(|row| only_key(row, args));
            match key.zip(map).map(|(key, map)| group_of(map.owner(key))).zip(row) {
                Some((group, row)) if end == 0 => {
                    simple.push(Simple { group, is_write: row.is_write, slot: key.filter(|_| self.shows_slots).map(slot_of), bytes })
                }
                Some((group, _)) if group != own => break,
                _ if !simple.is_empty() => break,
                _ => {
                    end = bytes.end;
                    let Some(row) = row else { continue };
                    needs.add(row, args, map);
                    self.is_pinned |= matches!(row.how, How::Own(Server::Client)) && args.is(1, "id");
                    is_in_multi |= matches!(row.how, How::Own(Server::Multi));
                    is_in_multi &= !matches!(row.how, How::Own(Server::Exec | Server::Discard | Server::Reset));
                }
            }
        }
        if !simple.is_empty() {
            Next::Scatter(simple)
        } else if end > 0 {
            Next::Round(end, self.wish(&needs, own))
        } else if input.len() < ROUND_BYTES_MAX && input.starts_with(b"*") && matches!(reader.next_request(), Ok(None)) {
            Next::Wait
        } else if let Some(rewrite) =
            inline_commands(&mut reader, input.len().min(ROUND_BYTES_MAX)).filter(|_| map.is_some() && input[0] != b'*')
        {
            rewrite
        } else {
            // It is a large request, or no RESP.
            Next::Round(input.len(), self.wish(&Needs { first_group: true, ..needs }, own))
        }
    }

    /// The first commands of the input, as long as `is_taken` says so and their keys lie in one group; and that group.
    pub(super) fn front_of(
        &mut self,
        input: &[u8],
        map: Option<&KeyMap>,
        is_taken: impl Fn(&CommandSpec, Args<'_>) -> bool,
    ) -> (GroupId, Vec<usize>) {
        let mut reader = RequestReader::new(REDIS_REQUEST_BYTES_MAX);
        reader.feed(&input[..input.len().min(ROUND_BYTES_MAX)]);
        let (mut needs, mut ends) = (Needs::default(), Vec::new());
        self.ahead.clear();
        while ends.len() < SCATTERED_MAX && reader.look_ahead(&mut self.ahead, ROUND_BYTES_MAX) {
            let args = reader.args_ahead(&self.ahead, ends.len());
            let Some(row) = args.get(0).and_then(|_| row_of(args)).filter(|row| is_taken(row, args)) else { break };
            needs.add(row, args, map);
            if needs.is_crossing {
                break;
            }
            ends.push(self.ahead.range(ends.len()).end);
        }
        (needs.group.unwrap_or(ringkv_cluster::groups::FIRST), ends)
    }

    fn wish(&mut self, needs: &Needs, own: GroupId) -> Wish {
        if needs.first_group || self.is_pinned {
            self.visit = Some(0);
            return Wish::First;
        }
        let Some(group) = needs.group else { return Wish::Stay };
        let rounds = if needs.is_crossing { 0 } else { 1 + if self.streak.0 == group { self.streak.1 } else { 0 } };
        self.streak = (group, rounds.min(STREAK));
        if rounds >= STREAK || rounds > 0 && needs.is_urgent {
            self.visit = self.visit.filter(|_| group == own).map(|_| 0);
            return Wish::Group(group);
        }
        self.visit = self.visit.map(|rounds| rounds + 1);
        if self.visit.take_if(|rounds| *rounds >= VISIT_ROUNDS).is_some() { Wish::Dealt } else { Wish::Stay }
    }
}

/// The complete inline commands at the front of a reader that was fed `fed` bytes, if there are any.
fn inline_commands(reader: &mut RequestReader, fed: usize) -> Option<Next> {
    let (mut arrays, mut taken) = (Batch::default(), 0);
    while !reader.rest().starts_with(b"*")
        && let Ok(Some(args)) = reader.next_request()
    {
        arrays.begin(args.len());
        args.iter().for_each(|word| arrays.word(word));
        taken = fed - reader.rest().len();
    }
    (taken > 0).then_some(Next::Rewrite(taken, arrays.bytes))
}

impl Needs {
    fn add(&mut self, row: &'static CommandSpec, args: Args<'_>, map: Option<&KeyMap>) {
        self.first_group |= needs_first_group(row, args);
        self.is_urgent |= matches!(row.how, How::Wait(..) | How::WaitIf(_));
        row.for_each_key(args, |key| {
            let group = map.map_or(ringkv_cluster::groups::FIRST, |map| group_of(map.owner(key)));
            self.is_crossing |= *self.group.get_or_insert(group) != group;
            self.is_urgent |= map.is_none_or(|map| map.layout_of(key).kind_of(key) != Kind::Spread);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_spread::map::{Layout, PLACES, Rule};

    /// `a` lies in one group, and `b` in the other.
    fn map() -> KeyMap {
        let layout = Layout::plain(0).with_rule(Rule { kind: Kind::Spread, prefix: Vec::new() }, vec![300]).expect("it is sound");
        let map = KeyMap::plain(0).begin(layout).advanced(PLACES);
        assert_eq!([b"a", b"b"].map(|key| map.owner(key)), [300, 0]);
        map
    }

    fn encoded(lines: &[&str]) -> Vec<u8> {
        let mut batch = Batch::default();
        lines.iter().for_each(|line| batch.add(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()));
        batch.bytes
    }

    fn next(router: &mut Router, lines: &[&str]) -> Next {
        router.next(&encoded(lines), Some(&map()), 0, false)
    }

    #[test]
    fn single_key_commands_are_scattered_up_to_the_first_other_one() {
        let Next::Scatter(simple) = next(&mut Router::default(), &["set a 1", "get b", "mget a b", "get a"]) else { panic!("a round") };
        assert_eq!(simple.iter().map(|it| (it.group, it.is_write)).collect::<Vec<_>>(), [(300, true), (0, false)]);
        assert_eq!(simple[1].bytes.end, encoded(&["set a 1", "get b"]).len());
    }

    #[test]
    fn a_round_keeps_a_transaction_whole_and_ends_before_a_foreign_key() {
        let round = ["multi", "set a 1", "set b 1", "exec", "get b"];
        assert_eq!(next(&mut Router::default(), &[&round[..], &["get a"]].concat()), Next::Round(encoded(&round).len(), Wish::Stay));
        let queued = encoded(&["set a 1"]);
        assert_eq!(Router::default().next(&queued, Some(&map()), 0, true), Next::Round(queued.len(), Wish::Stay));
        assert!(matches!(next(&mut Router::default(), &["multi", "set a 1", "info", "exec"]), Next::Round(_, Wish::First)));
    }

    #[test]
    fn what_is_incomplete_waits_and_what_is_odd_goes_to_the_first_group() {
        let next = |input: &[u8]| Router::default().next(input, Some(&map()), 300, false);
        assert_eq!(next(b"*2\r\n$3\r\nget\r\n$1\r"), Next::Wait);
        for odd in [&b"pin"[..], b"*1\r\n+x\r\n", &[b"*1\r\n$999999\r\n", &[0; ROUND_BYTES_MAX][..]].concat()] {
            assert_eq!(next(odd), Next::Round(odd.len(), Wish::First));
        }
        assert_eq!(next(b"get a\r\n\r\nping\nget"), Next::Rewrite(14, encoded(&["get a", "ping"])));
        assert!(matches!(next(&encoded(&["set a "])), Next::Scatter(_)), "an empty word is not odd");
    }

    #[test]
    fn a_session_follows_its_keys_and_leaves_the_first_group_again() {
        let mut router = Router::default();
        let mut wish = |line| if let Next::Round(_, wish) = next(&mut router, &[line]) { wish } else { panic!("no round") };
        assert_eq!(wish("blpop a 0"), Wish::Group(300));
        assert_eq!(wish("info"), Wish::First);
        let wishes: Vec<Wish> = (0..VISIT_ROUNDS).map(|_| wish("mget a b")).collect();
        assert_eq!(wishes.iter().position(|wish| *wish != Wish::Stay).map(|at| (at + 1, wishes[at])), Some((64, Wish::Dealt)));
        let wishes: Vec<Wish> = (0..STREAK).map(|_| wish("eval x 1 a")).collect();
        assert_eq!(wishes.iter().position(|wish| *wish == Wish::Group(300)), Some(STREAK as usize - 1));
        assert_eq!([wish("client id"), wish("blpop a 0")], [Wish::First; 2]);
    }
}
