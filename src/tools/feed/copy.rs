//! `ringkv feed copy`: adds changes to an ordinary stream, under their ids in the feed.
//!
//! The stream's last id is the only state. `XADD` refuses an id that is not above it, so a retry or a second process adds nothing twice.
//!
//! A fenced source cannot store its last entries. So after a switch, the copy at the new source fetches those changes from the former one.

use super::link::{Failure, Link};
use super::service::{News, RETRY_AFTER};
use crate::backup::show;
use crate::local::Screen;
use ringkv_client::{Batch, ClientConfig, Data};
use ringkv_command::keys::glob;
use ringkv_config::command::CopyFlags;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::change::{Change, Effect, Target};
use ringkv_feed::entry;
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use ringkv_feed::state::{Note, Point, Status};
use ringkv_io::host;
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(1);
/// The stream's last id is raised this often, even if nothing matches. Otherwise the feed would be trimmed beyond it.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(10);
/// A batch and one more entry fit into a native request.
pub(super) const BATCH_BYTES: usize = 2 << 20;
pub(super) const ENTRY_BYTES_MAX: usize = 12 << 20;
/// What a field counts beside its name and value. This also bounds the number of arguments.
pub(super) const FIELD_BYTES: usize = 512;
const _: () = assert!(2 * ENTRY_BYTES_MAX + 4 * BATCH_BYTES <= FIELD_BYTES * ringkv_base::limits::CALL_WORDS_MAX);

pub(super) fn run(flags: &CopyFlags, config: &ClientConfig, screen: Screen) -> Result<(), Failure> {
    flags.pattern.iter().try_for_each(|pattern| glob::check(pattern.as_encoded_bytes())).map_err(|why| Failure::Refused(why.into()))?;
    if let Some(namespace) = &flags.namespace {
        return super::values::run(flags, namespace, config, screen);
    }
    let mut copier = Copier {
        flags,
        config,
        screen,
        stream: flags.stream.as_encoded_bytes(),
        link: Link::connect(config)?,
        asked: flags.after.as_deref(),
    };
    copier.link.left_out().inspect(|line| (screen.warn)(line));
    let mut news = News::default();
    loop {
        let outcome = copier.link.status().and_then(|status| {
            if !status.state.role.takes_writes() && !flags.once {
                news.print(screen.say, &format!("waiting: the role of this cluster is {}", status.state.role.name()));
                return Ok(());
            }
            let after = copier.start(&status)?;
            news.print(screen.say, &format!("copying the changes after {} to {}", after.id, show(copier.stream)));
            copier.copy(after)
        });
        match outcome {
            Err(Failure::Unavailable(why)) if !flags.once => news.print(screen.warn, &format!("{why}; trying again")),
            // The stream lies in the same cluster, so its last id is right in any history.
            Err(failure)
                if !flags.once && ["READONLY", "FEEDENDED", "FEEDHISTORY", "FEEDROLE", "FEEDFORK"].iter().any(|it| failure.is(it)) => {}
            Ok(()) if !flags.once => {}
            outcome => return outcome,
        }
        host::sleep(RETRY_AFTER);
    }
}

struct Copier<'a> {
    flags: &'a CopyFlags,
    config: &'a ClientConfig,
    screen: Screen,
    stream: &'a [u8],
    link: Link,
    /// The flag `--after`, until it is used. It must not skip a later gap.
    asked: Option<&'a str>,
}

impl Copier<'_> {
    fn copy(&mut self, mut after: Point) -> Result<(), Failure> {
        let (is_once, mut anchor, mut saved_at) = (self.flags.once, Anchor::default(), host::mono());
        loop {
            let page = self.link.read((after, anchor), if is_once { Duration::ZERO } else { WAIT })?;
            self.add(&page)?;
            if is_once || host::mono().since(saved_at) >= CHECKPOINT_EVERY {
                self.checkpoint(page.end)?;
                saved_at = host::mono();
            }
            if is_once && page.complete_ms != 0 {
                return Ok(());
            }
            (after.id, anchor) = (page.end, anchor.after(&page));
        }
    }

    /// Copies the parent history from `id` to its end. False: no switch has named its cluster.
    fn copy_former(&mut self, mut id: Id, status: &Status) -> Result<bool, Failure> {
        let (end, addresses) = (status.state.parent, String::from_utf8_lossy(&self.link.note(Note::Former)?).into_owned());
        let Some(addresses) = addresses.strip_prefix(&format!("{:016x},", end.history)) else { return Ok(false) };
        (self.screen.say)(&format!("fetching the changes after {id} from the former source"));
        let mut former =
            Link::connect(&ClientConfig { addresses: addresses.split(',').map(str::to_owned).collect(), ..self.config.clone() })?;
        // It must still have the last change that this cluster got from it.
        if let Some(why) = former.read((end, status.anchor), Duration::ZERO).err().filter(|why| !why.is("FEEDENDED")) {
            return Err(why);
        }
        while id < end.id {
            let mut page = former.read((Point { id, ..end }, Anchor::default()), Duration::ZERO)?;
            page.end = if page.complete_ms == 0 { page.end.min(end.id) } else { end.id };
            self.add(&page)?;
            id = page.end;
        }
        Ok(true)
    }

    /// Finds where the copy begins, and creates the stream.
    fn start(&mut self, status: &Status) -> Result<Point, Failure> {
        let history = status.state.history;
        status.state.check_read(Point { history, id: Id::MAX }).map_err(|refusal| Failure::Refused(refusal.to_string()))?;
        let asked = match self.asked {
            None => None,
            Some("0" | "0-0") => Some(status.first),
            Some(id) => Some(Id::parse(id.as_bytes()).ok_or_else(|| Failure::Refused(format!("`{id}` is no id; write 1798761600123-0")))?),
        };
        let mut id = self.last_id()?.map(|last| status.resume(last).unwrap_or(last));
        if let Some(behind) = id.filter(|id| status.has_former_at(*id)) {
            match self.copy_former(behind.max(asked.filter(|asked| *asked != status.first).unwrap_or_default()), status) {
                Ok(is_copied) => id = if is_copied { Some(status.first) } else { id },
                Err(Failure::Unavailable(why)) if asked.is_none() => {
                    return Err(Failure::Unavailable(format!("the former source: {why}; --after 0 goes on without its last changes")));
                }
                Err(why) => (self.screen.warn)(&format!("the last changes of the former source are not copied: {why}")),
            }
        }
        let (id, first) = (id.max(asked).unwrap_or(status.last), status.first);
        if id < first {
            return Err(Failure::Refused(format!("the feed lacks the changes from {id} to {first}; --after 0 goes on without them")));
        }
        // Another copy may have raised the stream's id since the first status.
        let newest = self.link.status()?;
        if id > newest.last && id.ms() > newest.now_ms {
            return Err(Failure::Refused(format!("{id} lies in the future; the feed ends at {}", newest.last)));
        }
        self.checkpoint(id)?;
        self.asked = None;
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

    fn commit(&mut self, batch: &Batch) -> Result<(), Failure> {
        commit(&mut self.link, self.flags, batch)
    }
}

/// In a pipeline, an entry could overtake one that was refused, and leave a gap.
pub(super) fn commit(link: &mut Link, flags: &CopyFlags, batch: &Batch) -> Result<(), Failure> {
    for reply in link.client.database(flags.database).transaction(batch)? {
        match reply {
            Data::Error(why) if !why.contains("smaller than") => return Err(Failure::Refused(why)),
            _ => {}
        }
    }
    Ok(())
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
