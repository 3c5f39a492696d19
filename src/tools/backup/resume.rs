//! Rule F14: a base that has lost its cut goes on in a new one.
//!
//! The feed names the keys that have changed between the two cuts. Those of the parts that were read are written again, and later rows of a
//! file replace earlier ones. The rest is read from the new cut. So the base has exactly the data of its last cut.

use super::calls::Home;
use super::cut::{Cut, Origin};
use super::file::Writer;
use super::{Job, Namespace};
use crate::feed::link::Link;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::change::{Kind, Target};
use ringkv_feed::page::Page;
use ringkv_feed::state::Point;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// So many bytes of keys are gathered, so that a hot key is written once for all of them.
const GATHERED_BYTES_MAX: usize = 64 << 20;
/// What a gathered key takes beside its bytes.
const KEY_BYTES: usize = 64;

pub(super) enum Stop {
    /// Another cut may help.
    Failed(String),
    /// The base must begin again.
    Void(String),
}

#[derive(Default)]
struct Changed {
    keys: BTreeMap<(Home, u16), BTreeSet<Vec<u8>>>,
    bytes: usize,
}

impl Changed {
    fn add(&mut self, page: &Page, cut: &Cut) -> Result<(), Stop> {
        for effect in page.changes().flat_map(|(_, change)| change.effects()).filter(|effect| effect.kind == Kind::Command) {
            let name = effect.words().next().unwrap_or_default();
            if effect.keys().next().is_none() && !name.eq_ignore_ascii_case(b"FUNCTION") {
                return Err(Stop::Void(format!("a leader has changed, and {} has run meanwhile", name.escape_ascii())));
            }
            for (target, key) in effect.keys().map(|(key, _)| (effect.target, key)).chain(effect.other_key()) {
                let home = match target {
                    Target::Database(number) => Home::Database(number),
                    Target::Namespace(name) => Home::Namespace(String::from_utf8_lossy(name).into_owned()),
                };
                if let Some(part) = cut.begun_part_of(home, key)
                    && self.keys.entry(part).or_default().insert(key.to_vec())
                {
                    self.bytes += KEY_BYTES + key.len();
                }
            }
        }
        Ok(())
    }
}

/// Brings what the file has from `synced` to the moment of the cut. `synced` follows, so a further cut goes on from there.
pub(super) fn catch_up(
    (job, strict, writer): (&mut Job<'_>, &[Namespace], &mut Writer<'_>),
    (cut, origin): (&mut Cut, &Origin),
    synced: &mut (Point, Anchor),
) -> Result<(), Stop> {
    let mut link = Link::connect(job.config).map_err(|why| Stop::Failed(why.into()))?;
    let ((mut point, mut anchor), mut changed, end) = (*synced, Changed::default(), origin.anchor.id);
    loop {
        let mut page = match link.read((point, anchor), Duration::ZERO) {
            Err(why) if why.is_outdated() || why.is("FEEDFORK") => return Err(Stop::Void(why.into())),
            page => page.map_err(|why| Stop::Failed(why.into()))?,
        };
        page.end = page.end.min(end).max(page.after);
        changed.add(&page, cut)?;
        cut.keep(job);
        (point.id, anchor) = (page.end, anchor.after(&page));
        if point.id >= end || changed.bytes >= GATHERED_BYTES_MAX {
            for (part, keys) in std::mem::take(&mut changed).keys {
                cut.save_again((job, strict, writer), &part, keys).map_err(Stop::Failed)?;
            }
            *synced = (point, anchor);
        }
        if point.id >= end {
            return Ok(());
        }
        if page.complete_ms != 0 {
            return Err(Stop::Void("the feed does not reach the new cut".to_owned()));
        }
    }
}
