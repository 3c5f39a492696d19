//! A publisher's wait before its command runs. `pubsub::window` has the rules.

use super::responder::Responder;
use crate::partition::transaction::Transaction;
use ringkv_command::table::Server;
use ringkv_runtime::flow::account::Stage;
use ringkv_wire::resp::Args;

impl Responder {
    /// A command that publishes much first waits for room in the window. No database may be locked meanwhile.
    pub(crate) async fn wait_to_publish(&mut self, transaction: &Transaction, what: Server, args: Args<'_>) {
        let post = self.redis.post.clone();
        let flow = post.flow();
        if !flow.window().may_publish(usize::MAX)
            && let bytes = bytes_to_publish(transaction, what, args)
            && !flow.window().may_publish(bytes)
        {
            self.deliver_published().await;
            // The client may be one of the subscribers that it waits for.
            self.output.end_answer(transaction.is_open());
            self.output.give();
            self.client.conn.slowed(Stage::Message, flow.until(|window| window.may_publish(bytes))).await;
            self.client.begin_answer();
            self.output.may_have_published = true;
        }
    }
}

fn bytes_to_publish(transaction: &Transaction, what: Server, args: Args<'_>) -> usize {
    let bytes_of = |args: Args<'_>| if args.is(0, "publish") || args.is(0, "spublish") { args.bytes() } else { 0 };
    match transaction.queue.as_ref().filter(|_| what == Server::Exec).map(|queue| &queue.program) {
        Some(program) => program.steps(0..program.len()).map(|step| bytes_of(step.args)).sum(),
        None => bytes_of(args),
    }
}
