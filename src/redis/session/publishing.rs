//! A publisher's wait before its command runs. `pubsub::window` has the rules.

use super::Session;
use super::executor::Carried;
use ringkv_command::table::{CommandSpec, Server};
use ringkv_runtime::flow::account::Stage;
use ringkv_wire::resp::Args;

impl Session {
    /// `own` outside a transaction, where no database is locked. A command that publishes much first waits for room in the window.
    pub(super) async fn own_when_room(&mut self, what: Server, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        let flow = self.redis.post.flow();
        if !flow.window().may_publish(usize::MAX)
            && let bytes = self.bytes_to_publish(what, args)
            && !flow.window().may_publish(bytes)
        {
            self.deliver_published().await;
            // The client may be one of the subscribers that it waits for.
            self.executor.output.end_answer(self.transaction.is_open());
            self.executor.output.give();
            self.client.conn.slowed(Stage::Message, flow.until(|window| window.may_publish(bytes))).await;
            self.client.begin_answer();
            self.executor.output.may_have_published = true;
        }
        self.own(what, row, args).await
    }

    fn bytes_to_publish(&self, what: Server, args: Args<'_>) -> usize {
        let bytes_of = |args: Args<'_>| if args.is(0, "publish") || args.is(0, "spublish") { args.bytes() } else { 0 };
        match self.transaction.queue.as_ref().filter(|_| what == Server::Exec).map(|queue| &queue.program) {
            Some(program) => program.steps(0..program.len()).map(|step| bytes_of(step.args)).sum(),
            None => bytes_of(args),
        }
    }
}
