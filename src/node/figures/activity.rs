//! The page's tables of hot keys and slow commands.

use super::{age, time};
use ringkv_base::limits::DATABASES;
use ringkv_control::overview::{Cell, Table};
use ringkv_runtime::activity::{Activity, SlowCommand};
use std::time::Duration;

const KEYS_SHOWN: usize = 8;
const CLIENTS_SHOWN: usize = 3;
/// These tables name keys, so not every user gets them.
pub(super) const TITLES: [&str; 2] = ["Hot keys", "Slow commands"];
/// A key is hot from this percentage of all uses on.
const HOT_PERCENT: u64 = 2;
const SAMPLES_MIN: u64 = 3;

/// A user's bytes, with escapes if they are no plain text.
fn shown(bytes: &[u8]) -> Cell {
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains(char::is_control));
    Cell::code(text.map_or_else(|| bytes.escape_ascii().to_string(), str::to_owned))
}

pub(super) fn hot_keys(activity: &Activity) -> Table {
    let mut rows = Vec::new();
    let keys = activity.keys.sorted().into_iter().filter(|key| key.samples >= SAMPLES_MIN);
    for key in keys.take(KEYS_SHOWN).filter(|key| 100 * key.count >= HOT_PERCENT * activity.uses) {
        let ((database, name), clients) = (&key.thing, key.details.sorted());
        let clients: Vec<&str> = clients.iter().take(CLIENTS_SHOWN).map(|client| client.thing.as_str()).collect();
        let database = if *database < DATABASES { database.to_string() } else { "strict".to_owned() };
        let share = format!("{} %", 100 * key.count / activity.uses.max(1));
        rows.push(vec![shown(name), Cell::plain(database), Cell::plain(share), Cell::code(clients.join(", "))]);
    }
    let note = if rows.is_empty() { "" } else { "From a sample of the latest requests of this node's clients." };
    Table { title: TITLES[0], note: note.to_owned(), heads: &["key", "database", "share", "clients"], rows }
}

pub(super) fn slow_commands(activity: &Activity, now_s: u64) -> Table {
    let row = |SlowCommand { at_s, us, words, client }: &SlowCommand| {
        let ago = age(Duration::from_secs(now_s.saturating_sub(*at_s)));
        vec![shown(words), Cell::plain(time(*us as f64 / 1e6)), Cell::plain(format!("{ago} ago")), Cell::code(client)]
    };
    Table {
        title: TITLES[1],
        note: String::new(),
        heads: &["command", "took", "when", "client"],
        rows: activity.slow.iter().map(row).collect(),
    }
}
