//! `ringkv feed copy`: adds changes to an ordinary stream, under their ids in the feed.
//!
//! The stream's last id is the only state. `XADD` refuses an id that is not above it, so a retry or a second process adds nothing twice.

use super::link::{Failure, Link};
use super::service::{News, RETRY_AFTER};
use crate::backup::show;
use crate::local::Screen;
use ringkv_client::{Batch, ClientConfig, Data};
use ringkv_command::glob;
use ringkv_config::command::CopyFlags;
use ringkv_feed::change::{Change, Effect, Target};
use ringkv_feed::entry;
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use ringkv_feed::state::Point;
use ringkv_io::host;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(1);
/// The stream's last id is raised this often, even if nothing matches. Otherwise the feed would be trimmed beyond it.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(10);
/// A batch and one more entry fit into a native request.
const BATCH_BYTES: usize = 2 << 20;
const ENTRY_BYTES_MAX: usize = 12 << 20;
/// What a field counts beside its name and value. This also bounds the number of arguments.
const FIELD_BYTES: usize = 512;
const _: () = assert!(2 * ENTRY_BYTES_MAX + 4 * BATCH_BYTES <= FIELD_BYTES * ringkv_base::limits::CALL_WORDS_MAX);

pub(super) fn run(flags: &CopyFlags, config: &ClientConfig, screen: Screen) -> Result<(), Failure> {
    flags.pattern.iter().try_for_each(|pattern| glob::check(pattern.as_encoded_bytes())).map_err(|why| Failure::Refused(why.into()))?;
    let mut copier = Copier { flags, stream: flags.stream.as_encoded_bytes(), link: Link::connect(config)? };
    let (mut after, mut news) = (copier.start()?, News::default());
    copier.link.left_out()?.inspect(|line| (screen.warn)(line));
    (screen.say)(&format!("copying the changes after {} to {}", after.id, show(copier.stream)));
    let mut saved_at = host::mono();
    loop {
        let copied = copier.link.read(after, if flags.once { Duration::ZERO } else { WAIT }).and_then(|page| {
            copier.add(&page)?;
            if flags.once || host::mono().since(saved_at) >= CHECKPOINT_EVERY {
                copier.checkpoint(page.end)?;
                saved_at = host::mono();
            }
            Ok(page)
        });
        match copied {
            Ok(page) if flags.once && page.complete_ms != 0 => return Ok(()),
            Ok(page) => (after.id, news) = (page.end, News::default()),
            Err(Failure::Unavailable(why)) if !flags.once => {
                news.print(screen.warn, &format!("{why}; trying again"));
                host::sleep(RETRY_AFTER);
            }
            Err(failure) => return Err(failure),
        }
    }
}

struct Copier<'a> {
    flags: &'a CopyFlags,
    stream: &'a [u8],
    link: Link,
}

