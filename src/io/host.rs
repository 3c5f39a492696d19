//! The host outside the shards: threads and their cores, limits, signals, small files at startup.
//! These calls may block; a shard makes none of them while it serves.

pub(crate) mod cgroup;
pub mod log_file;
pub mod notify;
pub mod probe;
pub mod usage;

use crate::driver::sys::{checked, random_seed};
use crate::host::cgroup::GroupLimits;
use crate::net::unix::{UNIX_ADDRESS, UnixSocket};
use ringkv_tls::pem::PemFile;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The CPUs that this process may use, ascending.
pub fn allowed_cpus() -> Vec<usize> {
    // SAFETY: all zeros are an empty set; the call is given its size, and CPU_ISSET stays inside of it.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        if libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &raw mut set) != 0 {
            return vec![0];
        }
        (0..libc::CPU_SETSIZE as usize).filter(|cpu| libc::CPU_ISSET(*cpu, &set)).collect()
    }
}

/// Pins the calling thread to a CPU.
pub fn pin_to_cpu(cpu: usize) -> io::Result<()> {
    if cpu >= libc::CPU_SETSIZE as usize {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: all zeros are an empty set; the index was checked; the call is given the set's size.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(cpu, &mut set);
        checked(libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set)).map(|_| ())
    }
}

/// A thread that somebody may wait for.
pub type Thread<T> = std::thread::JoinHandle<T>;
/// Threads that end before what they borrow.
pub use std::thread::scope;

/// Starts a named thread.
pub fn spawn_thread<T: Send + 'static>(name: &str, body: impl FnOnce() -> T + Send + 'static) -> io::Result<Thread<T>> {
    std::thread::Builder::new().name(name.into()).spawn(body)
}

/// A killed node's ports stay taken for a moment behind its end: the kernel takes its io_uring, which holds their sockets, down by itself.
/// That took 12 to 60 ms where it was measured, and whoever starts the node again at once would find them in use.
const PORTS_PATIENCE: Duration = Duration::from_secs(3);
const PORTS_LOOK_EVERY: Duration = Duration::from_millis(10);

/// How waiting for ports ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortsWait {
    /// None is in use.
    Free,
    /// This one stayed in use.
    InUse(SocketAddr),
    /// A signal asked for the process's end.
    Ended,
}

/// Waits a little for ports that are in use. SIGTERM and SIGINT must be blocked; either ends the wait. A Unix socket that stays in use is
/// reported as `UNIX_ADDRESS`.
pub fn await_ports(tcp: &[Option<SocketAddr>], udp: Option<SocketAddr>, unix: Option<&UnixSocket>) -> PortsWait {
    let is_taken = |outcome: io::Result<()>| outcome.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
    let taken = || {
        let tcp = tcp.iter().flatten().find(|address| is_taken(TcpListener::bind(address).map(drop)));
        let port = tcp.copied().or_else(|| udp.filter(|address| is_taken(UdpSocket::bind(address).map(drop))));
        port.or_else(|| unix.is_some_and(UnixSocket::is_in_use).then_some(UNIX_ADDRESS))
    };
    let until = Instant::now() + PORTS_PATIENCE;
    loop {
        match taken() {
            None => return PortsWait::Free,
            Some(address) if Instant::now() >= until => return PortsWait::InUse(address),
            Some(_) if wait_for_signal(Some(PORTS_LOOK_EVERY)).is_some() => return PortsWait::Ended,
            Some(_) => {}
        }
    }
}

/// Whether a program could listen there.
pub fn is_port_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

/// The address that a name leads to now, an IPv4 one where there are both; may take seconds.
pub fn lookup(name: &str) -> Option<IpAddr> {
    let found: Vec<IpAddr> = (name, 0).to_socket_addrs().ok()?.map(|address| address.ip()).collect();
    found.iter().find(|ip| ip.is_ipv4()).or(found.first()).copied()
}

