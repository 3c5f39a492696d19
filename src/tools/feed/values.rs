//! `ringkv feed copy --namespace`: adds the cells of a quorum namespace to an ordinary stream, at least once.
//!
//! Replicas owe each cell to the copy's sink until the stream has it. The hash `STREAM:sinks` has the sink's id, under the name of the
//! namespace. So the copy notices if the cluster has dropped that sink. Consumers depend on the names of the fields, and
//! `docs/reference/feed.md` lists them.

use super::copy::{BATCH_BYTES, ENTRY_BYTES_MAX, FIELD_BYTES, commit};
use super::link::{Failure, Link};
use super::service::{News, RETRY_AFTER};
use super::tapping::{Place, Tapping};
use crate::backup::show;
use crate::cells::{Caller, Cluster};
use crate::local::Screen;
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::Malformed;
use ringkv_base::record::{Body, Record, Version};
use ringkv_client::{Batch, ClientConfig, Data};
use ringkv_command::keys::glob;
use ringkv_config::command::CopyFlags;
use ringkv_conflict::describe::describe;
use ringkv_io::host;
use ringkv_regions::cell::{Cell, cells_of};
use ringkv_regions::ties::{Sink, SinkKind};
use ringkv_regions::words::{Description, NO_SINK};
use std::time::Duration;

/// A round waits so long for slow nodes, and begins no sooner after the last one unless more cells wait.
const ROUND: Duration = Duration::from_millis(50);
/// `--once` gives up if it has no cells and no progress for this long. Other copies then say why.
const PATIENCE: Duration = Duration::from_secs(30);

pub(super) fn run(flags: &CopyFlags, namespace: &str, config: &ClientConfig, screen: Screen) -> Result<(), Failure> {
    if flags.after.as_deref().is_some_and(|after| !["0", "0-0"].contains(&after)) {
        return Err(Failure::Refused("a namespace has no ids, so --after takes only 0".to_owned()));
    }
    let (stream, cluster) = (flags.stream.as_encoded_bytes(), Cluster::new(config));
    let (key, name) = (hash64_seeded(stream, flags.database.into()), show(stream));
    let place = Place { namespace: namespace.to_owned(), kind: SinkKind::Consumer, key, name };
    let (link, caller, skips_gap) = (Link::connect(config)?, cluster.caller(), flags.after.is_some());
    let mut copier = Copier { flags, stream, screen, link, caller, place, skips_gap, news: News::default() };
    loop {
        match copier.start().and_then(|found| copier.copy(Tapping::new(&cluster, copier.place.clone(), found))) {
            Err(Failure::Unavailable(why)) if !flags.once => copier.news.print(screen.warn, &format!("{why}; trying again")),
            Err(failure) if !flags.once && failure.is("READONLY") => copier.news.print(screen.say, "waiting: this cluster takes no writes"),
            // The next start says what is missing.
            Err(failure) if failure.is(NO_SINK) => {}
            outcome => return outcome,
        }
        host::sleep(RETRY_AFTER);
    }
}

struct Copier<'a> {
    flags: &'a CopyFlags,
    stream: &'a [u8],
    screen: Screen,
    link: Link,
    caller: Caller,
    place: Place,
    /// The flag `--after 0`, until it is used. It must not skip a later gap.
    skips_gap: bool,
    news: News,
}

