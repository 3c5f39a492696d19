//! The users of a node, which all its threads share. Any thread changes them; core 0 then stores them and tells the other nodes
//! (`replica::users`). A core keeps the table that it saw last, so a request costs one look at a number that hardly ever changes.

use ringkv_acl::audit::{Audit, Deed};
use ringkv_acl::files::file_hash;
use ringkv_acl::log::{Log, Refused};
use ringkv_acl::meter::Meter;
use ringkv_acl::table::UserTable;
use ringkv_acl::user::User;
use ringkv_acl::{DEFAULT, UserId};
use ringkv_base::credential::{plain, user_and_password};
use ringkv_base::time::WallMs;
use ringkv_io::SocketAddr;
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Lines for the node's log within a minute. Others are counted.
const LINES_MAX: usize = 60;

pub type Meters = BTreeMap<UserId, Arc<Meter>>;

/// Why a node that began on an empty folder lets nobody in. That passes, so its clients must not take it for a wrong password.
pub const NO_USERS_YET: &str = "this node has not got the cluster's users yet; try again, or at another node";

/// What the lock guards.
#[derive(Debug, Default)]
pub struct Known {
    pub table: Arc<UserTable>,
    /// Of the aclfile as this node last read or wrote it.
    pub file_hash: u64,
    /// The version of the last `ACL SAVE` that this process has carried out, and why it could not write the file.
    pub last_save: u64,
    pub save_error: Option<String>,
    /// The node is one of a cluster.
    pub is_shared: bool,
    /// How often core 0 was asked to fetch the users of the other nodes, and how many of these requests it has met.
    pub fetches_asked: u64,
    pub fetches_done: u64,
    pub log: Log,
    pub audit: Audit,
    /// Of the users that have limits.
    pub meters: Meters,
    /// The generations that are on disk here, and that the other nodes were told and most have on disk.
    pub stored: u64,
    pub settled: u64,
    lines: Vec<String>,
    /// In this minute.
    said: usize,
}

impl Known {
    /// Core 0 has yet to fetch the users of the other nodes.
    pub fn is_behind(&self) -> bool {
        self.fetches_done < self.fetches_asked || self.table.is_closed()
    }