/// Memory that this process may use: the lesser of RAM and what its control groups allow.
pub fn memory_total_bytes() -> u64 {
    let ram = std::fs::read_to_string("/proc/meminfo").ok().and_then(|text| {
        let line = text.lines().find(|line| line.starts_with("MemTotal:"))?;
        line.split_whitespace().nth(1)?.parse::<u64>().ok().map(|kib| kib * 1024)
    });
    let ram = ram.unwrap_or(1 << 30);
    group_limits().memory_bytes.map_or(ram, |limit| limit.min(ram))
}

/// CPU time that the control groups allow this process, in thousandths of a CPU; `None`: all that its CPUs give.
pub fn cpu_quota_millis() -> Option<u64> {
    group_limits().cpu_millis
}

fn group_limits() -> GroupLimits {
    crate::host::cgroup::limits(&|path| std::fs::read_to_string(path).ok())
}

/// How many descriptors this process may open now.
pub fn nofile() -> u64 {
    limits(libc::RLIMIT_NOFILE).map_or(1024, |limits| limits.rlim_cur)
}

/// Raises the limit of open descriptors to what is allowed; gives the new one.
pub fn raise_nofile() -> io::Result<u64> {
    let mut limits = limits(libc::RLIMIT_NOFILE)?;
    limits.rlim_cur = limits.rlim_max;
    // SAFETY: a filled rlimit.
    unsafe { checked(libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limits))? };
    Ok(limits.rlim_cur)
}

/// How much memory this process may lock, in bytes.
pub(crate) fn memlock_bytes() -> u64 {
    let read = |name: &str| std::fs::read_to_string(name).unwrap_or_default();
    if may_lock_all(&read("/proc/self/status"), &read("/proc/self/uid_map")) {
        return u64::MAX;
    }
    limits(libc::RLIMIT_MEMLOCK).map_or(0, |limits| limits.rlim_cur)
}

/// The process has CAP_IPC_LOCK, and in the first user namespace: the kernel takes no other.
fn may_lock_all(status: &str, uid_map: &str) -> bool {
    const CAP_IPC_LOCK: u32 = 14;
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|set| u64::from_str_radix(set.trim(), 16).ok()).unwrap_or(0);
    effective >> CAP_IPC_LOCK & 1 == 1 && uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

pub(crate) fn limits(of: libc::__rlimit_resource_t) -> io::Result<libc::rlimit> {
    let mut limits = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: a writable rlimit.
    unsafe { checked(libc::getrlimit(of, &raw mut limits))? };
    Ok(limits)
}

fn ending_signals() -> libc::sigset_t {
    // SAFETY: sigemptyset fills the set before anything reads it; both signals are valid.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        libc::sigaddset(&raw mut set, libc::SIGINT);
        set
    }
}

/// Keeps SIGTERM and SIGINT pending for `wait_for_signal`. Call it first in `main`: threads started later inherit it.
pub fn block_signals() -> io::Result<()> {
    let set = ending_signals();
    // SAFETY: a filled set; the old mask is not asked for.
    match unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// A signal that asks for the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    Terminate,
    Interrupt,
}

/// Waits for SIGTERM or SIGINT, at most `timeout` (for ever, if `None`). They must have been blocked.
pub fn wait_for_signal(timeout: Option<Duration>) -> Option<Signal> {
    let set = ending_signals();
    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    loop {
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let pause = left.map(|left| libc::timespec { tv_sec: left.as_secs() as i64, tv_nsec: i64::from(left.subsec_nanos()) });
        // SAFETY: a filled set; nothing is asked of the siginfo; the timespec lives through the call.
        let signal = unsafe {
            match &pause {
                Some(pause) => libc::sigtimedwait(&raw const set, std::ptr::null_mut(), pause),
                None => libc::sigwaitinfo(&raw const set, std::ptr::null_mut()),
            }
        };
        match signal {
            libc::SIGTERM => return Some(Signal::Terminate),
            libc::SIGINT => return Some(Signal::Interrupt),
            _ if left == Some(Duration::ZERO) => return None,
            _ => {}
        }
    }
}

/// What may be done to a process of ours, by its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nudge {
    /// It ends in its own time.
    Terminate,
    /// It stands still until it is resumed.
    Pause,
    Resume,
    /// It is gone at once.
    Kill,
}

