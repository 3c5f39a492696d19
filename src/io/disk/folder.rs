//! A data folder as its process holds it: locked against other processes, and looked after while the process runs.
//!
//! Two locks are taken by `flock`. The one on the folder itself cannot be removed by anybody who tidies up, and it keeps systemd-tmpfiles
//! away from what is in the folder. The one on the file `lock` is what programs up to 0.1.0 take, so they and this one keep each other out.

use crate::driver::sys::checked;
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

const LOCK: &str = "lock";

/// What the process does with the folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Serve,
    /// The folder may lie on a disk that takes no writes.
    Read,
}

/// A locked folder. Free again when dropped, or when the process ends however it ends.
#[derive(Debug)]
pub struct HeldFolder {
    path: PathBuf,
    folder: File,
    /// None: the folder has no file `lock` and takes none.
    lock: Option<File>,
}

/// Locks a folder against other processes.
///
/// # Errors
/// `WouldBlock`, whose text names the folder, while another process holds it. Others name the file (`trouble`).
pub fn hold(path: &Path, purpose: Purpose) -> io::Result<HeldFolder> {
    let folder = File::open(path).map_err(|error| crate::disk::trouble::at(path, error))?;
    match flock(&folder) {
        // File systems that lock only files have the file.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EBADF | libc::EINVAL | libc::ENOLCK | libc::EOPNOTSUPP)) => {}
        other => other.map_err(|error| in_use(path, error))?,
    }
    let lock = match open_lock(&path.join(LOCK), &folder.metadata()?) {
        Err(error) if purpose == Purpose::Read && matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => {
            None
        }
        other => Some(other.map_err(|error| crate::disk::trouble::at(&path.join(LOCK), error))?),
    };
    if let Some(lock) = &lock {
        flock(lock).map_err(|error| in_use(path, error))?;
    }
    Ok(HeldFolder { path: path.to_owned(), folder, lock })
}

/// Opens the lock file, or makes it. One that an administrator's command makes belongs to whom the folder belongs, so that the service's
/// user can open it later.
fn open_lock(path: &Path, folder: &Metadata) -> io::Result<File> {
    let writable = OpenOptions::new().create(true).truncate(false).write(true).mode(0o644).open(path);
    let file = match writable {
        // To lock it, it is enough to read it.
        Err(error) => return File::open(path).map_err(|_| error),
        Ok(file) => file,
    };
    let found = file.metadata()?;
    if (found.uid(), found.gid()) != (folder.uid(), folder.gid()) {
        // Only the administrator may; the others made a file of their own, or found one that they can open.
        let _ = fchown(&file, Some(folder.uid()), Some(folder.gid()));
    }
    Ok(file)
}

fn flock(file: &File) -> io::Result<()> {
    // SAFETY: no pointers.
    unsafe { checked(libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB)) }.map(drop)
}

fn in_use(path: &Path, error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::WouldBlock => io::Error::new(ErrorKind::WouldBlock, format!("{} is already in use by another process", path.display())),
        _ => crate::disk::trouble::at(path, error),
    }
}

/// Which file a path leads to.
type Inode = (u64, u64);

fn inode(metadata: &Metadata) -> Inode {
    (metadata.dev(), metadata.ino())
}

/// Finds out when a held folder, or a part of it, is no longer where the next start would look for it.
#[derive(Debug)]
pub struct Watch {
    held: HeldFolder,
    /// The folders in it that stay while the process runs.
    parts: Vec<(PathBuf, Inode)>,
    /// Files that are there all the time, if they are replaced also.
    files: Vec<PathBuf>,
}

impl Watch {
    /// Looks after the folder alone at first.
    pub fn new(held: HeldFolder) -> Watch {
        Watch { held, parts: Vec::new(), files: Vec::new() }
    }

    /// Looks after its parts, too: `folders` that stay, and `files` that may be replaced but are never absent.
    ///
    /// # Errors
    /// A folder cannot be looked at: a sentence for the operator.
    pub fn learn(&mut self, folders: &[PathBuf], files: Vec<PathBuf>) -> Result<(), String> {
        let known = |path: &PathBuf| {
            is_same(path, None)?;
            match std::fs::metadata(path) {
                Ok(found) => Ok((path.clone(), inode(&found))),
                Err(error) => Err(crate::disk::trouble::explain_at(path, error)),
            }
        };
        (self.parts, self.files) = (folders.iter().map(known).collect::<Result<_, _>>()?, files);
        Ok(())
    }

    /// Looks once. May wait for a disk.
    ///
    /// # Errors
    /// A sentence for the operator: what is no longer there, or that another process has taken the folder.
    pub fn look(&mut self) -> Result<(), String> {
        let held = self.held.folder.metadata().map(|found| inode(&found));
        is_same(&self.held.path, held.ok())?;
        self.parts.iter().try_for_each(|(path, known)| is_same(path, Some(*known)))?;
        for path in &self.files {
            if is_gone(path) {
                return Err(format!("{} was deleted", path.display()));
            }
        }
        self.hold_lock()
    }

