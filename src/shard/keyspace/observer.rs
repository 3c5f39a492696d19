//! The interface from databases to the client side: commit notifications, and the questions of scripts about the server.

use super::computed::Computed;
use crate::flow::receipt::Receipt;
use ringkv_command::db::{Done, Writes};
use ringkv_command::table::Server;
use ringkv_engine::EngineError;
use ringkv_wire::resp::{Answer, Args};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

/// What a database needs from the client side. The Redis port implements it. Databases are identified by their volume.
pub(crate) trait Observer {
    /// Called after each commit. Clients may be notified of the writes once the receipt is fulfilled.
    fn committed(self: Rc<Self>, volume: u8, computed: &Computed, receipt: Receipt);

    /// Whether a blocked client waits at one of the written keys.
    fn is_awaited(&self, volume: u8, writes: &Writes) -> bool;

    /// How many clients would receive a message on this channel.
    fn listeners(&self, channel: &[u8], is_sharded: bool) -> usize;

    /// Runs a server command for a script.
    ///
    /// # Errors
    /// Scripts may not run that command.
    fn ask(&self, volume: u8, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done;

    /// Writes a script's line to the node's log.
    fn log(&self, line: &str);

    /// Called when a client has sent a script that this core did not know.
    fn learned(&self, script: Arc<[u8]>);

    /// Fetches the function libraries, if this core does not have them.
    fn fetch_functions(self: Rc<Self>) -> Pin<Box<dyn Future<Output = Result<(), EngineError>>>>;
}
