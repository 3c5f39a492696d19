//! Bugs that tests plant to check their checkers. The product has none: there a `Plant` takes no memory, and nothing asks it anything.

use std::marker::PhantomData;

/// A planted bug, if there is one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plant<B> {
    #[cfg(test)]
    bug: Option<B>,
    kind: PhantomData<B>,
}

impl<B: PartialEq> Plant<B> {
    pub(crate) const fn none() -> Plant<B> {
        Plant {
            #[cfg(test)]
            bug: None,
            kind: PhantomData,
        }
    }

    #[cfg(test)]
    pub(crate) fn of(bug: impl Into<Option<B>>) -> Plant<B> {
        Plant { bug: bug.into(), kind: PhantomData }
    }

    #[cfg(test)]
    pub(crate) fn has(&self, bug: B) -> bool {
        self.bug == Some(bug)
    }

    #[cfg(not(test))]
    pub(crate) const fn has(&self, _bug: B) -> bool
    where
        B: Copy,
    {
        false
    }
}