/// Sends a signal to one process.
pub fn nudge(process: u32, what: Nudge) -> io::Result<()> {
    let signal = match what {
        Nudge::Terminate => libc::SIGTERM,
        Nudge::Pause => libc::SIGSTOP,
        Nudge::Resume => libc::SIGCONT,
        Nudge::Kill => libc::SIGKILL,
    };
    let process = libc::pid_t::try_from(process).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    // SAFETY: kill takes two numbers and touches no memory of ours.
    match unsafe { libc::kill(process, signal) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Has the allocator join free memory as it is freed. By default it keeps small pieces apart and joins all of them at once when a large one
/// is freed: after a transaction of a million commands that takes tens of milliseconds.
///
/// Also has it give the copies of large values back at once. By default it learns to keep up to 64 MiB of them for each thread.
///
/// Said before any thread begins.
pub fn tune_allocator() {
    #[cfg(target_env = "gnu")]
    // SAFETY: each call takes two numbers and changes only how the allocator works.
    unsafe {
        libc::mallopt(libc::M_MXFAST, 0);
        libc::mallopt(libc::M_MMAP_THRESHOLD, 6 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 12 << 20);
    }
}

static IS_MEMORY_SHORT: AtomicBool = AtomicBool::new(false);

/// Says whether the process has more resident memory than it should.
pub fn set_memory_short(is_short: bool) {
    IS_MEMORY_SHORT.store(is_short, Ordering::Relaxed);
}

/// Only the thread that has made small pieces can give their pages back. Cores call this now and then.
pub fn give_own_memory_back_if_short() {
    if IS_MEMORY_SHORT.load(Ordering::Relaxed) {
        // SAFETY: the call takes a flag and touches only what the allocator has free.
        unsafe { mimalloc::sys::mi_collect(true) };
    }
}

/// Asks the allocator to give unused memory back to the system. This may take some milliseconds.
pub fn give_memory_back() {
    // SAFETY: the call takes a flag and touches only what the allocator has free.
    unsafe { mimalloc::sys::mi_collect(true) };
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes a number and touches only what the allocator has free.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Wall time in ms since 1970, for threads without an `Io`.
pub fn wall_ms() -> ringkv_base::time::WallMs {
    crate::driver::sys::wall_ms()
}

/// Monotonic time on the clock of every core, for threads without an `Io`.
pub fn mono() -> ringkv_base::time::Mono {
    crate::driver::sys::mono()
}

/// Bits from the kernel's generator.
pub fn random_u64() -> u64 {
    random_seed()
}

/// Text that tells this machine from a clone of its disk, as far as Linux shows that: its name, and the addresses of its network cards.
pub fn machine_marks() -> String {
    let (folder, read) = (Path::new("/sys/class/net"), |path: &Path| read_to_string(path).unwrap_or_default());
    let cards = names(folder).unwrap_or_default().into_iter().map(|name| folder.join(name)).filter(|card| card.join("device").exists());
    let addresses = std::collections::BTreeSet::from_iter(cards.map(|card| read(&card.join("address"))));
    addresses.into_iter().chain([read(Path::new("/proc/sys/kernel/hostname"))]).collect()
}

/// Replaces this process by a new start of its program, with the same arguments and the same process id. It returns only if that fails.
pub fn start_again() -> io::Error {
    use std::os::unix::process::CommandExt;
    std::env::current_exe()
        .map_or_else(|error| error, |program| std::process::Command::new(program).args(std::env::args_os().skip(1)).exec())
}

/// Gives a file another name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)
}

pub fn remove_file(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path)
}

/// Puts the calling thread to sleep.
pub fn sleep(pause: Duration) {
    std::thread::sleep(pause);
}

/// A whole small file as text, which may be UTF-16.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    match ringkv_base::credential::utf16(&bytes) {
        Some(text) => Ok(text),
        None => String::from_utf8(bytes).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is no text in UTF-8 or UTF-16")),
    }
}

/// A whole small file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path)
}

/// As `create_dirs`, but only the owner may enter the new folders, and they outlast a power loss.
pub fn create_private_dirs(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    let path = absolute(path);
    let missing = path.ancestors().take_while(|folder| !folder.exists()).count();
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
}

