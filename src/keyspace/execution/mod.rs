//! Running a command: its locks, its reads and its commit.

pub(crate) mod commit;
pub(crate) mod computed;
pub mod cut_gate;
mod load_ahead;
pub mod long;
pub(crate) mod pins;
pub mod program;
pub(crate) mod queue;
pub(crate) mod random;
mod recording;
pub(crate) mod replay;
pub mod run;
pub(crate) mod scripting;
pub(crate) mod stress;
pub mod task;
pub mod turns;
pub mod unattended;
pub mod view;
pub mod watchers;
pub mod whole;
pub(crate) mod yielder;
