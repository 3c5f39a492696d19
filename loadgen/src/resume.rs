//! The file in which a fill notes how far it has come. It has three lines: a mark, what is filled, and the number of keys that are done.

use crate::progress::tell;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

const MARK: &str = "loadgen fill 1";

pub struct Checkpoint {
    path: PathBuf,
    /// Everything that decides which keys are written where, and in which order.
    fill: String,
}

impl Checkpoint {
    pub fn new(path: &Path, fill: String) -> Checkpoint {
        Checkpoint { path: path.to_owned(), fill }
    }

    /// The number of keys that are done. The file of another fill counts as 0.
    ///
    /// # Errors
    /// The file is unreadable, or is no checkpoint and must not be overwritten.
    pub fn load(&self) -> Result<u64, String> {
        let text = match std::fs::read_to_string(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
            read => read.map_err(|error| self.error(&error))?,
        };
        match text.lines().collect::<Vec<_>>()[..] {
            [] => Ok(0),
            [MARK, fill, done] if fill == self.fill => done.parse().map_err(|error| self.error(&error)),
            [MARK, fill, _] => {
                tell(&format!("{} belongs to another fill ({fill}); starting over", self.path.display()));
                Ok(0)
            }
            _ => Err(self.error(&"this is not the file of a fill")),
        }
    }

    /// # Errors
    /// The system's, with the file's name.
    pub fn save(&self, done: u64) -> Result<(), String> {
        replace_file(&self.path, format!("{MARK}\n{}\n{done}\n", self.fill).as_bytes()).map_err(|error| self.error(&error))
    }

    fn error(&self, error: &dyn std::fmt::Display) -> String {
        format!("--resume {}: {error}", self.path.display())
    }
}

/// A crash leaves the old content or the new one.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let beside = path.with_added_extension("new");
    let mut file = std::fs::File::create(&beside)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(&beside, path)
}
