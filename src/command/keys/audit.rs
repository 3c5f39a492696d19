//! `VERIFY-KEY` and `MEND-KEY`: they compare the counts of a collection with its elements.
//!
//! The elements are the truth. Mending corrects the counts and indexes, and removes no element.

use crate::db::{CommandError, Content, Db, Done, New, Space, Stored, damaged};
use crate::storage::collection::{List, Members, SortedSet};
use crate::streams::stream::Stream;
use crate::strings::long_strings::{head_of, pieces_of};
use crate::{bloom, json};
use ringkv_base::record::CollectionType;
use ringkv_feed::change::Found;
use ringkv_wire::resp::{Answer, Args};

/// One pass over a collection. Each type's `audit` corrects its open value. It writes nodes only if `mends` is set.
pub(crate) struct Audit {
    pub mends: bool,
    /// The first thing that is wrong.
    pub fault: Option<String>,
}

impl Audit {
    pub(crate) fn found(&mut self, fault: impl Into<String>) {
        self.fault.get_or_insert_with(|| fault.into());
    }

    /// Corrects a stored count.
    pub(crate) fn recount(&mut self, what: &str, stored: &mut u64, found: u64) {
        if *stored != found {
            self.found(format!("it counts {stored} {what} and has {found}"));
            *stored = found;
        }
    }
}

fn pass(db: &mut Db<'_>, key: &[u8], mends: bool) -> Result<Option<String>, CommandError> {
    let head = db.without_bytes(|db| {
        db.look(key, |stored| match stored? {
            Stored { content: Content::Collection { of, bytes }, deadline_ms } => Some((of, bytes.to_vec(), deadline_ms)),
            Stored { content: Content::String(_), .. } => None,
        })
    })?;
    let Some((of, head, deadline_ms)) = head else { return Ok(None) };
    let audit = &mut Audit { mends, fault: None };
    // `None`: no element is left.
    let mended = match of {
        CollectionType::Hash | CollectionType::Set => {
            let mut members = Members::decode(of, &head)?;
            members.audit(db, audit)?;
            if mends {
                members.save_mended(db, key, deadline_ms)?;
            }
            return Ok(audit.fault.take());
        }
        CollectionType::List => List::decode(&head)?.audit(db, audit)?,
        CollectionType::SortedSet => {
            let mut set = SortedSet::decode(&head)?.of_key(key);
            set.audit(db, audit)?;
            (!set.is_empty()).then(|| set.encode())
        }
        CollectionType::Stream => Some(Stream::decode(&head)?.audit(db, audit)?),
        CollectionType::String => {
            let mut pieces = pieces_of(&head)?;
            pieces.audit(db, audit)?;
            Some(head_of(&pieces))
        }
        CollectionType::Json => Some(json::audit(db, head, audit)?),
        CollectionType::Bloom => Some(bloom::Filter::decode(&head)?.audit(db, audit)?),
    };
    match mended {
        _ if !mends => {}
        Some(head) => {
            db.list_new_roots(key, of, &head, deadline_ms)?;
            db.write(Space::Keys, key, New::Collection(of, head), deadline_ms);
        }
        None => db.forget(key),
    }
    Ok(audit.fault.take())
}

/// What is wrong with the value of a key, if anything.
///
/// # Errors
/// `Retry`.
pub fn fault_of(db: &mut Db<'_>, key: &[u8]) -> Result<Option<String>, CommandError> {
    pass(db, key, false).or_else(|error| if error == damaged() { Ok(Some("it cannot be decoded".to_owned())) } else { Err(error) })
}

/// Replies with what is wrong, or with null.
pub(crate) fn verify_key(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.bulk_or_null(fault_of(db, &args[1])?.as_ref().map(String::as_bytes));
    Ok(())
}

/// Replies with what was wrong, or with null. A value that cannot be decoded stays as it is, and gives an error.
pub(crate) fn mend_key(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let fault = pass(db, &args[1], false)?;
    if fault.is_some() {
        pass(db, &args[1], true)?;
        let name: &[u8] = if db.exists(&args[1])? { b"MEND-KEY" } else { b"DEL" };
        db.record_at(name, (&args[1], Found::Unread), []);
    }
    out.bulk_or_null(fault.as_ref().map(String::as_bytes));
    Ok(())
}
