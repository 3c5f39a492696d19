//! What a reader has got of one history without a gap, and the bases that lie within it.

use super::image::Image;
use super::link::Link;
use crate::stress::reply::shown;
use ringkv_feed::change::Change;
use ringkv_feed::id::Id;
use ringkv_feed::page::{PIECE_BYTES, Page};
use ringkv_feed::state::Point;

pub(super) struct Stretch {
    pub begin: Point,
    pages: Vec<Page>,
    /// In their order.
    pub bases: Vec<Image>,
}

/// The first words of each effect.
pub(super) fn line_of(change: Change<'_>) -> String {
    Vec::from_iter(change.effects().map(|effect| Vec::from_iter(effect.words().take(6).map(shown)).join(" "))).join("; ")
}

impl Stretch {
    pub(super) fn at(begin: Point) -> Stretch {
        Stretch { begin, pages: Vec::new(), bases: Vec::new() }
    }

    /// It begins with the oldest change that the cluster keeps.
    pub(super) async fn at_first(link: &mut Link) -> Result<Stretch, String> {
        let status = link.status().await?;
        Ok(Stretch::at(Point { history: status.state.history, id: status.first }))
    }

    pub(super) fn end(&self) -> Point {
        Point { id: self.pages.last().map_or(self.begin.id, |page| page.end), ..self.begin }
    }

    pub(super) fn push(&mut self, page: Page) {
        if page.after < page.end {
            self.pages.push(page);
        }
    }

    pub(super) async fn read_to(&mut self, link: &mut Link, goal: Id) -> Result<(), String> {
        while self.end().id < goal {
            self.push(link.read(self.end(), 200).await?);
        }
        Ok(())
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = (Id, Change<'_>)> {
        self.pages.iter().flat_map(Page::changes)
    }

    /// Joins up to so many small pages behind a position. The result ends at `goal` or earlier.
    pub(super) fn page(&self, after: Id, goal: Id, count: usize) -> Page {
        let mut joined = Page { history: self.begin.history, after, end: after, ..Page::default() };
        for page in self.pages.iter().filter(|page| after < goal && after < page.end && page.after < goal).take(count) {
            joined.append(&Page { after: joined.end, end: page.end.min(goal), ..page.clone() }).expect("it has no gap");
            if joined.rows.len() > PIECE_BYTES {
                break;
            }
        }
        joined
    }

    /// A later reader must get the same changes, as far as both have read.
    pub(super) fn compare(&self, later: &Stretch) -> Result<(), String> {
        let (after, end) = (self.begin.id.max(later.begin.id), self.end().id.min(later.end().id));
        let [first, second] = [self, later].map(|it| Vec::from_iter(it.changes().filter(|(id, _)| after < *id && *id <= end)));
        if first == second {
            return Ok(());
        }
        let at = first.iter().zip(&second).take_while(|(one, other)| one == other).count();
        let [first, second] = [first, second].map(|all| all.get(at).map(|(id, change)| format!("{id} {}", line_of(*change))));
        Err(format!("the feed has changed below a resolved point: a reader got {first:?}, and a later one gets {second:?}"))
    }
}
