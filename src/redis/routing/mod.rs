//! Which group or replica serves a command, and what cluster clients are told about that.

pub(crate) mod coordinator;
pub(crate) mod exposure;
pub mod nearest;
pub(crate) mod port_choice;
pub(crate) mod slot_map;
