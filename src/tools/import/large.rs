//! Large values: read page by page, written under a temporary name, renamed when they are complete. The source tells by WATCH whether
//! a key changed meanwhile; then it is read again.

use super::group::wall_ms;
use super::plan::{self, Kind, PIECE_BYTES};
use super::rights::{FORBIDDEN, forbids};
use super::{ATTEMPTS, CHANGES, Fate, Import, Item};
use ringkv_wire::reply::{Batch, Reply};

/// Elements of the first page.
const PAGE_FIRST: usize = 4;
const PAGE_MAX: usize = 2048;

/// How many elements are read together, so that they hold about `PIECE_BYTES`.
pub(super) struct Pace {
    pub(super) count: usize,
    /// Keeps a page small where long elements follow short ones.
    count_max: usize,
}

impl Pace {
    pub(super) fn of(item: &Item) -> Pace {
        let usual_bytes = usize::try_from(item.bytes / item.len.max(1)).unwrap_or(usize::MAX).max(1);
        Pace { count: PAGE_FIRST, count_max: (8 * PIECE_BYTES / usual_bytes).clamp(PAGE_FIRST, PAGE_MAX) }
    }

    pub(super) fn saw(&mut self, elements: usize, bytes: usize) {
        let fitting = PIECE_BYTES / (bytes / elements.max(1)).max(1);
        self.count = fitting.min(2 * self.count).clamp(1, self.count_max);
    }
}

/// The elements of a page, the number of those before, and when each field of a hash expires (0: never).
struct Page {
    words: plan::Words,
    before: usize,
    times: Vec<u64>,
}

