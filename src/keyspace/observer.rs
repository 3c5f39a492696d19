//! The interface from databases to the client side: commit notifications, and the questions of scripts about the server.

use super::database::DatabasePart;
use ringkv_base::codec::Malformed;
use ringkv_command::db::{Done, Writes};
use ringkv_command::table::Server;
use ringkv_engine::EngineError;
use ringkv_feed::change::Mark;
use ringkv_io::Boxed;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

/// What a database needs from the client side. The Redis port implements it.
pub trait Observer {
    /// Called after each commit. Clients may be notified of the writes once the receipt is fulfilled.
    fn committed(self: Rc<Self>, database: &Rc<DatabasePart>, writes: &Writes, receipt: Receipt);

    /// Called at the coordinator after a crossing command has committed, with its messages and events.
    fn announced(&self, volume: u8, writes: &Writes, receipt: Receipt);

    /// Called at each part that has stored writes of a crossing command. `by` is the id of its client.
    fn delivered(self: Rc<Self>, database: &Rc<DatabasePart>, writes: &Writes, by: u64, receipt: Receipt);

    /// Called after all keys of a part were removed.
    fn emptied(self: Rc<Self>, database: &Rc<DatabasePart>);

    /// Called when the keys at these places may have got another owner.
    fn moved(&self, database: &DatabasePart, places: &Range<u64>);

    /// Called when a client that caches its reads has read a key in a crossing command.
    fn has_read(&self, client: u64, volume: u8, key: &[u8]);

    /// Whether a blocked client waits at one of the written keys.
    fn is_awaited(&self, index: u16, writes: &Writes) -> bool;

    /// Waits until the published messages are queued for their subscribers on all cores. None: they are.
    fn deliver_messages(self: Rc<Self>) -> Option<Boxed<'static, ()>>;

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

    /// At the first host of a mirror: replays SWAPDB or FUNCTION, with the mark in its record. The error is its reply.
    fn replay_own(self: Rc<Self>, words: OwnedArgs, mark: Mark) -> Boxed<'static, Result<(), String>>;

    /// In a cluster: the words with which a connection between the first group and another begins.
    fn greeting(&self) -> Vec<Vec<u8>>;

    /// Takes a word of another group's client side.
    fn hear_group(self: Rc<Self>, word: &[u8]) -> Result<(), Malformed>;

    /// Answers a question of another group's client side.
    fn answer_group(self: Rc<Self>, question: Vec<u8>) -> Boxed<'static, Result<Vec<u8>, EngineError>>;
}
