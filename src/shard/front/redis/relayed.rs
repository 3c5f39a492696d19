//! Exactly once for clients that another node relays to this leader (`redis::upstream`).
//!
//! When a round of such a client writes, a *note* goes into the same entry of the log: how many of the round's requests have run, their
//! answers, and the connection's state. A later leader has both the writes and the note, or neither. It repeats the noted answers, and
//! runs only the other requests. Each client has one note, which the next one replaces.
//!
//! A note can also say that the round is in doubt: a command has written and is not through, or the answers are too long to keep.
//!
//! Reads and waits are not logged. The client's node remembers them instead, from the *marks* that follow answers within a round.

use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::limits::{ROUND_ANSWER_BYTES_MAX, ROUND_NOTE_MS};
use ringkv_base::record::token_of;
use ringkv_base::time::WallMs;
use ringkv_engine::{Engine, EngineError, KeyRef};
use ringkv_keyspace::places::NOTES;
use ringkv_wire::relay::{Introduction, Mark, Reply, SessionState, Sharing, Wait, put_frame};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Bytes of answers in one frame.
const FRAME_BYTES: usize = 256 * 1024;

/// A shared round of reads ends once its answers have this many bytes.
const SHARED_ANSWER_BYTES_MAX: usize = 512 * 1024;

/// How far a round had got at its last write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub requests: u64,
    pub state: SessionState,
    pub answers: Vec<u8>,
}

fn key_of(id: &[u8; 16]) -> KeyRef<'_> {
    KeyRef { namespace: NOTES, token: token_of(id), key: id }
}

/// What earlier leaders have done of a client's round. None: it is in doubt.
///
/// # Errors
/// Of the disk.
pub(crate) async fn progress_of(engine: &Engine, client: &Introduction) -> Result<Option<Progress>, EngineError> {
    let note = if client.is_repeated { engine.read_value(key_of(&client.id.to_le_bytes()), 0).await? } else { None };
    match note.map(|note| read_note(&note.bytes)).transpose().map_err(|what| EngineError::corrupt("the note of a client", 0, what))? {
        Some((round, progress)) if round == client.round => Ok(progress),
        _ => Ok(Some(Progress { state: client.state.clone(), ..Progress::default() })),
    }
}

fn read_note(bytes: &[u8]) -> Result<(u64, Option<Progress>), Malformed> {
    let mut reader = Reader::new(bytes);
    let round = reader.varint()?;
    if reader.is_empty() {
        return Ok((round, None));
    }
    let (requests, state) = (reader.varint()?, SessionState::read(&mut reader)?);
    Ok((round, Some(Progress { requests, state, answers: reader.rest().to_vec() })))
}

/// The open round of a relayed client.
#[derive(Default)]
struct Round {
    number: u64,
    /// Requests that are through.
    requests: u64,
    /// Their answers, up to the bound.
    answers: Vec<u8>,
    /// Bytes of answers that were given out.
    given: usize,
    /// Requests, bytes of answers and state at the last write. None: in doubt.
    noted: Option<(u64, usize, SessionState)>,
    /// Bytes of input from the running request on. None: another leader could not go on from there.
    unfinished: Option<usize>,
}

impl Round {
    /// `pending` follows what was given out. False: the answers are too long to keep.
    fn keep(&mut self, pending: &[u8]) -> bool {
        let fits = self.given + pending.len() <= ROUND_ANSWER_BYTES_MAX;
        if fits {
            self.answers.extend_from_slice(pending.get(self.answers.len() - self.given..).unwrap_or_default());
        }
        fits
    }

    fn put_note(&self, out: &mut Vec<u8>, room_bytes: usize) {
        put_varint(out, self.number);
        let in_doubt = out.len();
        if let Some((requests, bytes, state)) = &self.noted {
            put_varint(out, *requests);
            state.put(out);
            out.extend_from_slice(&self.answers[..*bytes]);
        }
        if out.len() > room_bytes {
            out.truncate(in_doubt);
        }
    }
}

/// A client that another node relays.
pub(crate) struct Relayed {
    id: [u8; 16],
    /// The hash of the password that its node asks for.
    pub password: Option<[u8; 32]>,
    round: RefCell<Round>,
    /// Its note is stored at the end of this turn.
    is_due: Cell<bool>,
    reads_marks: bool,
    /// Its node was told that the running request waits.
    pub has_waited: Cell<bool>,
    /// Set if many clients share the connection: see `shared_lines`.
    pub sharing: Option<Sharing>,
}

impl Relayed {
    /// `requests` of its first round are through already.
    pub(crate) fn new(client: &Introduction, requests: u64) -> Relayed {
        let round = RefCell::new(Round { number: client.round, requests, ..Round::default() });
        let (is_due, has_waited) = Default::default();
        let Introduction { id, password, reads_marks, sharing, .. } = *client;
        Relayed { id: id.to_le_bytes(), password, round, is_due, reads_marks, has_waited, sharing }
    }

