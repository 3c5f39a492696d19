//! What judges a run: the checker of replies, and the checks at its end.

pub(crate) mod agree;
pub(crate) mod buried;
pub(crate) mod checker;
pub(crate) mod equal;
pub(crate) mod final_look;
#[cfg(test)]
pub(crate) mod planted;
pub(crate) mod rest;