    /// A user keeps his meter while his limits stay the same.
    fn renew_meters(&mut self) {
        let mut old = std::mem::take(&mut self.meters);
        for (user, limits) in self.table.limited() {
            let kept = old.extract_if(user..=user, |_, meter| meter.limits == limits).next();
            self.meters.insert(user, kept.map_or_else(|| Arc::new(Meter::new(limits)), |(_, meter)| meter));
        }
        old.values().for_each(|meter| meter.retire());
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Users {
    /// Rises with each change.
    generation: AtomicU64,
    known: Mutex<Known>,
    /// The aclfile, and its text at the start.
    pub file: Option<(PathBuf, String)>,
}

impl Users {
    /// The users of a node that starts. It may have missed changes.
    pub fn new(file: Option<(PathBuf, String)>) -> Users {
        Users { file, known: Mutex::new(Known { fetches_asked: 1, ..Known::default() }), ..Users::default() }
    }

    pub fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Changes the table whole or not at all. `file`: the text that the aclfile has then.
    pub fn change<T, E>(&self, file: Option<&str>, change: impl FnOnce(&mut UserTable) -> Result<T, E>) -> Result<T, E> {
        let mut known = self.known();
        let (mut table, file_hash) = (UserTable::clone(&known.table), file.map_or(known.file_hash, file_hash));
        let done = change(&mut table)?;
        if (table.encode(), table.is_closed(), file_hash) != (known.table.encode(), known.table.is_closed(), known.file_hash) {
            (known.table, known.file_hash) = (Arc::new(table), file_hash);
            known.renew_meters();
            self.generation.fetch_add(1, Ordering::AcqRel);
        }
        Ok(done)
    }

    /// The same for a change that cannot fail.
    pub fn edit(&self, file: Option<&str>, edit: impl FnOnce(&mut UserTable)) {
        let Ok(()) = self.change(file, |table| {
            edit(table);
            Ok::<(), !>(())
        });
    }

    /// A line for the node's log, about somebody who was not let in.
    pub fn say(&self, line: String) {
        let mut known = self.known();
        known.said += 1;
        if known.said <= LINES_MAX {
            known.lines.push(line);
        }
    }

    /// The lines since the last call.
    pub fn take_lines(&self, is_new_minute: bool) -> Vec<String> {
        let mut known = self.known();
        if is_new_minute && let more @ 1.. = std::mem::take(&mut known.said).saturating_sub(LINES_MAX) {
            known.lines.push(format!("{more} more logins and connections were refused in the last minute"));
        }
        std::mem::take(&mut known.lines)
    }

    /// Writes a change into the audit log.
    pub fn audit(&self, deed: Deed, now_ms: WallMs) {
        self.known().audit.add_change(deed, now_ms);
    }

    /// Writes a refusal into ACL LOG and into the audit log.
    pub(crate) fn refuse(&self, refused: &Refused<'_>, deed: Deed, now_ms: WallMs) {
        let mut known = self.known();
        known.log.add(refused, now_ms);
        known.audit.add_refusal(deed, now_ms);
    }

    pub fn note_refused_login(&self, name: &[u8], from: SocketAddr, (context, client): (&'static str, &str), now_ms: WallMs) {
        // A name that no user has may be a password that was typed in its place.
        let user = if self.known().table.named(name).is_some() { name.escape_ascii().to_string() } else { "(unknown)".to_owned() };
        self.say(format!("a login as \"{user}\" from {from} is refused"));
        let deed = Deed { user, from: from.ip().to_string(), what: "log in".to_owned() };
        self.refuse(&Refused { reason: "auth", context, object: b"AUTH", user: name, client }, deed, now_ms);
    }

    /// A login at the native port or the page, where `secret` is a password of `default`.
    pub fn log_in(&self, secret: Option<&[u8]>, name: &[u8], password: &[u8]) -> Option<UserId> {
        let (table, by_file) = (self.known().table.clone(), secret.map(|secret| is_same(secret, password)));
        // A password from a file may have a byte order mark.
        table.log_in(name, password, by_file).or_else(|| table.log_in(name, plain(password), by_file))
    }

    /// The same for the credential of a hello.
    pub fn log_in_native(&self, secret: Option<&[u8]>, credential: &[u8], from: SocketAddr, now_ms: WallMs) -> Option<UserId> {
        let named = user_and_password(credential).filter(|_| !secret.is_some_and(|secret| is_same(secret, credential)));
        let (name, password) = named.unwrap_or((b"default", credential));
        let user = self.log_in(secret, name, password);
        if user.is_none() {
            self.note_refused_login(name, from, ("native", &format!("addr={from}")), now_ms);
        }
        user
    }
}

/// Compares in a time that does not tell how much was right.
fn is_same(one: &[u8], other: &[u8]) -> bool {
    blake3::hash(plain(one)) == blake3::hash(plain(other))
}

/// The users as one core sees them.
pub struct CoreUsers {
    shared: Arc<Users>,
    seen: Cell<u64>,
    table: RefCell<Arc<UserTable>>,
    is_default_unbounded: Cell<bool>,
    /// See `UserTable::unbounded`.
    unbounded: RefCell<Vec<UserId>>,
    meters: RefCell<Meters>,
    has_meters: Cell<bool>,
}

impl std::ops::Deref for CoreUsers {
    type Target = Users;

    fn deref(&self) -> &Users {
        &self.shared
    }
}

impl CoreUsers {
    pub fn new(shared: &Arc<Users>) -> CoreUsers {
        let (seen, table, unbounded, meters, has_meters) = Default::default();
        CoreUsers { shared: shared.clone(), seen, table, is_default_unbounded: Cell::new(true), unbounded, meters, has_meters }
    }

    #[inline]
    fn current(&self) -> Ref<'_, Arc<UserTable>> {
        if self.seen.get() != self.generation() {
            self.refresh();
        }
        self.table.borrow()
    }

    #[cold]
    fn refresh(&self) {
        self.seen.set(self.generation());
        let (table, meters) = {
            let known = self.known();
            (known.table.clone(), known.meters.clone())
        };
        self.has_meters.set(!meters.is_empty());
        self.meters.replace(meters);
        self.is_default_unbounded.set(table.get(DEFAULT).is_some_and(|user| user.selectors[0].is_unbounded()));
        self.unbounded.replace(table.unbounded());
        self.table.replace(table);
    }

    pub fn table(&self) -> Arc<UserTable> {
        self.current().clone()
    }

    #[inline]
    pub(crate) fn is_unbounded(&self, user: UserId) -> bool {
        drop(self.current());
        user == DEFAULT && self.is_default_unbounded.get() || self.is_other_unbounded(user)
    }

    #[inline(never)]
    fn is_other_unbounded(&self, user: UserId) -> bool {
        user == ringkv_acl::NODE || self.unbounded.borrow().binary_search(&user).is_ok()
    }

    /// Whether some user had limits at this core's last request.
    #[inline]
    pub fn has_meters(&self) -> bool {
        self.has_meters.get()
    }

    /// None: the user has no limits.
    pub fn meter(&self, user: UserId) -> Option<Arc<Meter>> {
        drop(self.current());
        self.meters.borrow().get(&user).cloned()
    }

    /// None: the user was deleted.
    #[inline]
    pub(crate) fn with<R>(&self, user: UserId, look: impl FnOnce(&User) -> R) -> Option<R> {
        self.current().get(user).map(|user| look(user))
    }

    pub fn name(&self, user: UserId) -> Vec<u8> {
        self.current().get(user).map_or_else(|| b"(deleted)".to_vec(), |user| user.name.clone())
    }
}
