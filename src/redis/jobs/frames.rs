//! What goes over a lane, and its bytes for releases before 0.1.12. Later ones greet in that encoding, and then use `archived`.

use super::{Answered, Caller, Cancel, Job};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::time::WallMs;
use ringkv_keyspace::coded::{Coded, Decoded, coded_enum, coded_struct};
use ringkv_keyspace::outgoing::Encoding;
use ringkv_keyspace::unattended::{Forwarded, Replies};
use ringkv_wire::call_id::CallId;
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;

/// Names one connection of a lane. It is drawn at random.
pub(crate) type LaneId = (u64, u64);

/// The first message of a sender. The leader answers with its term.
#[derive(Clone)]
pub(crate) struct Hello {
    pub id: LaneId,
    /// The connections over which open jobs were sent before, oldest first.
    pub earlier: Vec<LaneId>,
    /// Each of those has at most so many notes.
    pub slots: u32,
}

/// A `Hello` with the newest encoding that the sender knows, or a term with the one that the leader has chosen.
pub(crate) struct Greeting<T>(pub T, pub Encoding);

pub(crate) enum ToLeader {
    /// The sender has got `acknowledged` of `FromLeader::Done` over this connection.
    Run {
        number: u64,
        acknowledged: u64,
        is_repeated: bool,
        job: Rc<Job>,
    },
    Cancel {
        number: u64,
        why: Cancel,
    },
    /// The client has taken a `Piece`.
    More {
        number: u64,
    },
    Unwatch {
        name: u64,
    },
    /// The answer to `Keep`.
    Kept,
    /// See `clock`.
    Clock(u64),
}

/// A sender that knows `Keep` first sends `More` with this number. No job has it, so leaders before release 0.1.7 ignore it.
pub(crate) const KEEPS_REPLIES: u64 = 0;
/// The same for `Share`, `Same` and `Unshare`. Leaders before release 0.1.11 ignore it.
pub(crate) const TAKES_SHARED: u64 = u64::MAX;
/// With these, a sender says whether replies fill its memory. Leaders before release 0.1.12 ignore them.
pub(crate) const CONGESTED: u64 = u64::MAX - 1;
pub(crate) const RELIEVED: u64 = u64::MAX - 2;
/// A lane that carries only large jobs begins with this. Those leaders ignore it, too.
pub(crate) const LARGE_JOBS: u64 = u64::MAX - 3;
/// No reply is longer, and the account can count that much.
pub(super) const WANTED_MAX: usize = 1 << 40;

pub(crate) enum FromLeader {
    Done {
        number: u64,
        answered: Answered,
    },
    /// An earlier leader has stored a part of the job.
    InDoubt {
        number: u64,
    },
    /// The job blocks, and had taken nothing at `at_ms`. If there are `words`, another leader runs those: they have the ids for `$`.
    Waits {
        number: u64,
        at_ms: WallMs,
        left_ms: u64,
        words: OwnedArgs,
    },
    /// The next bytes of an export.
    Piece {
        number: u64,
        bytes: Vec<u8>,
    },
    /// The replies so far, which are not committed: see `kept`. Without replies it is an offer: see `offers`.
    Keep {
        number: u64,
        replies: Replies,
    },
    /// The reply of this job, which others will get too: see `fan_out`.
    Share {
        number: u64,
        bytes: Vec<u8>,
    },
    Same {
        number: u64,
        first: u64,
    },
    Unshare {
        first: u64,
    },
    /// See `clock`.
    Clock(u64),
}

coded_struct!(Hello { id, earlier, slots });
coded_enum!(ToLeader {
    0 => Run { number, acknowledged, is_repeated, job },
    1 => Cancel { number, why },
    2 => More { number },
    3 => Unwatch { name },
    4 => Kept,
    5 => Clock(stamp),
});
coded_enum!(FromLeader {
    0 => Done { number, answered },
    1 => InDoubt { number },
    2 => Waits { number, at_ms, left_ms, words },
    3 => Piece { number, bytes },
    4 => Keep { number, replies },
    5 => Share { number, bytes },
    6 => Same { number, first },
    7 => Unshare { first },
    8 => Clock(stamp),
});
coded_enum!(Cancel { 0 => Gone, 1 => Timeout, 2 => Error });
coded_struct!(Caller { id, user, tracking, watch, slots_node, left_ms, patience_ms });

/// Reads a number at the end of a message. Releases before 0.1.12 do not send it, and ignore it.
fn trailer(reader: &mut Reader<'_>) -> Decoded<Option<usize>> {
    (!reader.is_empty()).then(|| usize::read(reader)).transpose()
}

