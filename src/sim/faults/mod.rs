//! The faults of a simulated cluster.

pub(crate) mod ages;
pub(crate) mod estranged;
pub(crate) mod fates;
pub(crate) mod folders;
pub(crate) mod harm;
pub(crate) mod off_clocks;
pub(crate) mod one_fault;
pub(crate) mod revenants;
pub(crate) mod rot;
