//! The channels of keyspace notifications, and who may get one. It names a key, so its subscriber must be allowed to see that key.

use ringkv_acl::UserId;
use ringkv_base::limits::DATABASES;
use ringkv_runtime::Common;

const KEYSPACE: &str = "__keyspace@";
const KEYEVENT: &str = "__keyevent@";
/// No name of a namespace has a colon.
const PLACE_END: &str = "__:";

/// The channel that gets the events of one key. `place` is the number of a database, or the name of a strict namespace.
pub(super) fn channel_of_key(place: &str, key: &[u8]) -> Vec<u8> {
    [KEYSPACE.as_bytes(), place.as_bytes(), PLACE_END.as_bytes(), key].concat()
}

/// The channel that gets the keys of one kind of event.
pub(super) fn channel_of_event(place: &str, event: &str) -> String {
    [KEYEVENT, place, PLACE_END, event].concat()
}

/// The key that a message is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subject<'a> {
    place: &'a str,
    key: &'a [u8],
}

impl<'a> Subject<'a> {
    /// None: the message is no keyspace notification.
    #[inline]
    pub(crate) fn of(channel: &'a [u8], text: &'a [u8]) -> Option<Subject<'a>> {
        let of_key = channel.strip_prefix(KEYSPACE.as_bytes());
        let rest = of_key.or_else(|| channel.strip_prefix(KEYEVENT.as_bytes()))?;
        let (head, tail) = rest.split_at(rest.iter().position(|byte| *byte == b':')? + 1);
        Some(Subject { place: std::str::from_utf8(head).ok()?.strip_suffix(PLACE_END)?, key: if of_key.is_some() { tail } else { text } })
    }

    /// A strict namespace may be named like a database. Then both share a channel, and a subscriber needs the key in both.
    pub(crate) fn is_shown_to(self, common: &Common, user: UserId) -> bool {
        let (grant, Subject { place, key }) = (common.grant(user), self);
        if grant.is_unbounded() {
            return true;
        }
        if !place.parse().is_ok_and(|number: u8| number < DATABASES && number.to_string() == place) {
            return grant.sees(Some(place), Some(key));
        }
        grant.sees(None, Some(key)) && (common.namespaces().strict(Some(place)).is_none() || grant.sees(Some(place), Some(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_channels_give_back_their_place_and_key() {
        for (place, key) in [("0", &b"a"[..]), ("a__", b"__:b:"), ("", b"")] {
            assert_eq!(Subject::of(&channel_of_key(place, key), b"set"), Some(Subject { place, key }));
            assert_eq!(Subject::of(channel_of_event(place, "set").as_bytes(), key), Some(Subject { place, key }));
        }
        assert_eq!(Subject::of(b"news:__keyspace@0__:a", b"set"), None);
    }
}