    /// Whether the rest of a shared round is left for the next one. That is so if a request has not run, or if the answers are long.
    /// `pending` bytes of them were not given out yet. The answers of writes must fit into a note.
    #[inline]
    pub(crate) fn ends_early(&self, is_stuck: bool, pending: usize) -> bool {
        let bytes_max = |sharing| if sharing == Sharing::Writes { ROUND_ANSWER_BYTES_MAX / 2 } else { SHARED_ANSWER_BYTES_MAX };
        self.sharing.is_some_and(|sharing| is_stuck || self.round.borrow().given + pending > bytes_max(sharing))
    }

    /// The next round has come, so the node has all answers of the last one.
    pub(crate) fn next_round(&self) {
        self.round.replace_with(|last| Round { number: last.number + 1, ..Round::default() });
        self.is_due.set(false);
    }

    /// So many more requests are through.
    pub(crate) fn ran(&self, requests: usize) {
        self.round.borrow_mut().requests += requests as u64;
    }

    /// How many requests of the round are through.
    pub(crate) fn requests(&self) -> u64 {
        self.round.borrow().requests
    }

    /// Sets the place of the next marks: before the last `unfinished` bytes of input. None: there are no marks for now.
    pub(crate) fn place_marks(&self, unfinished: Option<usize>) {
        self.round.borrow_mut().unfinished = unfinished.filter(|_| self.reads_marks);
    }

    /// A mark before the running request, if there may be one.
    pub(crate) fn mark(&self, state: impl FnOnce() -> SessionState, at_ms: WallMs, wait: Option<Wait>) -> Option<Mark> {
        let unfinished = self.round.borrow().unfinished? as u64;
        Some(Mark { unfinished, state: state(), at_ms, wait })
    }

    /// Takes answers that are given out, and returns their frames.
    pub(crate) fn frames_of(&self, answers: &mut Vec<u8>) -> Vec<u8> {
        let (mut round, mut frames) = (self.round.borrow_mut(), Vec::new());
        round.keep(answers);
        round.given += answers.len();
        answers.chunks(FRAME_BYTES).for_each(|part| put_frame(&mut frames, |out| Reply::Answers(part).put(out)));
        answers.clear();
        answers.shrink_to(ROUND_ANSWER_BYTES_MAX);
        frames
    }
}

/// The notes that this turn has to store.
#[derive(Default)]
pub(crate) struct Notes {
    due: RefCell<Vec<Rc<Relayed>>>,
}

impl Notes {
    /// A client has written in this turn, by the so many `requests` that run now. `pending` has the answers that were not given out yet,
    /// theirs among them.
    pub(crate) fn wrote(&self, client: &Rc<Relayed>, requests: usize, pending: &[u8], state: SessionState) {
        self.doubt(client);
        let mut round = client.round.borrow_mut();
        if !state.is_bound && round.keep(pending) {
            round.noted = Some((round.requests + requests as u64, round.given + pending.len(), state));
        }
    }

    /// A client's command has written or is about to, and its answer is not known yet.
    pub(crate) fn doubt(&self, client: &Rc<Relayed>) {
        client.round.borrow_mut().noted = None;
        if !client.is_due.replace(true) {
            self.due.borrow_mut().push(client.clone());
        }
    }

    /// Stores them with the turn's records. Answers may take half of the room that is left there.
    pub(crate) fn store(&self, engine: &Engine, now_ms: WallMs, room_bytes: usize) {
        if self.due.borrow().is_empty() {
            return;
        }
        let (mut batch, version, mut note) = (engine.batch(true), engine.stamp(now_ms), Vec::new());
        for client in self.due.take().into_iter().filter(|client| client.is_due.take()) {
            note.clear();
            client.round.borrow().put_note(&mut note, (room_bytes / 2).saturating_sub(batch.bytes()));
            batch.put_value(key_of(&client.id), &note, version, now_ms + ROUND_NOTE_MS);
        }
        if !batch.is_empty() {
            engine.write_beside(&batch);
        }
        engine.give_back(batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note_of(client: &Relayed, room_bytes: usize) -> Vec<u8> {
        let mut note = Vec::new();
        client.round.borrow().put_note(&mut note, room_bytes);
        note
    }

    #[test]
    fn a_note_has_the_answers_up_to_the_last_write_or_says_that_they_are_not_known() {
        let (notes, state) = (Notes::default(), SessionState { database: 2, ..SessionState::default() });
        let client = Rc::new(Relayed::new(&Introduction { round: 7, ..Introduction::default() }, 0));
        notes.wrote(&client, 1, b"a", state.clone());
        client.ran(2);
        client.frames_of(&mut b"ab".to_vec());
        notes.wrote(&client, 2, b"cd", state.clone());
        client.ran(3);
        client.frames_of(&mut b"cde".to_vec());
        assert_eq!(note_of(&client, 100), b"\x07\x04\x02\0\0\0\0\0abcd", "as later versions read it");
        let progress = Progress { requests: 4, state: state.clone(), answers: b"abcd".to_vec() };
        assert_eq!(read_note(&note_of(&client, 100)), Ok((7, Some(progress))));
        assert_eq!(read_note(&note_of(&client, 5)), Ok((7, None)), "no room in the log");
        notes.wrote(&client, 1, &[0; ROUND_ANSWER_BYTES_MAX], state);
        assert_eq!(read_note(&note_of(&client, usize::MAX)), Ok((7, None)), "too long");
        assert_eq!(notes.due.borrow().len(), 1);
    }
}
