//! Long replies of writes stay out of the log. The job's sender keeps them, and the note has only their *digest*.
//!
//! 1. The leader sends the replies in the turn of the write, and holds its next commit back.
//! 2. The sender confirms them. It shows them to nobody yet.
//! 3. The leader commits. It, or a later leader, answers with the digest, and the sender puts the replies in its place.
//!
//! A sender that does not confirm in time holds up one commit. If it then lacks the replies after a failover, its job is in doubt.
//! That cannot happen to replies that fit into a note: see `shortened`.

use ringkv_base::checksum::hash64;
use ringkv_command::db::stress::{self, Path};
use ringkv_keyspace::messages::forwarded::Replies;
use std::time::Duration;

/// A commit waits this long for a sender, and for the time that the replies take at this rate.
pub(super) const CONFIRMED_WITHIN: Duration = Duration::from_millis(250);
const BYTES_A_MS: u64 = 20_000;

/// A digest begins with this byte. No reply does.
const MARK: u8 = 0;
const DIGEST_BYTES: usize = 1 + size_of::<u64>();

pub(super) fn time_to_send(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / BYTES_A_MS)
}

/// Stands for the first replies of a job. It has the form of as many replies, so a leader of any release can pass it on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Digest {
    pub ends: Vec<usize>,
    pub bytes: [u8; DIGEST_BYTES],
}

impl Digest {
    /// `bytes` are `count` replies, and at least one.
    pub(super) fn of(count: usize, bytes: &[u8]) -> Digest {
        stress::took(Path::LongReply);
        let mut digest = Digest { ends: vec![0; count], bytes: [MARK; DIGEST_BYTES] };
        digest.ends[count - 1] = DIGEST_BYTES;
        digest.bytes[1..].copy_from_slice(&hash64(bytes).to_le_bytes());
        digest
    }

    fn at_front_of(replies: &Replies) -> Option<Digest> {
        let bytes = *replies.bytes.first_chunk().filter(|bytes| bytes[0] == MARK)?;
        let last = replies.ends.iter().position(|end| *end > 0).filter(|last| replies.ends[*last] == DIGEST_BYTES)?;
        Some(Digest { ends: replies.ends[..=last].into(), bytes })
    }

    /// The length of the first replies, if this stands for them.
    fn len_in(&self, replies: &Replies) -> Option<usize> {
        replies.ends.get(self.ends.len() - 1).copied().filter(|end| Digest::of(self.ends.len(), &replies.bytes[..*end]) == *self)
    }

    /// Takes the place of the replies that it stands for.
    pub(super) fn shorten(&self, replies: &mut Replies) {
        if self.len_in(replies).is_some() {
            replace_first(replies, &self.ends, self.bytes.into());
        }
    }
}

/// Replaces the first replies with their digest, if they are the `noted` ones.
pub(super) fn leave_out(noted: &Replies, replies: &mut Replies) -> Option<Digest> {
    (!noted.ends.is_empty() && replies.ends.starts_with(&noted.ends) && replies.bytes.starts_with(&noted.bytes)).then(|| {
        let digest = Digest::of(noted.ends.len(), &noted.bytes);
        replace_first(replies, &digest.ends, digest.bytes.into());
        digest
    })
}

/// Puts the kept replies in the place of a digest, if there is one. None: they have not arrived, or are those of a run that was lost.
pub(super) fn restore(replies: &mut Replies, kept: Option<Box<Replies>>) -> Option<()> {
    if let Some(digest) = Digest::at_front_of(replies) {
        let mut kept = kept?;
        kept.bytes.truncate(digest.len_in(&kept)?);
        replace_first(replies, &kept.ends[..digest.ends.len()], kept.bytes);
    }
    Some(())
}

fn replace_first(replies: &mut Replies, ends: &[usize], mut bytes: Vec<u8>) {
    let (first, rest) = replies.ends.split_at_mut(ends.len());
    let replaced = first[ends.len() - 1];
    first.copy_from_slice(ends);
    for end in rest {
        *end = *end - replaced + bytes.len();
    }
    bytes.extend_from_slice(&replies.bytes[replaced..]);
    replies.bytes = bytes;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replies_of(all: &[&str]) -> Replies {
        let ends = (1..=all.len()).map(|count| all[..count].concat().len()).collect();
        Replies { bytes: all.concat().into(), ends, ..Replies::default() }
    }

    #[test]
    fn only_the_replies_of_the_same_run_take_the_place_of_a_digest() {
        let all = ["+first", "", "+a long element", "+a later read"];
        let restored = |kept: Option<&[&str]>| {
            let mut replies = replies_of(&all);
            Digest::of(3, all[..3].concat().as_bytes()).shorten(&mut replies);
            assert_eq!(replies.bytes.len(), DIGEST_BYTES + all[3].len());
            restore(&mut replies, kept.map(|kept| replies_of(kept).into()))?;
            Some(replies.iter().eq(all.map(str::as_bytes)))
        };
        assert_eq!(restored(Some(&all[..3])), Some(true));
        assert_eq!(restored(Some(&["+first", "", "+a long element", "+a write that was lost"])), Some(true));
        assert_eq!(restored(Some(&["+first", "", "+another element"])), None);
        assert_eq!(restored(Some(&all[..1])), None);
        assert_eq!(restored(None), None);
    }

    #[test]
    fn other_replies_stay_whole() {
        let mut replies = replies_of(&["-ERR the log has failed"]);
        Digest::of(1, b"+an element").shorten(&mut replies);
        assert_eq!(restore(&mut replies, Some(replies_of(&["+an element"]).into())), Some(()));
        assert_eq!(replies.bytes, b"-ERR the log has failed");
    }
}
