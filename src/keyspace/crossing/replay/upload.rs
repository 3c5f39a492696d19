//! Joins the fragments of a page. Memory has one page at a time, so a second follower waits. The page's checksum shows whether fragments of
//! two followers have mixed.

use ringkv_base::time::Mono;
use ringkv_feed::page::Page;
use std::time::Duration;

/// Another page may replace one that has not grown for this long.
const STALLED: Duration = Duration::from_secs(5);
const ABANDONED: Duration = Duration::from_secs(120);
const AGAIN: &str = "TRYAGAIN this mirror lacks the earlier fragments of the page, or takes another page now";

#[derive(Default)]
pub(super) struct Uploads {
    total: usize,
    bytes: Vec<u8>,
    grown_at: Mono,
}

impl Uploads {
    /// Returns the page with its last fragment. A fragment may come twice. The error is a reply for the client.
    pub(super) fn add(&mut self, total: usize, offset: usize, fragment: &[u8], now: Mono) -> Result<Option<Page>, String> {
        let end = offset.checked_add(fragment.len()).filter(|end| *end <= total).ok_or("ERR the fragment lies outside its page")?;
        if fragment.len() == total {
            return Page::decode(fragment).map(Some).map_err(|what| format!("ERR the page is damaged: {what}"));
        }
        if self.total == total && self.bytes.get(offset..end) == Some(fragment) {
            return Ok(None);
        }
        if offset == 0 && (self.is_empty() || now.since(self.grown_at) >= STALLED) {
            (self.total, self.bytes) = (total, Vec::with_capacity(total));
        }
        if (self.total, self.bytes.len()) != (total, offset) {
            return Err(AGAIN.to_owned());
        }
        self.bytes.extend_from_slice(fragment);
        self.grown_at = now;
        if end < total {
            return Ok(None);
        }
        Page::decode(&std::mem::take(self).bytes).map(Some).map_err(|what| format!("TRYAGAIN the fragments make no page: {what}"))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn drop_abandoned(&mut self, now: Mono) {
        if now.since(self.grown_at) >= ABANDONED {
            *self = Uploads::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_feed::change::row_of_command;
    use ringkv_feed::page::Row;

    fn page_of(byte: u8) -> Page {
        let mut page = Page::default();
        Row { stamp: 1, host: 0, bytes: &row_of_command(7, &[b"FUNCTION", &[byte; 200]]) }.put(&mut page.rows);
        page
    }

    #[test]
    fn the_fragments_of_two_followers_never_make_a_third_page() {
        let (one, other, now, mut uploads) = (page_of(1).encode(), page_of(2).encode(), Mono::default(), Uploads::default());
        let mut add = |page: &[u8], is_first: bool, now| {
            let (offset, fragment) = if is_first { (0, &page[..100]) } else { (100, &page[100..]) };
            uploads.add(page.len(), offset, fragment, now).map_err(|text| assert!(text.starts_with("TRYAGAIN "), "{text}"))
        };
        assert_eq!([add(&one, false, now), add(&one, true, now), add(&one, true, now)], [Err(()), Ok(None), Ok(None)]);
        assert_eq!([add(&other, true, now), add(&one, false, now)], [Err(()), Ok(Some(page_of(1)))]);
        let later = now.plus(STALLED);
        assert_eq!([add(&one, true, now), add(&other, true, later), add(&one, false, later)], [Ok(None), Ok(None), Err(())]);
        assert!(uploads.is_empty() && uploads.add(5, usize::MAX, b"x", later).is_err());
    }
}
