//! The translator of one connection: memcached's requests into RESP, and RESP's replies back. It has no I/O.

use super::replies::Replies;
use super::requests::Requests;

/// Pass each chunk from the client to `requests`, and each chunk of the session's answers to `replies`. Chunks may end anywhere.
///
/// Every request becomes exactly one command, so replies keep their order. A request that the translator answers itself becomes a PING.
#[derive(Clone, Debug)]
pub struct Translator {
    requests: Requests,
    replies: Replies,
}

impl Translator {
    /// With `needs_login`, the client's first `set` is its login.
    pub fn new(database: u8, needs_login: bool) -> Translator {
        Translator { requests: Requests::default(), replies: Replies::new(database, needs_login) }
    }

    /// The database that the port shows.
    pub fn database(&self) -> u8 {
        self.replies.database
    }

    /// Appends the commands for a chunk of requests.
    pub fn requests(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        self.requests.feed(chunk, &mut self.replies, out);
    }

    /// Appends the replies for a chunk of the session's answers.
    pub fn replies(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        self.replies.feed(chunk, out);
    }

    /// By how much each of `COUNTERS` has risen since the last call.
    pub fn take_counts(&mut self) -> Option<[u32; super::COUNTERS.len()]> {
        self.replies.counts.take()
    }
}

/// The fuzz target. Any input becomes valid commands, one for each awaited reply, wherever it is cut into chunks.
#[doc(hidden)]
pub fn fuzz_translator(bytes: &[u8]) {
    let Some((first, input)) = bytes.split_first() else { return };
    let translate = |chunk_bytes: usize| {
        let (mut translator, mut commands) = (Translator::new(0, first.is_multiple_of(4)), Vec::new());
        input.chunks(chunk_bytes).for_each(|chunk| translator.requests(chunk, &mut commands));
        (translator, commands)
    };
    let (mut translator, commands) = translate(usize::MAX);
    assert_eq!(commands, translate(usize::from(first / 4) + 1).1, "chunks make no difference");
    let mut reader = ringkv_wire::resp::RequestReader::new(usize::MAX);
    reader.feed(&commands);
    let mut count = 0;
    while let Some(args) = reader.next_request().expect("the translator writes valid RESP") {
        assert!(crate::table::words::row_of(args).is_some_and(|row| row.takes(args.len())), "the command exists");
        count += 1;
    }
    assert_eq!(count + usize::from(!reader.rest().is_empty()), translator.replies.awaited(), "each command has one reply");
    translator.replies(&b"$2\r\nEN\r\n".repeat(translator.replies.awaited()), &mut Vec::new());
    assert_eq!(translator.replies.awaited(), 0);
}
