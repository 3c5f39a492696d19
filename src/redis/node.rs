//! What the Redis port needs from the rest of its node. The crate `shard` implements it.

use ringkv_acl::UserId;
use ringkv_base::record::NamespaceId;
use ringkv_io::Boxed;
use ringkv_runtime::namespaces::PortChoice;
use ringkv_wire::call::Item;
use ringkv_wire::resp::Args;
use std::rc::Rc;

pub trait Node {
    /// Begins a command in a namespace with a conflict policy.
    fn call_namespace(self: Rc<Self>, namespace: NamespaceId, user: UserId, args: Args<'_>) -> Rc<dyn NamespaceCall>;
    /// Stores what the port for Redis Cluster clients shows, unless that is stored already. The table of namespaces has the outcome.
    fn choose_for_port(self: Rc<Self>, choice: PortChoice) -> Boxed<'static, ()>;
    fn is_alive(&self, node: u64) -> bool;
    /// Asks the leader of the first group to hand over. False: it does not answer.
    fn ask_to_hand_over(&self, leader: u64) -> Boxed<'_, bool>;
}

/// Such a command, while it is under way.
pub trait NamespaceCall {
    /// Waits for the answer, and shows its items. The error is the reply for the client.
    fn answer<'a>(&'a self, show: &'a mut dyn FnMut(Item<'_>)) -> Boxed<'a, Result<(), String>>;
}
