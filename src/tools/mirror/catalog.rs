//! Copies what the feed does not carry: users, settings, merge functions and the list of namespaces.

use super::pair::{Clusters, Pair, at_other};
use crate::backup::{self, Extras, show};
use crate::feed::link::{Failure, Link};
use crate::feed::service::{News, RETRY_AFTER};
use ringkv_base::checksum::hash64;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_client::Data;
use ringkv_feed::state::{MISSING_ARCHIVE, Note, Role};
use ringkv_io::host;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(60);

/// The rules of each user, by name.
type Users = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

#[derive(Default)]
pub(super) struct Copier {
    /// Whether the users stay as they are that could be the login of a follower, and that no follower has copied.
    spares_followers: bool,
    /// What the last copy has left out.
    missed: BTreeSet<String>,
}

impl Copier {
    /// A switch may have other logins than the followers.
    pub(super) fn for_switch() -> Copier {
        Copier { spares_followers: true, ..Copier::default() }
    }

    /// Starts a thread that copies every minute, and ends with the process.
    pub(super) fn start(clusters: Clusters) -> std::io::Result<()> {
        let thread = host::spawn_thread("catalog", move || {
            let (mut copier, mut pair, mut news) = (Copier::default(), None, News::default());
            loop {
                let copied = match &mut pair {
                    Some(pair) => copier.copy(pair),
                    None => Pair::connect(&clusters).and_then(|new| copier.copy(pair.insert(new))),
                };
                if let Err(why) = &copied {
                    news.print(clusters.screen.warn, &format!("users, settings and namespaces are not copied: {why}"));
                }
                host::sleep(if copied == Ok(false) { RETRY_AFTER } else { EVERY });
            }
        });
        thread.map(drop)
    }

    /// Returns false, and copies nothing, unless the own cluster mirrors the other one.
    pub(super) fn copy(&mut self, pair: &mut Pair) -> Result<bool, Failure> {
        let (clusters, own) = (pair.clusters(), pair.own.status()?.state);
        if own.role != Role::Mirror || pair.other.status().map_err(at_other)?.state.history != own.base.history {
            return Ok(false);
        }
        let (extras, mut missed) = (Extras { users: false, ..clusters.extras }, BTreeSet::new());
        let miss = &mut |why| _ = missed.insert(why);
        let catalog = backup::save_catalog(&clusters.other, extras, miss).map_err(Failure::Unavailable)?;
        let users = clusters.extras.users.then(|| users_of(&mut pair.other).map_err(at_other));
        let (is_archived, now) = (pair.other.status_text().map_err(at_other)?.contains("\nfeed_archive0:"), pair.own.status()?);
        if now.state != own {
            return Ok(false);
        }
        if is_archived {
            pair.own.report("archive", MISSING_ARCHIVE, &[])?;
        } else {
            pair.own.forget("archive", MISSING_ARCHIVE)?;
        }
        match users.map(|users| self.copy_users(pair, users?, miss)) {
            Some(Err(Failure::Refused(why))) => miss(format!("the users are not copied: {why}; see --no-users")),
            copied => copied.unwrap_or(Ok(()))?,
        }
        backup::load_catalog(&clusters.own, extras, &catalog, miss).map_err(Failure::Unavailable)?;
        missed.difference(&self.missed).for_each(|why| (clusters.screen.warn)(why));
        self.missed = missed;
        Ok(true)
    }

    /// Each region has its own passwords for the two logins of this process, so those users stay as they are.
    fn copy_users(&self, pair: &mut Pair, wanted: Users, miss: &mut dyn FnMut(String)) -> Result<(), Failure> {
        let (clusters, mirror) = (pair.clusters(), &mut pair.own);
        let (present, logins) = (users_of(mirror)?, [&clusters.own, &clusters.other].map(|config| login_of(&config.credential)));
        let (noted, mut copies, mark) = (mirror.note(Note::Users)?, Vec::new(), |name: &[u8]| hash64(name).to_le_bytes());
        let is_copy = |name: &[u8]| noted.as_chunks().0.contains(&mark(name));
        for (name, rules) in &wanted {
            let (is_present, is_login) = (present.contains_key(name), logins.contains(&&name[..]));
            let is_spared = is_login || is_present && self.spares_followers && !is_copy(name) && may_follow(mirror, name)?;
            if (!is_spared || self.spares_followers && is_copy(name)) && copies.len() < CHUNK_BYTES {
                copies.extend(mark(name));
            }
            if present.get(name) == Some(rules) {
                continue;
            }
            if is_present && is_spared {
                miss(format!("the user {} differs from the source's, and stays so, since a follower may log in with it", show(name)));
                continue;
            }
            let words: Vec<&[u8]> = [&b"ACL"[..], b"SETUSER", name, b"reset"].into_iter().chain(rules.iter().map(Vec::as_slice)).collect();
            match mirror.call(&words) {
                Err(Failure::Refused(why)) => miss(format!("the user {} is not copied: {why}", show(name))),
                set => _ = set?,
            }
        }
        for name in present.keys().filter(|name| !wanted.contains_key(*name) && !logins.contains(&&name[..])) {
            if is_copy(name) {
                mirror.call(&[b"ACL", b"DELUSER", name])?;
            } else {
                miss(format!("the user {} exists only at the mirror; ACL DELUSER removes it", show(name)));
            }
        }
        if self.spares_followers {
            // The copies will go the other way.
            pair.other.set_note(Note::Users, &copies).map_err(at_other)?;
        }
        if copies == noted { Ok(()) } else { mirror.set_note(Note::Users, &copies) }
    }
}

fn login_of(credential: &[u8]) -> &[u8] {
    ringkv_base::credential::user_and_password(credential).map_or(b"default", |(name, _)| name)
}

/// Both `role:backup` and `role:admin` allow this command.
fn may_follow(link: &mut Link, user: &[u8]) -> Result<bool, Failure> {
    Ok(link.call(&[b"ACL", b"DRYRUN", user, b"ACL", b"LIST"])? == Data::Bytes(b"OK".to_vec()))
}

fn users_of(link: &mut Link) -> Result<Users, Failure> {
    let lines: Vec<Vec<u8>> = link.call(&[b"ACL", b"LIST"])?.to()?;
    let user = |line: &Vec<u8>| {
        let mut words = backup::server::words_of(line).into_iter().map(<[u8]>::to_vec);
        Some((words.next()?, words.collect()))
    };
    Ok(lines.iter().filter_map(user).collect())
}
