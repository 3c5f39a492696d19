//! A scan as an iterator.

use super::Client;
use crate::answer::ClientError;
use crate::options::Options;
use crate::scan::Pages;

/// An iterator over the keys of a whole cluster. It ends after an error. A deadline holds for each page.
#[must_use = "a scan reads nothing until it is iterated"]
pub struct Scan<'c, T> {
    client: &'c mut Client,
    options: Options,
    pages: Option<Box<dyn Pages<T>>>,
    page: std::vec::IntoIter<T>,
}

impl<'c, T> Scan<'c, T> {
    pub(crate) fn new(options: Options, pages: impl Pages<T> + 'static, client: &'c mut Client) -> Scan<'c, T> {
        Scan { client, options, pages: Some(Box::new(pages)), page: Vec::new().into_iter() }
    }

    /// The client, to use it between two keys.
    pub fn client(&mut self) -> &mut Client {
        self.client
    }
}

impl<T> Iterator for Scan<'_, T> {
    type Item = Result<T, ClientError>;

    fn next(&mut self) -> Option<Result<T, ClientError>> {
        while self.page.len() == 0 {
            let mut pages = self.pages.take()?;
            let outcomes = self.client.run(self.options, Some(pages.commands()).filter(|commands| !commands.is_empty())?);
            match pages.advance(outcomes) {
                Ok(page) => (self.page, self.pages) = (page.into_iter(), Some(pages)),
                Err(error) => return Some(Err(error)),
            }
        }
        self.page.next().map(Ok)
    }
}
