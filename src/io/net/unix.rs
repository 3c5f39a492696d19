//! Unix sockets. Their clients are on this machine, and have no address of their own.

use crate::driver::sys::{self, checked};
use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Stands for the address of a Unix socket, and of each of its clients. No TCP connection has port 0.
pub const UNIX_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Where a Unix socket listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixSocket {
    pub path: PathBuf,
    /// The permission bits of its file. None: the umask decides.
    pub mode: Option<u32>,
}

type AddressCall = unsafe extern "C" fn(i32, *const libc::sockaddr, libc::socklen_t) -> i32;

/// A new socket that does not block, after `call` (bind or connect) with the path.
fn socket_at(path: &Path, call: AddressCall) -> io::Result<OwnedFd> {
    let name = sys::c_path(path)?;
    // SAFETY: all zeros are a sockaddr_un.
    let mut address: libc::sockaddr_un = unsafe { std::mem::zeroed() };
    if name.as_bytes().len() >= address.sun_path.len() {
        return Err(io::Error::other(format!("the path of a socket has at most {} bytes", address.sun_path.len() - 1)));
    }
    address.sun_family = libc::AF_UNIX as libc::sa_family_t;
    for (to, byte) in address.sun_path.iter_mut().zip(name.as_bytes()) {
        *to = *byte as libc::c_char;
    }
    // SAFETY: the descriptor is fresh and owned by nobody else; the call is given an address and its size.
    unsafe {
        let fd = OwnedFd::from_raw_fd(checked(libc::socket(libc::AF_UNIX, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0))?);
        sys::set_nonblocking(&fd)?;
        checked(call(fd.as_raw_fd(), (&raw const address).cast(), size_of::<libc::sockaddr_un>() as libc::socklen_t))?;
        Ok(fd)
    }
}

impl UnixSocket {
    /// Whether a process listens there.
    pub(crate) fn is_in_use(&self) -> bool {
        socket_at(&self.path, libc::connect).map_or_else(|error| error.kind() == ErrorKind::WouldBlock, |_| true)
    }

    /// Binds and listens. It replaces a socket at which nobody listens, as a killed process leaves it, and no other file.
    pub(crate) fn listen(&self) -> io::Result<OwnedFd> {
        match std::fs::symlink_metadata(&self.path) {
            Ok(found) if !found.file_type().is_socket() => return Err(io::Error::other("a file that is no socket has this name")),
            Ok(_) if socket_at(&self.path, libc::connect).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) => self.remove(),
            _ => {}
        }
        let fd = socket_at(&self.path, libc::bind)?;
        // Nobody can connect before `listen`, so the permissions hold for every client.
        if let Some(mode) = self.mode {
            std::fs::set_permissions(&self.path, Permissions::from_mode(mode))?;
        }
        // SAFETY: no pointers.
        unsafe { checked(libc::listen(fd.as_raw_fd(), sys::LISTEN_BACKLOG))? };
        Ok(fd)
    }

    /// Removes the file. If that fails, the next start replaces it.
    pub fn remove(&self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
