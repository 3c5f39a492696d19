//! A scan as a stream.

use super::Client;
use crate::answer::ClientError;
use crate::scan::Pages;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// A page, and the position behind it. `None`: the scan is complete.
type Fetched<T> = Option<Result<(Vec<T>, Box<dyn Pages<T>>), ClientError>>;
type Fetch<T> = Pin<Box<dyn Future<Output = Fetched<T>> + Send>>;

/// A `Stream` of the keys of a whole cluster. It ends after an error. A deadline holds for each page.
///
/// Dropping the future of `next` or `next_page` loses no key.
#[must_use = "a scan reads nothing until it is polled"]
pub struct Scan<T> {
    client: Client,
    fetch: Option<Fetch<T>>,
    page: std::vec::IntoIter<T>,
}

async fn fetch<T>(client: Client, mut pages: Box<dyn Pages<T>>) -> Fetched<T> {
    let outcomes = client.run(client.options, Some(pages.commands()).filter(|commands| !commands.is_empty())?).await;
    Some(pages.advance(outcomes).map(|page| (page, pages)))
}

impl<T: 'static> Scan<T> {
    pub(super) fn new(client: &Client, pages: impl Pages<T> + 'static) -> Scan<T> {
        Scan { client: client.clone(), fetch: Some(Box::pin(fetch(client.clone(), Box::new(pages)))), page: Vec::new().into_iter() }
    }

    /// The next key.
    pub async fn next(&mut self) -> Option<Result<T, ClientError>> {
        poll_fn(|context| self.poll_item(context)).await
    }

    /// The next keys, at least one.
    pub async fn next_page(&mut self) -> Option<Result<Vec<T>, ClientError>> {
        Some(self.next().await?.map(|first| std::iter::once(first).chain(&mut self.page).collect()))
    }

    fn poll_item(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<T, ClientError>>> {
        while let (0, Some(running)) = (self.page.len(), &mut self.fetch) {
            let fetched = ready!(running.as_mut().poll(context));
            self.fetch = None;
            if let Some((page, pages)) = fetched.transpose()? {
                self.page = page.into_iter();
                self.fetch = Some(Box::pin(fetch(self.client.clone(), pages)));
            }
        }
        Poll::Ready(self.page.next().map(Ok))
    }
}

impl<T: Unpin + 'static> futures_core::Stream for Scan<T> {
    type Item = Result<T, ClientError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_item(context)
    }
}
