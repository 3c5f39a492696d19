//! The rules of the change feed.