/// Removes a folder with its contents, if it exists.
pub fn remove_folder(path: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Makes a folder and those above it. An error names the folder.
pub fn create_dirs(path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(path).map_err(|error| crate::disk::trouble::at(path, error))
}

/// The names of what is in a folder, in order.
pub fn names(folder: &Path) -> io::Result<Vec<String>> {
    Ok(crate::driver::files::list(folder)?.into_iter().map(|entry| entry.name).collect())
}

/// The number of a file or folder in its file system.
pub fn inode(path: &Path) -> io::Result<u64> {
    std::fs::metadata(path).map(|found| std::os::unix::fs::MetadataExt::ino(&found))
}

/// When a file was last written, in seconds since 1970.
pub fn modified_s(path: &Path) -> io::Result<u64> {
    std::fs::metadata(path).map(|found| std::os::unix::fs::MetadataExt::mtime(&found).try_into().unwrap_or(0))
}

/// A path that holds wherever the process is, without `.` and `..`. It need not exist.
pub fn absolute(path: &Path) -> PathBuf {
    std::fs::canonicalize(path).or_else(|_| std::path::absolute(path)).unwrap_or_else(|_| path.to_owned())
}

/// Bytes free for this process on the file system of `path`.
pub(crate) fn disk_free_bytes(path: &Path) -> io::Result<u64> {
    disk_room(path).map(|(free, _)| free)
}

/// The same, and how many bytes it has in all.
pub fn disk_room(path: &Path) -> io::Result<(u64, u64)> {
    let path = crate::driver::sys::c_path(path)?;
    // SAFETY: a terminated path and a writable statvfs, which all zeros are.
    unsafe {
        let mut stat: libc::statvfs = std::mem::zeroed();
        checked(libc::statvfs(path.as_ptr(), &raw mut stat))?;
        Ok((stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize))
    }
}

/// Bytes that a folder and everything in it take on the disk. A file with several names counts once; what goes away meanwhile does not.
///
/// # Errors
/// Of the folder itself.
pub fn used_bytes(path: &Path) -> io::Result<u64> {
    let (mut linked, mut folders, mut bytes) = (BTreeSet::new(), vec![std::fs::read_dir(path)?], 0);
    while let Some(folder) = folders.last_mut() {
        let Some(entry) = folder.next() else {
            folders.pop();
            continue;
        };
        let Ok((entry, about)) = entry.and_then(|entry| entry.metadata().map(|about| (entry, about))) else { continue };
        if about.is_dir() {
            folders.extend(std::fs::read_dir(entry.path()));
        } else if about.nlink() > 1 && !linked.insert((about.dev(), about.ino())) {
            continue;
        }
        // Always in units of 512 bytes.
        bytes += about.blocks() * 512;
    }
    Ok(bytes)
}

/// Memory that this process has now.
pub fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib * 1024)
}