impl Copier<'_> {
    /// Finds the sink, or enrols the first one.
    fn start(&mut self) -> Result<(Description, Sink), Failure> {
        let (name, sinks) = (self.place.namespace.clone(), [self.stream, b":sinks"].concat());
        let mut database = self.link.client.database(self.flags.database);
        let known = if let Data::Bytes(id) = database.call("HGET", &[&sinks, &name])? { Some(id) } else { None };
        // This fails unless the key is a stream or is missing.
        database.call("XLEN", &[&self.stream])?;
        // This fails at a cluster that takes no writes, which must not get a sink.
        database.call("HDEL", &[&sinks, &""])?;
        // Only a change of the table is sure to see its newest state.
        let (map, sink) = self.place.enrol(&mut self.caller, true).map_err(|failure| match failure.is(NO_SINK) {
            true => Failure::Refused(format!("there is no quorum namespace {}", name.escape_debug())),
            false => failure,
        })?;
        let id = format!("{:016x}", sink.id).into_bytes();
        if known.is_some_and(|known| known != id) && !self.skips_gap {
            // Otherwise the cluster drops it after a day.
            _ = self.place.leave(&mut self.caller, &sink);
            return Err(Failure::Refused(format!(
                "the cluster has dropped the sink of this copy, so the stream may lack changes of {name}: the copy was away for a day, or \
                 the namespace was restored or made anew. --after 0 goes on with all present values, but without the lost deletes"
            )));
        }
        database.call("HSET", &[&sinks, &name, &id])?;
        self.skips_gap = false;
        Ok((map, sink))
    }

    fn copy(&mut self, mut tapping: Tapping) -> Result<(), Failure> {
        let (goal_ms, mut advanced) = (tapping.tap.source.map.now_ms, (0, host::mono()));
        let copying = format!("copying the namespace {} to {}", self.place.namespace, self.place.name);
        self.news.print(self.screen.say, &copying);
        loop {
            let next = host::mono().plus(ROUND);
            tapping.ask();
            tapping.await_answers(next);
            if let Some(why) = tapping.tap.source.end.take() {
                return Err(Failure::Refused(why));
            }
            let harvest = tapping.tap.harvest(host::mono());
            self.add(&harvest.cells)?;
            if self.flags.once && harvest.cover.until_ms > goal_ms {
                // This confirms the last cells, so the next copy does not repeat them.
                tapping.ask();
                tapping.await_answers(host::mono().plus(RETRY_AFTER));
                return Ok(());
            }
            if let Err(why) = tapping.renew_if_due(&mut self.caller) {
                (self.screen.warn)(&format!("the sink cannot be renewed: {why}"));
            }
            if harvest.cover.until_ms > advanced.0 || harvest.has_more || !harvest.cells.is_empty() {
                advanced = (harvest.cover.until_ms, host::mono());
            } else if host::mono().since(advanced.1) > PATIENCE {
                return Err(Failure::Unavailable(format!("the copy does not advance: {}", tapping.obstacle())));
            }
            if !harvest.has_more {
                host::sleep(next.since(host::mono()));
            }
        }
    }

    fn add(&mut self, cells: &[u8]) -> Result<(), Failure> {
        let unreadable = |why: Malformed| Failure::Refused(format!("a cell cannot be read: {why}"));
        let (flags, mut batch, mut bytes) = (self.flags, Batch::new(), 0);
        let is_wanted = |cell: &Cell<'_>| flags.pattern.as_ref().is_none_or(|pattern| glob::fits(pattern.as_encoded_bytes(), cell.key));
        for cell in cells_of(cells).map_err(unreadable)?.into_iter().filter(is_wanted) {
            let mut words = vec![b"XADD".to_vec(), self.stream.to_vec()];
            words.extend(flags.maxlen.iter().flat_map(|len| ["MAXLEN", "~", &len.to_string()].map(Vec::from)));
            words.push(b"*".to_vec());
            words.extend(
                fields_of(&self.place.namespace, &cell).map_err(unreadable)?.into_iter().flat_map(|(name, value)| [name.into(), value]),
            );
            bytes += words.iter().map(|word| FIELD_BYTES / 2 + word.len()).sum::<usize>();
            batch.add_words(words);
            if bytes >= BATCH_BYTES {
                commit(&mut self.link, flags, &std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        if bytes > 0 { commit(&mut self.link, flags, &batch) } else { Ok(()) }
    }
}

/// What has happened, in one word.
pub(crate) fn event_of(cell: &Cell<'_>) -> &'static str {
    match cell.record {
        _ if cell.element.is_some() => "merge",
        Record { body: Body::Tombstone, .. } => "delete",
        Record { version, expiry, .. } if expiry.version > version => "expire",
        _ => "put",
    }
}

fn fields_of(namespace: &str, cell: &Cell<'_>) -> Result<Vec<(&'static str, Vec<u8>)>, Malformed> {
    let (record, hex) = (cell.record, |version: Version| format!("{:032x}", version.0).into_bytes());
    let mut fields = vec![("namespace", namespace.into()), ("key", cell.key.to_vec()), ("event", event_of(cell).into())];
    fields.extend([("time", record.newest().begun_ms().to_string().into()), ("version", hex(record.version))]);
    let mut value = if let Body::Bytes(value) = record.body { Some(value) } else { None };
    if let Some(element) = cell.element {
        let share = describe(element, value.unwrap_or_default())?;
        fields.extend([("item", share.item.into()), ("replica", format!("{:016x}", share.replica).into())]);
        fields
            .extend(share.name.map(|name| ("name", name)).into_iter().chain(share.count.map(|count| ("count", count.to_string().into()))));
        value = share.value;
    } else {
        fields.extend([("deadline", record.expiry.deadline_ms.to_string().into()), ("deadline_version", hex(record.expiry.version))]);
    }
    fields.extend(value.map(|value| match value.len() {
        len if len + cell.key.len() > ENTRY_BYTES_MAX => ("too_large", len.to_string().into()),
        _ => ("value", value.to_vec()),
    }));
    Ok(fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::record::Expiry;

    fn shown(element: Option<&[u8]>, record: Record<'_>) -> Result<String, Malformed> {
        let fields = fields_of("carts", &Cell { key: b"k", element, record })?.into_iter().skip(2);
        let show = |(name, value): (&str, Vec<u8>)| format!("{name}={}", String::from_utf8_lossy(&value).trim_start_matches('0'));
        Ok(Vec::from_iter(fields.map(show)).join(" "))
    }

    #[test]
    fn the_fields_of_entries_are_frozen() {
        let [one, two] = [1, 2].map(|ms| Version::put(ms << 16, 0));
        let (put, zeros) = (Record::value(one, b"v").with_deadline(9), "0".repeat(20));
        let plain = |record| shown(None, record).unwrap().replace(&zeros, "");
        assert_eq!(plain(put), "event=put time=1 version=1 deadline=9 deadline_version=1 value=v");
        let later = Record { expiry: Expiry { version: two, deadline_ms: 7 }, ..put };
        assert_eq!(plain(later), "event=expire time=2 version=1 deadline=7 deadline_version=2 value=v");
        assert_eq!(plain(Record::tombstone(two)), "event=delete time=2 version=2 deadline= deadline_version=2");
        assert!(plain(Record::value(one, &vec![0; ENTRY_BYTES_MAX])).ends_with(&format!("too_large={ENTRY_BYTES_MAX}")));
        let (field, share) = (b"\x03size\0\0\0\0\0\0\0\x05", b"\x01\x01\0\0\0\0\0\0\0\x01\x01\0\0\x02XL");
        let merged = shown(Some(field), Record::value(one, share)).unwrap().replace(&zeros, "");
        assert_eq!(merged, "event=merge time=1 version=1 item=field replica=5 name=size value=XL");
        assert!(shown(Some(b"short"), Record::tombstone(one)).is_err());
    }
}
