//! Compaction and expiry: which tables to merge, how, and how fast.

#[cfg(test)]
mod churn_tests;
pub(crate) mod compact;
pub(crate) mod duty;
#[cfg(test)]
mod duty_tests;
pub(crate) mod expire;
pub(crate) mod garbage;
#[cfg(test)]
mod garbage_tests;
pub(crate) mod merge;
pub(crate) mod pace;
#[cfg(test)]
mod pace_tests;
pub mod pick;
