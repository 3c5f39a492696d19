//! How much a client of the Redis port may leave unread (`client-output-buffer-limit`).
//!
//! Libraries write a whole pipeline before they read its first answer, so answers are kept instead of waiting for a reader. A client that
//! goes past its limit is disconnected, and so notices. Beside these limits, all clients of a core share its account
//! (`ringkv_runtime::flow::account`).

use ringkv_base::time::Mono;
use ringkv_keyspace::values::OutputLimit;
use std::time::Duration;

/// Whether a client with `bytes` unread goes. `since`: since when it is past the soft limit.
pub(crate) fn is_past(limit: OutputLimit, bytes: usize, since: &mut Option<Mono>, now: Mono) -> bool {
    let is_reached = |limit: u64| limit > 0 && bytes as u64 >= limit;
    if !is_reached(limit.soft_bytes) {
        *since = None;
        return is_reached(limit.hard_bytes);
    }
    let begun = *since.get_or_insert(now);
    is_reached(limit.hard_bytes) || now.since(begun) > Duration::from_secs(limit.soft_seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_counts_from_when_it_was_passed_and_the_hard_one_at_once() {
        let limit = OutputLimit { hard_bytes: 100, soft_bytes: 50, soft_seconds: 2 };
        let (mut since, at) = (None, |second: u64| Mono(second * 1_000_000_000));
        let mut goes = |bytes, second| is_past(limit, bytes, &mut since, at(second));
        assert!(!goes(50, 1) && !goes(99, 3) && goes(50, 4));
        assert!(!goes(49, 5) && !goes(50, 9), "it has read meanwhile");
        assert!(goes(100, 9));
        assert!(!is_past(OutputLimit::default(), usize::MAX, &mut None, at(99)), "there is no limit");
    }
}
