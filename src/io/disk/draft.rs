//! A file that appears under its name whole, or not at all.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Bytes that are gathered before a write.
const BUFFER_BYTES: usize = 1024 * 1024;

/// A file that is being written beside its later name. Dropped before `finish`, it is removed.
#[derive(Debug)]
pub struct Draft {
    file: BufWriter<File>,
    path: PathBuf,
    fresh: PathBuf,
    is_finished: bool,
}

impl Draft {
    /// Only its owner may read the file.
    pub fn create(path: &Path) -> io::Result<Draft> {
        let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_os_string();
        name.push(".new");
        let fresh = path.with_file_name(name);
        // A draft that a crash has left may have other permissions.
        _ = std::fs::remove_file(&fresh);
        let file = BufWriter::with_capacity(BUFFER_BYTES, OpenOptions::new().write(true).create_new(true).mode(0o600).open(&fresh)?);
        Ok(Draft { file, path: path.to_owned(), fresh, is_finished: false })
    }

    /// Puts the file in the place of one that may be there. When this returns it stays after a crash.
    pub fn finish(mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_all()?;
        std::fs::rename(&self.fresh, &self.path)?;
        self.is_finished = true;
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(folder)?.sync_all()
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_finished {
            _ = std::fs::remove_file(&self.fresh);
        }
    }
}

/// Opens a file for reading from its begin to its end.
pub fn read_through(path: &Path) -> io::Result<io::BufReader<File>> {
    Ok(io::BufReader::with_capacity(BUFFER_BYTES, File::open(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draft_takes_the_files_place_when_it_is_finished_and_leaves_nothing_otherwise() {
        let folder = std::env::temp_dir().join(format!("ringkv-draft-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("file");
        std::fs::write(&path, "old").unwrap();
        let mut draft = Draft::create(&path).unwrap();
        draft.write_all(b"half").unwrap();
        drop(draft);
        assert_eq!((std::fs::read_to_string(&path).unwrap(), std::fs::read_dir(&folder).unwrap().count()), ("old".to_owned(), 1));
        let mut draft = Draft::create(&path).unwrap();
        draft.write_all(b"new").unwrap();
        draft.finish().unwrap();
        assert_eq!((std::fs::read_to_string(&path).unwrap(), std::fs::read_dir(&folder).unwrap().count()), ("new".to_owned(), 1));
        std::fs::remove_dir_all(folder).unwrap();
    }
}
