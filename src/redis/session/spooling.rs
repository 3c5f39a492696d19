//! A large transaction waits for its EXEC on the disk (rule B7). So its client may take any time, and holds up no other upload.
//!
//! EXEC loads it whole, and pays for it like one large request. If the disk does not take the commands, they stay in memory. If it does
//! not give them back, that EXEC fails.

use super::dispatch::Dispatcher;
use crate::partition::transaction::{ABORTED, Queued, Spooled, free_program};
use ringkv_base::limits::UNFINISHED_BYTES_FREE;
use ringkv_command::db::stress::{self, Path, Size};
use ringkv_command::table::words::row_of;
use ringkv_engine::EngineError;
use ringkv_engine::space::spool::{PIECE_BYTES, Spool};
use ringkv_keyspace::execution::program::Program;
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::flow::overdraft::NO_MEMORY;
use ringkv_wire::resp::{Answer, Args, RequestReader};
use std::rc::Rc;

/// A transaction keeps at most 1 / this of the memory for requests.
const MEMORY_PART: usize = 3;

/// Large words go to the spool without a further copy.
async fn write(spool: &mut Spool, program: &Program) -> Result<(), EngineError> {
    let mut answer = Answer { out: &mut Vec::new(), is_resp3: false };
    for step in program.steps(0..program.len()) {
        answer.array(step.args.len());
        for word in step.args.iter() {
            let (head, rest) = word.split_at(word.len().min(PIECE_BYTES));
            answer.begin_bulk(word.len());
            answer.out.extend_from_slice(head);
            if answer.out.len() >= PIECE_BYTES {
                let whole = answer.out.len() - if rest.is_empty() { answer.out.len() % PIECE_BYTES } else { 0 };
                spool.append(&answer.out[..whole]).await?;
                answer.out.drain(..whole);
            }
            if !rest.is_empty() {
                spool.append(rest).await?;
            }
            answer.end_bulk();
        }
    }
    spool.append(answer.out).await
}

impl Dispatcher {
    /// Moves the queued commands to the disk, if they are many. Called when the session would wait for more input.
    pub(super) async fn spool_transaction(&mut self) {
        let (common, transaction) = (&self.redis.common, &mut self.transaction);
        let bytes_max = stress::size(Size::Commit, common.admit.account.cap(Stage::Request) / MEMORY_PART).max(UNFINISHED_BYTES_FREE);
        let refused_bytes = transaction.spooled.as_ref().map_or(0, |spooled| spooled.refused_bytes);
        let Some(queue) = transaction.queue.as_mut().filter(|queue| queue.used_bytes > refused_bytes + bytes_max) else { return };
        let begin = || Box::new(Spooled { spool: common.engine.spool(), words: 0, word_bytes: 0, refused_bytes: 0 });
        let spooled = transaction.spooled.get_or_insert_with(begin);
        let pieces = spooled.spool.pieces();
        // A void transaction will not run.
        if !queue.is_void && write(&mut spooled.spool, &queue.program).await.is_err() {
            spooled.spool.truncate(pieces);
            spooled.refused_bytes = queue.used_bytes;
            return;
        }
        stress::took(Path::Spooled);
        spooled.words += queue.program.words().len();
        spooled.word_bytes += queue.program.word_bytes();
        spooled.refused_bytes = 0;
        free_program(&self.redis, Rc::new(queue.take_commands()));
        self.client.tally.queue_bytes.set(0);
    }

    /// Loads the spooled commands for EXEC. False: the transaction is discarded, and the client has the error.
    pub(super) async fn load_for_exec(&mut self) -> bool {
        let Err(why) = self.load_transaction().await else { return true };
        self.forget_transaction();
        self.answer().error(&format!("{ABORTED}{why}"));
        false
    }

    /// Brings all queued commands into memory. After an error the transaction is void.
    ///
    /// # Errors
    /// The text for the client.
    pub(super) async fn load_transaction(&mut self) -> Result<(), String> {
        let Some(spooled) = self.transaction.spooled.take() else { return Ok(()) };
        let Some(mut queue) = self.transaction.queue.take_if(|queue| !queue.is_void && queue.spooled_len > 0) else { return Ok(()) };
        let loaded = self.load(&spooled, &mut queue).await;
        queue.is_void = loaded.is_err();
        self.client.tally.queue_bytes.set(queue.bytes());
        self.transaction.queue = Some(queue);
        loaded
    }

    async fn load(&mut self, spooled: &Spooled, queue: &mut Queued) -> Result<(), String> {
        let (conn, bytes) = (self.client.conn.clone(), queue.spooled_bytes + queue.used_bytes);
        conn.reserve_input(bytes, bytes).await;
        conn.awaits_input.set(false);
        if conn.closed.get() {
            return Err("ERR the connection is closed".to_owned());
        } else if !self.has_memory_for(bytes).await {
            return Err(NO_MEMORY.to_owned());
        }
        let (len, last) = (queue.len(), queue.take_commands());
        queue.program = Program::with_capacity(len, spooled.words + last.words().len(), spooled.word_bytes + last.word_bytes());
        (queue.spooled_len, queue.spooled_bytes, queue.used_bytes) = (0, 0, bytes);
        let mut add = |args: Args<'_>| queue.add_again(&self.redis, &self.client, row_of(args).expect("it was queued"), args);
        let mut reader = RequestReader::new(usize::MAX);
        for piece in 0..spooled.spool.pieces() {
            let (buf, len) = spooled.spool.read(piece).await.map_err(|error| format!("ERR its commands cannot be read back: {error}"))?;
            reader.feed(&buf[..len]);
            while let Some(args) = reader.next_request().expect("it has the checksum of what was written") {
                add(args);
            }
        }
        for step in last.steps(0..last.len()) {
            add(step.args);
            self.client.take_turns(1).await;
        }
        free_program(&self.redis, Rc::new(last));
        assert_eq!(queue.len(), len, "all commands are back");
        Ok(())
    }
}