/// Takes a page; gives a reason to stop, if there is one.
type ShowPage<'i, 's> = dyn FnMut(&mut Import<'i>, &Page) -> Result<Option<String>, String> + 's;

/// What became of a key that was watched.
enum Watched {
    Changed,
    /// Its deadline; none: it is not there.
    Still(Option<u64>),
}

impl<'a> Import<'a> {
    /// Copies a key of any size.
    pub(super) fn copy_large(&mut self, item: &Item) -> Result<Fate, String> {
        for _ in 0..ATTEMPTS {
            match self.source.one(&[b"WATCH", &item.key])? {
                reply if forbids(&reply) => return Ok(Fate::Skipped(FORBIDDEN.to_owned())),
                Reply::Error(why) => return Err(self.source.refused(&why)),
                _ => {}
            }
            let fate = self.copy_once(item)?;
            match (fate, self.end_watch(&item.key)?) {
                (Fate::Copied, Watched::Still(Some(deadline_ms))) => return self.publish(item, deadline_ms),
                (_, Watched::Changed) => self.remove_temporary()?,
                (Fate::Copied, _) => {
                    self.remove_temporary()?;
                    return Ok(Fate::Gone);
                }
                (fate, _) => {
                    self.remove_temporary()?;
                    return Ok(fate);
                }
            }
        }
        Ok(Fate::Skipped(CHANGES.to_owned()))
    }

    /// Whether the watched key changed since, and its deadline.
    fn end_watch(&mut self, key: &[u8]) -> Result<Watched, String> {
        let mut batch = Batch::default();
        batch.add(&[b"MULTI"]);
        batch.add(&[b"TIME"]);
        self.ask_deadline(&mut batch, key);
        batch.add(&[b"EXEC"]);
        match self.source.ask(&batch)?.pop() {
            Some(Reply::Null) => Ok(Watched::Changed),
            Some(Reply::Array(replies)) if replies.len() == 2 => Ok(Watched::Still(self.deadline_ms(&replies[1], wall_ms(&replies[0])))),
            Some(Reply::Error(why)) => Err(self.source.refused(&why)),
            _ => Err("the source gave no sense".to_owned()),
        }
    }

    /// Copies a key to the temporary one, unless the node has the same.
    fn copy_once(&mut self, item: &Item) -> Result<Fate, String> {
        if item.is_there && self.is_same(item)? {
            return Ok(Fate::Same);
        }
        match item.kind {
            Kind::Stream => return self.copy_stream(item),
            Kind::String | Kind::Json => return self.copy_long_value(item),
            _ => {}
        }
        let mut is_empty = true;
        let whole = self.each_page(item, &mut |import, Page { words, times, .. }| {
            is_empty &= words.is_empty();
            import.grow(&plan::piece(item.kind, words, times)?)
        })?;
        Ok(match whole {
            Some(why) => Fate::Skipped(why),
            None if is_empty => Fate::Gone,
            None => Fate::Copied,
        })
    }

    /// Shows the elements of a collection page by page. Gives the reason why it stopped before the end.
    fn each_page(&mut self, item: &Item, show: &mut ShowPage<'a, '_>) -> Result<Option<String>, String> {
        let (mut cursor, mut pace, mut before) = (b"0".to_vec(), Pace::of(item), 0);
        loop {
            self.go_on()?;
            let mut batch = Batch::default();
            plan::read_page(&mut batch, item.kind, &item.key, &cursor, pace.count);
            self.source.bytes_max = item.kind.bytes_max();
            let reply = self.source.ask(&batch)?.pop().unwrap_or(Reply::Null);
            if forbids(&reply) {
                return Ok(Some(FORBIDDEN.to_owned()));
            }
            self.source.check(std::slice::from_ref(&reply))?;
            let (mut words, next) = match reply {
                // It has another type now, which the end of the watch tells, too.
                Reply::Error(why) => return Ok(Some(self.source.refused(&why))),
                reply => match plan::after_page(item.kind, &cursor, reply) {
                    Ok(page) => page,
                    Err(why) => return Ok(Some(why)),
                },
            };
            let times = if item.kind == Kind::Hash && self.has_field_times { self.field_times(item, &mut words)? } else { Vec::new() };
            let page = Page { words, before, times };
            if let Some(why) = show(self, &page)? {
                return Ok(Some(why));
            }
            let words = page.words;
            let elements = words.len() / item.kind.step();
            pace.saw(elements, words.iter().map(Vec::len).sum());
            before += elements;
            match next {
                Some(next) => cursor = next,
                None => return Ok(None),
            }
        }
    }

    /// When these fields of the source expire. Those that have expired since they were read are left out.
    fn field_times(&mut self, item: &Item, words: &mut plan::Words) -> Result<Vec<u64>, String> {
        if words.is_empty() {
            return Ok(Vec::new());
        }
        let mut batch = Batch::default();
        plan::ask_times(&mut batch, &item.key, words);
        let reply = self.source.ask(&batch)?.pop().unwrap_or(Reply::Null);
        let told = match &reply {
            // The key has gone, or is no hash any more: the end of the watch tells that.
            Reply::Error(_) => return Ok(Vec::new()),
            reply => plan::told_times(words, reply)?,
        };
        let mut at = 0;
        words.retain(|_| {
            at += 1;
            told[(at - 1) / 2].is_some()
        });
        Ok(told.into_iter().flatten().collect())
    }

    /// Adds a piece to the temporary key, and lets it live on. Gives the reason if the node refuses.
    pub(super) fn grow(&mut self, piece: &[u8]) -> Result<Option<String>, String> {
        self.temporary.grow(&mut self.node, piece)
    }

    fn remove_temporary(&mut self) -> Result<(), String> {
        self.temporary.remove(&mut self.node)
    }

    fn publish(&mut self, item: &Item, deadline_ms: u64) -> Result<Fate, String> {
        Ok(self.temporary.publish(&mut self.node, &item.key, deadline_ms)?.map_or(Fate::Copied, Fate::Skipped))
    }

    /// Whether the node has the same under that name. Looks at deadlines and lengths first.
    fn is_same(&mut self, item: &Item) -> Result<bool, String> {
        let (mut there, mut here) = (Batch::default(), Batch::default());
        there.add(&[b"TIME"]);
        self.ask_deadline(&mut there, &item.key);
        there.add(&[item.kind.length(), &item.key]);
        self.ask_size(&mut here, item);
        let (there, here) = (self.source.ask(&there)?, self.node.ask(&here)?);
        let deadline_ms = self.deadline_ms(&there[1], wall_ms(&there[0]));
        if here[1] != there[2] || !deadline_ms.is_some_and(|deadline_ms| self.is_same_deadline(&here[0], deadline_ms)) {
            return Ok(false);
        }
        match item.kind {
            Kind::Stream => return self.is_same_stream(item),
            Kind::String | Kind::Json => return self.is_same_long_value(item),
            _ => {}
        }
        self.node.bytes_max = item.kind.bytes_max();
        let other = self.each_page(item, &mut |import, Page { words, before, times }| {
            let (parts, mut batch, mut at) = (plan::cut(item.kind, words), Batch::default(), *before);
            for part in &parts {
                plan::compare(&mut batch, item.kind, &item.key, at, part);
                at += part.len() / item.kind.step();
            }
            let has_times = item.kind == Kind::Hash && !words.is_empty();
            if has_times {
                plan::ask_times(&mut batch, &item.key, words);
            }
            let replies = import.node.ask(&batch)?;
            let mut is_same = parts.into_iter().zip(&replies).all(|(part, reply)| plan::is_same(item.kind, part, reply));
            if let (true, Some(reply)) = (has_times, replies.last()) {
                let told = plan::told_times(words, reply)?;
                is_same &= told.into_iter().enumerate().all(|(at, told)| told == Some(times.get(at).copied().unwrap_or(0)));
            }
            Ok((!is_same).then(|| "another element".to_owned()))
        })?;
        Ok(other.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_hold_about_a_megabyte() {
        let item = |bytes, len| Item { key: Vec::new(), kind: Kind::List, is_there: false, bytes, len };
        let mut pace = Pace::of(&item(10_000, 1000));
        (0..20).for_each(|_| pace.saw(pace.count, pace.count * 10));
        assert_eq!(pace.count, PAGE_MAX);
        pace.saw(2048, 2048 * 64 * 1024);
        assert_eq!(pace.count, 16);
        pace.saw(16, 16 * PIECE_BYTES);
        assert_eq!(pace.count, 1);
        pace.saw(0, 0);
        assert_eq!(pace.count, 2);
        let mut mixed = Pace::of(&item(1 << 30, 10_000));
        (0..20).for_each(|_| mixed.saw(mixed.count, 1));
        assert_eq!(mixed.count, 78);
    }
}