    /// Programs up to 0.1.0 know only the file: one that was removed is made and locked again.
    fn hold_lock(&mut self) -> Result<(), String> {
        let path = self.held.path.join(LOCK);
        let Some(known) = &self.held.lock else { return Ok(()) };
        let known = known.metadata().map(|found| inode(&found)).ok();
        if !is_gone(&path) && std::fs::metadata(&path).is_ok_and(|found| known == Some(inode(&found))) {
            return Ok(());
        }
        let Ok(made) = self.held.folder.metadata().and_then(|folder| open_lock(&path, &folder)) else { return Ok(()) };
        match flock(&made) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(format!("{} was removed, and another process has started on the folder", path.display()))
            }
            _ => {
                self.held.lock = Some(made);
                Ok(())
            }
        }
    }
}

/// Errors other than absence say nothing about the folder.
fn is_gone(path: &Path) -> bool {
    std::fs::metadata(path).is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

fn is_same(path: &Path, known: Option<Inode>) -> Result<(), String> {
    if is_gone(path) {
        return Err(format!("{} was deleted, moved or unmounted", path.display()));
    }
    match (std::fs::metadata(path), known) {
        (Ok(found), Some(known)) if inode(&found) != known => {
            Err(format!("{} is another folder now: it was replaced, unmounted or mounted over", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder of this test's own, with one part and one file.
    fn folder(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("ringkv-folder-{}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(path.join("data/part")).unwrap();
        std::fs::write(path.join("data/file"), "").unwrap();
        path
    }

    fn watched(data: &Path) -> Watch {
        let mut watch = Watch::new(hold(data, Purpose::Serve).unwrap());
        watch.learn(&[data.join("part")], vec![data.join("file")]).unwrap();
        watch
    }

    #[test]
    fn a_folder_is_locked_once_and_free_again_after() {
        let folder = folder("once");
        let data = folder.join("data");
        let held = hold(&data, Purpose::Serve).unwrap();
        let refused = |purpose| {
            let error = hold(&data, purpose).unwrap_err();
            error.kind() == ErrorKind::WouldBlock && error.to_string().contains(&format!("{} is already in use", data.display()))
        };
        assert!(refused(Purpose::Serve) && refused(Purpose::Read));
        std::fs::remove_file(data.join(LOCK)).unwrap();
        assert!(refused(Purpose::Serve), "without its lock file, too");
        drop(held);
        let file = OpenOptions::new().write(true).open(data.join(LOCK));
        assert!(file.is_err(), "a refused start leaves none behind");
        drop(hold(&data, Purpose::Serve).unwrap());
        let older_program = File::open(data.join(LOCK)).unwrap();
        flock(&older_program).unwrap();
        assert!(refused(Purpose::Serve), "a program that takes only the file keeps this one out");
        std::fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn a_watch_tells_what_is_no_longer_there() {
        let folder = folder("watch");
        let data = folder.join("data");
        let away = folder.join("away");
        let says = |watch: &mut Watch, words: &str| watch.look().unwrap_err().contains(words);
        let mut watch = watched(&data);
        assert_eq!(watch.look(), Ok(()));
        std::fs::rename(data.join("part"), &away).unwrap();
        assert!(says(&mut watch, "data/part was deleted, moved or unmounted"));
        std::fs::create_dir(data.join("part")).unwrap();
        assert!(says(&mut watch, "data/part is another folder now"));
        drop(watch);
        let mut watch = watched(&data);
        std::fs::remove_file(data.join("file")).unwrap();
        assert!(says(&mut watch, "data/file was deleted"));
        std::fs::write(data.join("file"), "new").unwrap();
        assert_eq!(watch.look(), Ok(()), "a file may be replaced");
        std::fs::remove_dir_all(&data).unwrap();
        assert!(says(&mut watch, "data was deleted, moved or unmounted"));
        std::fs::create_dir(&data).unwrap();
        assert!(says(&mut watch, "data is another folder now"));
        std::fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn a_lock_file_that_was_removed_is_made_again_unless_another_process_was_faster() {
        let folder = folder("again");
        let data = folder.join("data");
        let mut watch = watched(&data);
        std::fs::remove_file(data.join(LOCK)).unwrap();
        assert_eq!(watch.look(), Ok(()));
        let older_program = File::open(data.join(LOCK)).unwrap();
        assert_eq!(flock(&older_program).unwrap_err().kind(), ErrorKind::WouldBlock);
        std::fs::remove_file(data.join(LOCK)).unwrap();
        let older_program = File::create(data.join(LOCK)).unwrap();
        flock(&older_program).unwrap();
        assert!(watch.look().unwrap_err().contains("another process has started on the folder"));
        std::fs::remove_dir_all(folder).unwrap();
    }
}
