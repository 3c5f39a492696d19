//! What may run now: budgets for memory and reads, locks of keys, the pace of writes, receipts of commits, and answers that wait for them.
//! Nothing here knows connections, commands or other nodes.

pub(crate) mod admit;
pub(crate) mod budget;
pub(crate) mod bundle;
pub(crate) mod commits;
pub(crate) mod locks;
pub(crate) mod pace;
pub(crate) mod priority;
pub(crate) mod receipt;
pub(crate) mod rests;
