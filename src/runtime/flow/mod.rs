//! What may run now: budgets for memory and reads, locks of keys, the pace of writes, receipts of commits, and answers that wait for them.
//! Nothing here knows connections, commands or other nodes.

pub mod account;
pub mod admit;
pub(crate) mod backlog;
pub mod budget;
pub mod bundle;
pub mod commits;
mod ledger;
pub mod locks;
pub mod overdraft;
pub mod pace;
pub mod priority;
pub mod receipt;
