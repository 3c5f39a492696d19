//! The flow control of one end of a stream. An end sends only bytes for which it has credit, and gives credit back as its owner reads. So a
//! stream that nobody reads holds up no other one, and links and mail never have to refuse a message.

use ringkv_io::net::carried::{Carrier, Inlet};
use ringkv_io::{Chunk, OnSent};
use ringkv_wire::peer_stream::StreamMessage;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::rc::Rc;

/// The credit with which each end begins. It allows 500 MB/s at a round trip of 1 ms.
pub(crate) const WINDOW_BYTES: usize = 512 * 1024;
/// Credit goes back in steps of at least this.
const STEP_BYTES: usize = WINDOW_BYTES / 4;

struct Unsent {
    bytes: Vec<u8>,
    from: usize,
    sink: Rc<dyn OnSent>,
}

pub(crate) struct End {
    pub inlet: Inlet,
    /// Sends a message to the other end. It does not call back.
    emit: Box<dyn Fn(StreamMessage)>,
    credit: Cell<usize>,
    unsent: RefCell<VecDeque<Unsent>>,
    /// Bytes that have arrived and were not credited yet, and those of them that were read.
    arrived: Cell<usize>,
    read: Cell<usize>,
    is_sending: Cell<bool>,
    has_ended: Cell<bool>,
}

impl End {
    pub(crate) fn new(emit: impl Fn(StreamMessage) + 'static) -> Rc<End> {
        Rc::new(End {
            inlet: Inlet::default(),
            emit: Box::new(emit),
            credit: Cell::new(WINDOW_BYTES),
            unsent: RefCell::default(),
            arrived: Cell::new(0),
            read: Cell::new(0),
            is_sending: Cell::new(false),
            has_ended: Cell::new(false),
        })
    }

    /// Takes a message of the other end. One that breaks the rules closes the stream.
    pub(crate) fn hear(&self, message: StreamMessage) {
        match message {
            StreamMessage::Data(bytes) => self.hear_data(bytes.into()),
            StreamMessage::Credit(bytes) if self.credit.get() + bytes as usize <= WINDOW_BYTES => {
                self.credit.update(|credit| credit + bytes as usize);
                self.send_due();
            }
            StreamMessage::Close => self.end(),
            _ => self.close(),
        }
    }

    pub(crate) fn hear_data(&self, bytes: Chunk) {
        if self.arrived.get() + bytes.len() > WINDOW_BYTES {
            return self.close();
        }
        self.arrived.update(|arrived| arrived + bytes.len());
        self.inlet.push(bytes);
    }

    fn end(&self) {
        self.has_ended.set(true);
        self.inlet.end();
        for Unsent { sink, .. } in self.unsent.take() {
            sink.sent(Err(ErrorKind::ConnectionReset.into()));
        }
    }

    fn send_due(&self) {
        // A sink may send more.
        if self.is_sending.replace(true) {
            return;
        }
        while let Some(Unsent { mut bytes, sink, .. }) = self.send_first() {
            bytes.clear();
            sink.sent(Ok(bytes));
        }
        self.is_sending.set(false);
    }

    /// Returns the oldest send if the credit has been enough for its rest.
    fn send_first(&self) -> Option<Unsent> {
        let mut unsent = self.unsent.borrow_mut();
        let Unsent { bytes, from, .. } = unsent.front_mut()?;
        let len = bytes.len();
        let count = self.credit.get().min(len - *from);
        if count > 0 {
            // The credit must bound the memory, so a buffer that is mostly empty stays here.
            let is_whole = count == len && 2 * len >= bytes.capacity();
            (self.emit)(StreamMessage::Data(if is_whole { std::mem::take(bytes) } else { bytes[*from..][..count].to_vec() }));
        }
        self.credit.update(|credit| credit - count);
        *from += count;
        if *from == len { unsent.pop_front() } else { None }
    }
}

impl Carrier for End {
    fn send(&self, bytes: Vec<u8>, sink: Rc<dyn OnSent>) {
        self.unsent.borrow_mut().push_back(Unsent { bytes, from: 0, sink });
        if self.has_ended.get() { self.end() } else { self.send_due() }
    }

    fn took(&self, bytes: usize) {
        self.read.update(|read| read + bytes);
        if self.read.get() >= STEP_BYTES && !self.has_ended.get() {
            let read = self.read.take();
            self.arrived.update(|arrived| arrived - read);
            (self.emit)(StreamMessage::Credit(read as u32));
        }
    }

    fn close(&self) {
        if !self.has_ended.get() {
            (self.emit)(StreamMessage::Close);
            self.end();
        }
    }
}