impl<T: Coded> Coded for Greeting<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        usize::from(self.1 == Encoding::Archived).put(out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Greeting<T>> {
        Ok(Greeting(T::read(reader)?, if trailer(reader)? >= Some(1) { Encoding::Archived } else { Encoding::Coded }))
    }
}

impl Coded for Answered {
    fn put(&self, out: &mut Vec<u8>) {
        self.replies.put(out);
        ((self.shared_ns, (self.hits, self.misses)), (self.voids_cache, self.closes)).put(out);
        self.replies.wanted.put(out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Answered> {
        let mut replies = Replies::read(reader)?;
        let ((shared_ns, (hits, misses)), (voids_cache, closes)) = Coded::read(reader)?;
        replies.wanted = trailer(reader)?.map_or(0, |wanted| wanted.min(WANTED_MAX));
        Ok(Answered { replies, shared_ns, hits, misses, voids_cache, closes, leases: Vec::new() })
    }
}

impl Coded for Job {
    fn put(&self, out: &mut Vec<u8>) {
        self.caller.put(out);
        self.commands.put(out);
        self.commands.allowance.or((!self.ids.is_empty()).then_some(usize::MAX)).inspect(|allowance| allowance.put(out));
        // A job ends its message. Ids need cluster version 4.
        for (position, id) in &self.ids {
            position.put(out);
            id.put(out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Job> {
        let caller = Caller::read(reader)?;
        let mut job = Job::new(Forwarded::read(reader, caller.user)?, caller);
        job.commands.allowance = trailer(reader)?.filter(|allowance| *allowance < usize::MAX);
        while !reader.is_empty() {
            job.ids.push((usize::read(reader)?, CallId::read(reader)?));
        }
        if job.are_ids_placed() { Ok(job) } else { Err(Malformed("a call id without a command")) }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use ringkv_command::words::row_of;
    use ringkv_keyspace::coded::{try_damaged, try_damaged_with_trailers};

    pub(in crate::jobs) fn job_of(lines: &[&str]) -> Job {
        let mut job = Job { caller: Caller { id: 7, watch: Some((9, 2)), ..Caller::default() }, ..Job::default() };
        for line in lines {
            let words: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
            job.commands.push(row_of(words.args()).unwrap(), words.args(), 0);
        }
        job
    }

    #[test]
    fn a_lane_has_archives_only_if_both_ends_know_them() {
        let ours = Greeting(7u64, Encoding::Archived).encoded();
        assert_eq!(u64::decode(&ours), Ok(7));
        let chosen = [vec![7], ours, vec![7, 2]].map(|bytes| Greeting::<u64>::decode(&bytes).unwrap().1);
        assert_eq!(chosen, [Encoding::Coded, Encoding::Archived, Encoding::Archived]);
    }

    #[test]
    fn damaged_frames_are_refused_or_mean_something() {
        let job = Rc::new(Job { ids: vec![(4, CallId::default())], ..job_of(&["get a", "multi", "set b 1", "eval return 0", "exec"]) });
        try_damaged_with_trailers::<ToLeader>(&ToLeader::Run { number: 3, acknowledged: 2, is_repeated: true, job }.encoded(), 2);
        let replies = Replies { bytes: b":1\r\n+OK\r\n".into(), ends: vec![4, 4, 9], times: vec![(2, 900)], ..Replies::default() };
        try_damaged_with_trailers::<FromLeader>(
            &FromLeader::Done { number: 3, answered: Answered { replies, ..Answered::default() } }.encoded(),
            1,
        );
        try_damaged::<Hello>(&Hello { id: (1, 2), earlier: vec![(3, 4)], slots: 5 }.encoded());
    }

    #[test]
    fn messages_of_older_releases_have_no_allowance() {
        let mut job = job_of(&["lpop a"]);
        let older = job.encoded();
        job.commands.allowance = Some(70_000);
        assert!(job.encoded().starts_with(&older));
        assert_eq!([older, job.encoded()].map(|bytes| Job::decode(&bytes).unwrap().commands.allowance), [None, Some(70_000)]);
        let older = Answered::decode(&[0, 0, 5, 6, 7, 0, 1]).unwrap();
        assert_eq!((older.shared_ns, older.hits, older.misses, older.closes, older.replies.wanted), (5, 6, 7, true, 0));
    }

    #[test]
    fn a_job_has_only_whole_commands_and_transactions() {
        for lines in [&["get"][..], &["multi", "get a"], &["exec"], &["multi", "multi", "exec"], &[]] {
            assert!(Job::decode(&job_of(lines).encoded()).is_err(), "{lines:?}");
        }
    }
}
