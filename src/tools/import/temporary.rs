//! The key of a node under which a large value grows, piece by piece. It takes the real name when it is complete, so clients never see a
//! part of a value. It expires by itself, in case nobody comes to remove it.

use super::link::Link;
use super::plan::PIECE_ELEMENTS;
use ringkv_command::migrate::piece::{Cut, IMPORT_PREFIX, Progress};
use ringkv_io::host;
use ringkv_wire::reply::Batch;

/// How the names of an import's own keys begin.
pub(super) const PREFIX: &str = IMPORT_PREFIX;
/// How long the key lives after it was last written to.
const TTL_MS: u64 = 600_000;

/// Call `grow` for each piece, and then `publish` or `remove`. Each gives the reason if the node refuses the value.
pub(super) struct Temporary {
    pub name: Vec<u8>,
    pub is_there: bool,
    pub progress: Progress,
}

impl Temporary {
    pub(super) fn new() -> Temporary {
        Temporary { name: format!("{PREFIX}{{{:016x}}}", host::random_u64()).into_bytes(), is_there: false, progress: Progress::default() }
    }

    pub(super) fn grow(&mut self, node: &mut Link, mut piece: &[u8]) -> Result<Option<String>, String> {
        let mut batch = Batch::default();
        while !piece.is_empty() {
            let cut = Cut::of(piece, PIECE_ELEMENTS).expect("the piece was encoded here");
            for words in self.progress.commands(&self.name, TTL_MS, &cut) {
                batch.add(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
            }
            self.progress.add(&cut);
            self.is_there = true;
            piece = &piece[cut.bytes.len()..];
        }
        let replies = node.ask(&batch)?;
        node.refusal(&replies)
    }

    pub(super) fn remove(&mut self, node: &mut Link) -> Result<(), String> {
        self.progress = Progress::default();
        if self.is_there {
            node.must(&[b"UNLINK", &self.name])?;
            self.is_there = false;
        }
        Ok(())
    }

    /// Gives the complete value its name and its deadline (0: never), in one step.
    pub(super) fn publish(&mut self, node: &mut Link, key: &[u8], deadline_ms: u64) -> Result<Option<String>, String> {
        let mut batch = Batch::default();
        batch.add(&[b"MULTI"]);
        batch.add(&[b"RENAME", &self.name, key]);
        match deadline_ms {
            0 => batch.add(&[b"PERSIST", key]),
            _ => batch.add(&[b"PEXPIREAT", key, deadline_ms.to_string().as_bytes()]),
        }
        batch.add(&[b"EXEC"]);
        let replies = node.ask(&batch)?;
        let refusal = node.refusal(&replies)?;
        self.is_there = refusal.is_some();
        self.remove(node).map(|()| refusal)
    }
}
