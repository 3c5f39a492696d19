//! The right replies: each command runs by itself on a plain map, without stress mode. There are no caches, edits in place, transactions
//! or logs here. `tests/compat/redis_diff.py` compares the commands themselves with Redis.

use super::reply::Reply;
use super::writer::Word;
use ringkv_base::prng::Prng;
use ringkv_base::time::WallMs;
use ringkv_command::db::stress::Stress;
use ringkv_command::db::{CommandError, Content, Db, Done, Keyspace, New, Space, Stored, Writes};
use ringkv_command::storage::ends::take_apart;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Command, CommandSpec, How};
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::collections::BTreeMap;

#[derive(Clone)]
pub(super) struct Oracle {
    /// Values with their deadlines.
    pub rows: BTreeMap<(Space, Word), (New, WallMs)>,
    /// It advances only when the client waits for something to expire.
    pub now_ms: WallMs,
    last_id: u64,
}

impl Keyspace for Oracle {
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        show(self.rows.get(&(space, key.to_vec())).map(|(value, deadline_ms)| {
            let content = match value {
                New::String(bytes) => Content::String(bytes),
                New::Collection(of, bytes) => Content::Collection { of: *of, bytes },
                New::Absent | New::Deadline | New::Parts => unreachable!("only values are stored"),
            };
            Stored { content, deadline_ms: *deadline_ms }
        }));
        Ok(())
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn has_nodes(&self) -> bool {
        true
    }

    fn has_times(&self) -> bool {
        true
    }
}

pub(super) fn spec_of(words: &[Word]) -> &'static CommandSpec {
    row_of(OwnedArgs::from_iter(words.iter().take(2).map(Vec::as_slice)).args()).expect("commands.txt has only known commands")
}

impl Oracle {
    pub(super) fn new(now_ms: WallMs) -> Oracle {
        Oracle { rows: BTreeMap::new(), now_ms, last_id: 0 }
    }

    pub(super) fn run(&mut self, words: &[Word]) -> Reply {
        let spec = spec_of(words);
        assert!(spec.takes(words.len()), "commands.txt gives {} too many or too few words", spec.name);
        let (command, timeout_at) = match spec.how {
            How::Run(command) | How::Between(command) | How::WaitIf(command) | How::Wait(command, 0) => (command, usize::MAX),
            How::Wait(command, at) => (command, at),
            How::Own(_) | How::Eval => panic!("{} needs a node", spec.name),
        };
        let args = words.iter().enumerate().filter(|(at, _)| *at != timeout_at).map(|(_, word)| &word[..]).collect();
        Stress::during(None, || {
            let reply = self.apply(command, &args);
            while let Some((place, _)) = self.rows.range((Space::Remains, Word::new())..(Space::Times, Word::new())).next() {
                let place = place.clone();
                self.apply(take_apart, &[&b""[..], &place.1].into_iter().collect());
                self.rows.remove(&place);
            }
            reply
        })
    }

    /// Like `run`, for a command to which a node has replied. `SPOP` takes the members that the node has drawn, if they exist.
    pub(super) fn follow(&mut self, words: &[Word], got: &Reply) -> Reply {
        if words[0] != b"SPOP" {
            return self.run(words);
        }
        let drawn = [&[b"SRANDMEMBER".to_vec()], &words[1..]].concat();
        let right = self.run(&drawn);
        let mut is_removed = |member: &Word| self.run(&[b"SREM".into(), words[1].clone(), member.clone()]) == Reply::Number(1);
        let are_members = got.items().iter().all(|item| matches!(item, Reply::Bytes(member) if is_removed(member)));
        if are_members && got.agrees(&right, &drawn) { got.clone() } else { right }
    }

    fn apply(&mut self, command: Command, args: &OwnedArgs) -> Reply {
        let (mut writes, mut random, mut out, now_ms) = (Writes::new(false, 0), Prng::new(self.last_id), Vec::new(), self.now_ms);
        match Db::new(self, &mut writes, &mut random, now_ms).run(command, args.args(), &mut Answer { out: &mut out, is_resp3: false }) {
            Ok(()) => {}
            Err(CommandError::Reply(text)) => return Reply::Error(text.as_bytes().into()),
            Err(CommandError::Retry) => unreachable!("the map has everything"),
        }
        let (rows, nodes) = writes.take_rows();
        for node in nodes {
            self.store((Space::Nodes, node.id.to_be_bytes().into()), node.bytes.map_or(New::Absent, New::String), 0);
        }
        for row in rows {
            self.store((row.space, row.key), row.new, row.deadline_ms);
        }
        Reply::of(&out)
    }

    fn store(&mut self, place: (Space, Word), new: New, deadline_ms: WallMs) {
        match new {
            New::Parts => {}
            New::Absent => drop(self.rows.remove(&place)),
            New::Deadline => self.rows.get_mut(&place).expect("only a value gets a deadline").1 = deadline_ms,
            value => drop(self.rows.insert(place, (value, deadline_ms))),
        }
    }
}
