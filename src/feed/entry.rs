//! A change as an entry of a Redis stream. Consumers depend on these names, and `docs/reference/feed.md` lists them.
//!
//! Each name is unique in its entry, because clients read an entry into a map. Each argument has a field, so nothing is quoted.

use crate::change::{Change, Target};
use ringkv_wire::number::put_i64;

/// The key under which clients read the feed.
pub const STREAM: &[u8] = b"__feed__";

/// How often `for_each_field` calls back.
pub fn field_count(change: Change<'_>) -> usize {
    1 + change.effects().map(|effect| 4 + effect.keys().count() + effect.words().count()).sum::<usize>()
}

/// Calls `show` with the name and the value of each field.
pub fn for_each_field(change: Change<'_>, show: impl FnMut(&[u8], &[u8])) {
    let mut fields = Fields { show, name: Vec::with_capacity(32), prefix_len: 0, digits: Vec::with_capacity(20) };
    fields.number("commands", change.effects().count() as u64);
    for (at, effect) in change.effects().enumerate() {
        fields.begin_command(at);
        let mut words = effect.words();
        fields.bytes("command", &words.next().unwrap_or_default().to_ascii_uppercase());
        match effect.target {
            Target::Database(number) => fields.number("db", number.into()),
            Target::Namespace(name) => fields.bytes("namespace", name),
        }
        fields.number("time", effect.now_ms);
        fields.list(("keys", "key."), effect.keys().map(|(key, _)| key));
        fields.list(("args", "arg."), words);
    }
}

struct Fields<F> {
    show: F,
    /// It begins with the number of the command and a dot.
    name: Vec<u8>,
    prefix_len: usize,
    digits: Vec<u8>,
}

impl<F: FnMut(&[u8], &[u8])> Fields<F> {
    fn begin_command(&mut self, at: usize) {
        self.name.clear();
        put_i64(&mut self.name, at as i64);
        self.name.push(b'.');
        self.prefix_len = self.name.len();
    }

    fn set_name(&mut self, name: &str) {
        self.name.truncate(self.prefix_len);
        self.name.extend_from_slice(name.as_bytes());
    }

    fn bytes(&mut self, name: &str, value: &[u8]) {
        self.set_name(name);
        (self.show)(&self.name, value);
    }

    fn number(&mut self, name: &str, number: u64) {
        self.set_name(name);
        self.digits.clear();
        put_i64(&mut self.digits, number as i64);
        (self.show)(&self.name, &self.digits);
    }

    fn list<'a>(&mut self, (count_name, item_name): (&str, &str), items: impl Iterator<Item = &'a [u8]> + Clone) {
        self.number(count_name, items.clone().count() as u64);
        for (at, item) in items.enumerate() {
            self.set_name(item_name);
            put_i64(&mut self.name, at as i64);
            (self.show)(&self.name, item);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::{Found, Kind, put_effect};

    #[test]
    fn the_fields_of_a_transaction_are_frozen() {
        let (mut bytes, mut fields) = (Vec::new(), Vec::new());
        let (keys, words) = ([(&b"k"[..], Found::Unread)], [&b"set"[..], b"k", b"\xff"]);
        put_effect(&mut bytes, (Kind::Command, Target::Database(3), 7), keys.into_iter(), words.into_iter());
        put_effect(&mut bytes, (Kind::Command, Target::Namespace(b"shop"), 8), std::iter::empty(), [&b"flushdb"[..]].into_iter());
        for_each_field(Change(&bytes), |name, value| fields.push(format!("{}={}", name.escape_ascii(), value.escape_ascii())));
        assert_eq!(fields.len(), field_count(Change(&bytes)));
        assert_eq!(
            fields.join(" "),
            "commands=2 0.command=SET 0.db=3 0.time=7 0.keys=1 0.key.0=k 0.args=2 0.arg.0=k 0.arg.1=\\xff \
             1.command=FLUSHDB 1.namespace=shop 1.time=8 1.keys=0 1.args=0"
        );
    }
}