impl Copier<'_> {
    /// Finds where the copy begins, and creates the stream.
    fn start(&mut self) -> Result<Point, Failure> {
        let status = self.link.status()?;
        let history = status.state.history;
        status.state.check_read(Point { history, id: Id::MAX }).map_err(|refusal| Failure::Refused(refusal.to_string()))?;
        let asked = match self.flags.after.as_deref() {
            None => None,
            Some("0" | "0-0") => Some(status.first),
            Some(id) => Some(Id::parse(id.as_bytes()).ok_or_else(|| Failure::Refused(format!("`{id}` is no id; write 1798761600123-0")))?),
        };
        let id = self.last_id()?.max(asked).unwrap_or(status.last);
        if id < status.first {
            return Err(Failure::Refused(format!(
                "the feed lacks the changes from {id} to {}; --after 0 goes on without them",
                status.first
            )));
        }
        // Another copy may have raised the stream's id since the first status.
        let newest = self.link.status()?;
        if id > newest.last && id.ms() > newest.now_ms {
            return Err(Failure::Refused(format!("{id} lies in the future; the feed ends at {}", newest.last)));
        }
        self.checkpoint(id)?;
        Ok(Point { history, id })
    }

    /// `None` if the stream is missing, or has never had an entry.
    fn last_id(&mut self) -> Result<Option<Id>, Failure> {
        let fields = match self.link.client.database(self.flags.database).call("XINFO", &[&"STREAM", &self.stream]).map_err(Failure::from) {
            Err(Failure::Refused(why)) if why.starts_with("ERR no such key") => return Ok(None),
            Ok(Data::Map(fields)) => fields,
            reply => return reply.and(Err(Failure::Refused("the node's reply to XINFO cannot be read".to_owned()))),
        };
        Ok(fields.iter().find_map(|field| match field {
            (Data::Bytes(name), Data::Bytes(id)) if name == b"last-generated-id" && id != b"0-0" => Id::parse(id),
            _ => None,
        }))
    }

    /// Raises the stream's last id without an entry.
    fn checkpoint(&mut self, id: Id) -> Result<(), Failure> {
        let (last, mut batch) = (self.last_id()?, Batch::new());
        if last.is_none() {
            // No other command creates a stream without an entry.
            batch.add("XGROUP", &[&"CREATE", &self.stream, &entry::STREAM, &"0", &"MKSTREAM"]);
            batch.add("XGROUP", &[&"DESTROY", &self.stream, &entry::STREAM]);
        }
        if last < Some(id) {
            batch.add("XSETID", &[&self.stream, &id.to_string()]);
        }
        self.commit(&batch)
    }

    fn add(&mut self, page: &Page) -> Result<(), Failure> {
        let (flags, mut batch, mut bytes) = (self.flags, Batch::new(), 0);
        for (id, change) in page.changes().filter(|(_, change)| change.effects().any(|effect| is_wanted(flags, &effect))) {
            let mut words = vec![b"XADD".to_vec(), self.stream.to_vec()];
            words.extend(flags.maxlen.iter().flat_map(|len| ["MAXLEN", "~", &len.to_string()].map(Vec::from)));
            words.push(id.to_string().into_bytes());
            bytes += self.stream.len() + put_fields(&mut words, change);
            batch.add_words(words);
            if bytes >= BATCH_BYTES {
                self.commit(&std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        self.commit(&batch)
    }

    /// In a pipeline, an entry could overtake one that was refused, and leave a gap.
    fn commit(&mut self, batch: &Batch) -> Result<(), Failure> {
        for reply in self.link.client.database(self.flags.database).transaction(batch)? {
            match reply {
                Data::Error(why) if !why.contains("smaller than") => return Err(Failure::Refused(why)),
                _ => {}
            }
        }
        Ok(())
    }
}

fn is_wanted(flags: &CopyFlags, effect: &Effect<'_>) -> bool {
    let is_own = |key: &[u8]| effect.target == Target::Database(flags.database) && key == flags.stream.as_encoded_bytes();
    let matches = |key: &[u8]| flags.pattern.as_ref().is_none_or(|pattern| glob::fits(pattern.as_encoded_bytes(), key));
    let (name, mut keys) = (effect.words().next().unwrap_or_default(), effect.keys().map(|(key, _)| key).peekable());
    // Two copies into different streams would copy each other's entries without end.
    let pairs = || effect.words().zip(effect.words().skip(2)).take(8);
    if name == b"XADD" && pairs().any(|names| matches!(names, (b"commands", b"0.command" | b"too_large"))) {
        return false;
    }
    match keys.peek() {
        // FLUSHDB and SWAPDB concern the matching keys, too.
        None => flags.pattern.is_none() || name != b"FUNCTION",
        Some(_) => keys.chain(effect.other_key().map(|(_, key)| key)).any(|key| !is_own(key) && matches(key)),
    }
}

/// Returns their size. A change that is too large gets only a reference; consumers read it from the feed, by its id.
fn put_fields(words: &mut Vec<Vec<u8>>, change: Change<'_>) -> usize {
    let mut bytes = 0;
    entry::for_each_field(change, |name, value| bytes += FIELD_BYTES + name.len() + value.len());
    if bytes > ENTRY_BYTES_MAX {
        words.extend(["commands", "0", "too_large", &change.0.len().to_string()].map(Vec::from));
    } else {
        entry::for_each_field(change, |name, value| words.extend([name.to_vec(), value.to_vec()]));
    }
    bytes
}
