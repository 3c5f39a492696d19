//! Shortens the rounds of a bulk client while other clients of its core send single reads. Pure.
//!
//! Each node takes a round in one burst: to parse it, to log it, to apply it. A read that arrives meanwhile waits behind that burst.

/// The size of a round beside readers. A round without them may be this much larger than the one before.
const STEP_BYTES: usize = 32 * 1024;
/// A command counts as at least so many bytes.
const COMMAND_BYTES_MIN: usize = 256;

/// A session calls `begin`, then `is_full` for each request, and then `end`. Both get the core's count of single reads.
#[derive(Default)]
pub(super) struct RoundSize {
    /// The count after this session's last round.
    reads_seen: Option<u64>,
    bytes_max: Option<usize>,
    /// Set for a user with limits.
    pub commands_max: Option<usize>,
}

impl RoundSize {
    pub(super) fn begin(&mut self, reads: u64) {
        let has_readers = self.reads_seen.is_some_and(|seen| seen != reads);
        self.bytes_max = if has_readers { Some(STEP_BYTES) } else { self.bytes_max.map(|bytes| bytes.saturating_add(STEP_BYTES)) };
        if let Some(commands_max) = self.commands_max {
            self.bytes_max = Some(self.bytes_max.unwrap_or(usize::MAX).min(commands_max * COMMAND_BYTES_MIN));
        }
    }

    pub(super) fn is_full(&self, commands: usize, bytes: usize) -> bool {
        self.bytes_max.is_some_and(|bytes_max| bytes.max(commands * COMMAND_BYTES_MIN) >= bytes_max)
    }

    pub(super) fn end(&mut self, reads: u64) {
        self.reads_seen = Some(reads);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_shrink_beside_readers_and_grow_without_them() {
        let mut size = RoundSize::default();
        let commands = [7, 7, 8, 8, 8, 9].map(|reads| {
            size.begin(reads);
            size.end(reads);
            (0..256).take_while(|commands| !size.is_full(*commands, commands * 1024)).count()
        });
        assert_eq!(commands, [256, 256, 32, 64, 96, 32]);
    }
}
