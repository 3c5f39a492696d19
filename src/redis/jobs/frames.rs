//! What goes over a lane. The greetings are `Coded`, and `archived` has the bytes of all later messages.

use super::{Answered, Cancel, Job};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::time::WallMs;
use ringkv_keyspace::execution::unattended::Replies;
use ringkv_keyspace::messages::coded::{Coded, Decoded, coded_struct};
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

/// A `Hello` or a term, and then the number of the messages' layout.
pub(crate) struct Greeting<T>(pub T);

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

/// `More` with these numbers says something about the lane, since no job has them. A leader of release 0.1.15 sends `Keep` and `Share`
/// only after the first two.
pub(crate) const KEEPS_REPLIES: u64 = 0;
pub(crate) const TAKES_SHARED: u64 = u64::MAX;
/// Replies fill the sender's memory, or do so no more.
pub(crate) const CONGESTED: u64 = u64::MAX - 1;
pub(crate) const RELIEVED: u64 = u64::MAX - 2;
/// A lane that carries only large jobs begins with this.
pub(crate) const LARGE_JOBS: u64 = u64::MAX - 3;
const LAYOUT: usize = 1;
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

impl<T: Coded> Coded for Greeting<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        LAYOUT.put(out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Greeting<T>> {
        let (first, layout): (T, usize) = Coded::read(reader)?;
        if layout >= LAYOUT { Ok(Greeting(first)) } else { Err(Malformed("the layout of a lane")) }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::jobs::Caller;
    use ringkv_command::table::words::row_of;
    use ringkv_keyspace::messages::coded::try_damaged;

    pub(in crate::jobs) fn job_of(lines: &[&str]) -> Job {
        let mut job = Job { caller: Caller { id: 7, watch: Some((9, 2)), ..Caller::default() }, ..Job::default() };
        for line in lines {
            let words: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
            job.commands.push(row_of(words.args()).unwrap(), words.args(), 0);
        }
        job
    }

    #[test]
    fn a_greeting_keeps_its_bytes_and_a_damaged_one_does_no_harm() {
        assert_eq!(Greeting(7u64).encoded(), [7, 1]);
        assert_eq!([&[7][..], &[7, 0], &[7, 1], &[7, 2]].map(|bytes| Greeting::<u64>::decode(bytes).is_ok()), [false, false, true, true]);
        try_damaged::<Greeting<Hello>>(&Greeting(Hello { id: (1, 2), earlier: vec![(3, 4)], slots: 5 }).encoded());
    }
}
