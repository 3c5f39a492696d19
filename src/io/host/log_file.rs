//! A log that grows at its end, within a bound.

use super::create_private_dirs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Appends text durably to a file that only its owner can read. A file of `bytes_max` is first renamed to `NAME.1`, over the last such one.
///
/// # Errors
/// A sentence that names the file and the cause.
pub fn append(path: &Path, text: &str, bytes_max: u64) -> Result<(), String> {
    let write = || -> io::Result<()> {
        let folder = path.parent().unwrap_or(path);
        create_private_dirs(folder)?;
        if path.metadata().is_ok_and(|file| file.len() >= bytes_max) {
            std::fs::rename(path, path.with_added_extension("1"))?;
        }
        let mut file = std::fs::File::options().append(true).create(true).mode(0o600).open(path)?;
        let bytes = file.metadata()?.len();
        // A full disk must leave no half line.
        file.write_all(text.as_bytes()).inspect_err(|_| drop(file.set_len(bytes)))?;
        file.sync_data()?;
        if bytes == 0 { std::fs::File::open(folder)?.sync_all() } else { Ok(()) }
    };
    write().map_err(|error| crate::disk::trouble::explain_at(path, error))
}
