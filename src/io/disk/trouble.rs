//! What an error of the disk means to the person who has to mend it: which file, who owns it, which limit.

use std::fmt;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// An error and the file or folder that it is about. It stands inside of an `io::Error` of the same kind.
#[derive(Debug)]
struct At {
    path: PathBuf,
    error: io::Error,
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.error)
    }
}

impl std::error::Error for At {}

/// The same error, which also names the file.
pub fn at(path: &Path, error: io::Error) -> io::Error {
    match error.get_ref().is_some_and(|inner| inner.is::<At>()) {
        true => error,
        false => io::Error::new(error.kind(), At { path: path.to_owned(), error }),
    }
}

/// Whether an operator can mend it outside of the program, if the file is named.
pub(crate) fn is_of_the_host(error: &io::Error) -> bool {
    let kinds = [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem, ErrorKind::StorageFull, ErrorKind::QuotaExceeded];
    kinds.contains(&error.kind()) || is_out_of_files(error)
}

/// Whether the device could not deliver the bytes, or the file system has found them wrong.
pub fn is_of_the_medium(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA | libc::EILSEQ | libc::EBADMSG))
}

pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// A sentence for the operator about an error, with the owner, the file system or the limit that it comes from. Asks the host about the
/// file that the error names.
pub fn explain(error: &io::Error) -> String {
    let Some(At { path, error }) = error.get_ref().and_then(|inner| inner.downcast_ref::<At>()) else {
        return if is_out_of_files(error) { out_of_files() } else { error.to_string() };
    };
    let named = path.display();
    match error.kind() {
        ErrorKind::PermissionDenied => format!("{named}: permission denied{}", whose(path)),
        ErrorKind::ReadOnlyFilesystem => format!("{named}: the file system is mounted read-only"),
        ErrorKind::StorageFull => {
            let free = crate::host::disk_free_bytes(nearest(path)).map_or(String::new(), |bytes| format!("; {} MiB are free", bytes >> 20));
            format!("{named}: no space left on the disk{free}")
        }
        ErrorKind::QuotaExceeded => format!("{named}: the disk quota of {} is used up", user(effective())),
        _ if is_out_of_files(error) => format!("{named}: {}", out_of_files()),
        _ => format!("{named}: {error}"),
    }
}

fn out_of_files() -> String {
    let most = crate::host::nofile();
    format!("too many open files; this process may open {most}, which `ulimit -n` or LimitNOFILE= of the service raises")
}

/// `explain` for an error of an operation on this path.
pub fn explain_at(path: &Path, error: io::Error) -> String {
    explain(&at(path, error))
}

/// The lowest of a path and its folders that this process can look at.
fn nearest(path: &Path) -> &Path {
    path.ancestors().find(|path| std::fs::metadata(path).is_ok()).unwrap_or(path)
}

/// Who owns the file, or the folder that keeps this process from it.
fn whose(path: &Path) -> String {
    let nearest = nearest(path);
    let Ok(found) = std::fs::metadata(nearest) else { return String::new() };
    let what = if nearest == path { "it".to_owned() } else { nearest.display().to_string() };
    let (uid, mode) = (found.uid(), found.mode() & 0o7777);
    format!("; {what} belongs to {} (mode {mode:o}), and this process runs as {}", user(uid), user(effective()))
}

/// The user whose rights this process has.
fn effective() -> u32 {
    // SAFETY: no pointers.
    unsafe { libc::geteuid() }
}

/// A user's name, or the number of one without.
fn user(uid: u32) -> String {
    name_in(&std::fs::read_to_string("/etc/passwd").unwrap_or_default(), uid).unwrap_or_else(|| format!("user {uid}"))
}

fn name_in(passwd: &str, uid: u32) -> Option<String> {
    let mut lines = passwd.lines().map(|line| line.split(':'));
    lines.find_map(|mut fields| {
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(uid)).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(path: &str, errno: i32) -> String {
        explain(&at(Path::new(path), io::Error::from_raw_os_error(errno)))
    }

    #[test]
    fn an_error_names_the_file_and_keeps_its_kind() {
        let error = at(Path::new("/a/b"), io::Error::from_raw_os_error(libc::ENOSPC));
        assert_eq!((error.kind(), error.to_string().starts_with("/a/b: ")), (ErrorKind::StorageFull, true));
        assert!(at(Path::new("/a"), error).to_string().starts_with("/a/b: "), "the first name stays");
    }

    #[test]
    fn the_owner_and_the_limit_are_told() {
        let denied = said("/nobody/has/this", libc::EACCES);
        let me = user(effective());
        let end = format!("/ belongs to {} (mode ", user(std::fs::metadata("/").unwrap().uid()));
        assert!(denied.starts_with("/nobody/has/this: permission denied; ") && denied.contains(&end), "{denied}");
        assert!(denied.ends_with(&format!("this process runs as {me}")), "{denied}");
        assert_eq!(said("/x", libc::EROFS), "/x: the file system is mounted read-only");
        assert!(said("/x", libc::ENOSPC).starts_with("/x: no space left on the disk; "));
        assert!(said("/x", libc::EMFILE).contains(&format!("may open {}, which `ulimit -n`", crate::host::nofile())));
        assert!(said("/x", libc::EIO).starts_with("/x: ") && explain(&io::Error::other("as it is")) == "as it is");
    }

    #[test]
    fn users_are_called_by_name() {
        let passwd = "root:x:0:0:root:/root:/bin/bash\nring:x:77:78::/home/ring:/bin/sh\nbroken\n";
        assert_eq!((name_in(passwd, 77).as_deref(), name_in(passwd, 78)), (Some("ring"), None));
    }
}