/// A text file as people save it: UTF-8 or UTF-16, with or without a byte order mark. Lines end in `\n` here.
///
/// # Errors
/// A sentence that names the file and the cause.
pub fn read_text(path: &Path, bytes_max: usize) -> Result<String, String> {
    use std::io::Read;
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(2 * bytes_max as u64 + 4).read_to_end(&mut bytes));
    read.map_err(|error| crate::disk::trouble::explain_at(path, error))?;
    let wide = |unit: fn([u8; 2]) -> u16| String::from_utf16_lossy(&bytes.as_chunks().0.iter().map(|pair| unit(*pair)).collect::<Vec<_>>());
    let text = match bytes[..] {
        [0xFF, 0xFE, ..] => wide(u16::from_le_bytes),
        [0xFE, 0xFF, ..] => wide(u16::from_be_bytes),
        _ if bytes.len() > bytes_max => String::from_utf8_lossy(&bytes).into_owned(),
        _ => String::from_utf8(bytes).map_err(|_| format!("{} is no text in UTF-8", path.display()))?,
    };
    if text.len() > bytes_max {
        return Err(format!("{} has more than {} KiB", path.display(), bytes_max >> 10));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

/// A file of certificates or a key; `setting` names it.
///
/// # Errors
/// A sentence that names the file and the cause.
pub fn read_pem(setting: &str, path: &Path) -> Result<PemFile, String> {
    let read = std::fs::File::open(path).and_then(|file| PemFile::read(format!("{setting} {}", path.display()), file));
    read.map_err(|error| format!("{setting} cannot be read: {}", crate::disk::trouble::explain_at(path, error)))
}

/// Replaces a file durably, whole or not at all. Only its owner can read a secret one.
///
/// # Errors
/// A sentence that names the file and the cause.
pub fn replace_file(path: &Path, text: &str, is_secret: bool) -> Result<(), String> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let (draft, whole) = (path.with_added_extension(format!("{:x}", random_u64())), absolute(path));
    let write = || {
        let mut file = std::fs::File::options().write(true).create_new(true).mode(if is_secret { 0o600 } else { 0o644 }).open(&draft)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&draft, path)?;
        std::fs::File::open(whole.parent().unwrap_or(&whole))?.sync_all()
    };
    write().inspect_err(|_| drop(std::fs::remove_file(&draft))).map_err(|error| crate::disk::trouble::explain_at(path, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder() -> PathBuf {
        let path = std::env::temp_dir().join(format!("ringkv-host-{}-{:x}", std::process::id(), random_u64()));
        create_dirs(&path.join("below")).unwrap();
        path
    }

    #[test]
    fn only_the_capability_of_the_first_namespace_lifts_the_limit_of_locked_memory() {
        let (first, nested) = ("         0          0 4294967295\n", "         0       1000          1\n");
        assert!(may_lock_all("Name:\tringkv\nCapEff:\t000001ffffffffff\n", first));
        assert!(!may_lock_all("Name:\tringkv\nCapEff:\t000001ffffffffff\n", nested));
        assert!(!may_lock_all("Name:\tringkv\nCapEff:\t00000000a80425fb\n", first));
        assert!(!may_lock_all("", ""));
        assert!(memlock_bytes() > 0);
    }

    #[test]
    fn a_disk_has_free_space() {
        let folder = folder();
        assert!(disk_free_bytes(&folder).unwrap() > 0);
        std::fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn a_file_with_two_names_takes_its_room_once() {
        let folder = folder();
        let file = folder.join("below/file");
        let before = used_bytes(&folder).unwrap();
        std::fs::write(&file, vec![1; 100_000]).unwrap();
        std::fs::File::open(&file).unwrap().sync_all().unwrap();
        let with_file = used_bytes(&folder).unwrap();
        std::fs::hard_link(&file, folder.join("other")).unwrap();
        let with_both = used_bytes(&folder).unwrap();
        std::fs::remove_dir_all(&folder).unwrap();
        assert!(with_file >= before + 100_000, "{before} {with_file}");
        assert!(with_both < with_file + 100_000, "{with_file} {with_both}");
        assert!(used_bytes(&folder).is_err());
    }

    #[test]
    fn a_thread_runs_where_it_was_pinned() {
        let cpus = allowed_cpus();
        let last = *cpus.last().unwrap();
        let pinned = spawn_thread("pinned", move || {
            pin_to_cpu(last).unwrap();
            allowed_cpus()
        });
        assert_eq!(pinned.unwrap().join().unwrap(), [last]);
        assert_eq!(allowed_cpus(), cpus, "only that thread");
        assert!(pin_to_cpu(usize::MAX).is_err());
    }

    #[test]
    fn limits_are_found() {
        assert!(memory_total_bytes() > 1 << 20);
        assert!(raise_nofile().unwrap() >= nofile());
    }

    #[test]
    fn a_blocked_signal_reaches_the_one_who_waits() {
        let signal = spawn_thread("signals", || {
            block_signals().unwrap();
            let none = wait_for_signal(Some(Duration::from_millis(1)));
            // SAFETY: no pointers; the signal is blocked in this thread, to which it is sent.
            assert_eq!(unsafe { libc::pthread_kill(libc::pthread_self(), libc::SIGTERM) }, 0);
            (none, wait_for_signal(Some(Duration::from_secs(10))))
        });
        assert_eq!(signal.unwrap().join().unwrap(), (None, Some(Signal::Terminate)));
    }
}
