//! The side of the clients, as databases see it: who is told of a commit, and whom a script asks about the server.

use super::computed::Computed;
use crate::flow::receipt::Receipt;
use ringkv_command::db::Done;
use ringkv_command::table::Server;
use ringkv_engine::EngineError;
use ringkv_wire::resp::{Answer, Args};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

/// See the module. A database is named by its volume.
pub(crate) trait Observer {
    /// Commands have run, and what they wrote is committed. Whoever is told of it may be shown that once the receipt is fulfilled.
    fn committed(self: Rc<Self>, volume: u8, computed: &Computed, receipt: Receipt);

    /// How many clients would hear a message.
    fn listeners(&self, channel: &[u8], is_sharded: bool) -> usize;

    /// Answers what a script asks the server.
    ///
    /// # Errors
    /// A script may not ask that.
    fn ask(&self, volume: u8, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done;

    /// A script has something to say to whoever runs the node.
    fn log(&self, line: &str);

    /// A client has brought a script that this core did not have.
    fn learned(&self, script: Arc<[u8]>);

    /// Fetches the functions that scripts may call, if this core does not have them.
    fn fetch_functions(self: Rc<Self>) -> Pin<Box<dyn Future<Output = Result<(), EngineError>>>>;
}
