//! Keeps other users of the machine out of what this program stores.
//!
//! A folder that the operator has named keeps its mode, because it may be shared. The program's own entries in it are private.

use super::trouble::at;
use std::fs::{Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The modes of new files and folders.
pub(crate) const FILE_MODE: u32 = 0o600;
pub(crate) const FOLDER_MODE: u32 = 0o700;
/// The permissions of the group and of all others.
const OTHERS: u32 = 0o077;

/// Makes all new files and folders of this process private, also those that a library creates.
pub fn restrict_umask() {
    // SAFETY: no pointers.
    unsafe { libc::umask(OTHERS) };
}

/// Takes all permissions of other users from a folder and its contents. A folder that is private or missing stays as it is.
///
/// # Errors
/// The first one, which names the file (`trouble`).
pub fn make_private(path: &Path) -> io::Result<()> {
    restrict(path, std::fs::metadata(path))
}

fn restrict(path: &Path, found: io::Result<Metadata>) -> io::Result<()> {
    let restricted = found.and_then(|found| {
        let mode = found.permissions().mode();
        if mode & OTHERS == 0 || found.is_symlink() {
            return Ok(());
        }
        std::fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))?;
        if !found.is_dir() {
            return Ok(());
        }
        std::fs::read_dir(path)?.try_for_each(|entry| entry.and_then(|entry| restrict(&entry.path(), entry.metadata())))
    });
    restricted.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(at(path, error)) })
}
