//! A socket without a descriptor. Another crate carries its bytes, for example with many others over one connection.
//!
//! It sends, receives and closes like any socket. It has no TLS, and cannot move to another core.

use crate::driver::op::{Fd, OpId};
use crate::driver::stream::Arrivals;
use crate::executor::signal::Signal;
use crate::{Chunk, Io, OnSent, Socket, SocketHandle};
use std::cell::RefCell;
use std::io;
use std::rc::Rc;

/// Takes what the socket's owner does.
pub trait Carrier {
    /// Sends all bytes behind those of earlier calls, and then tells `sink`. That may happen within this call.
    fn send(&self, bytes: Vec<u8>, sink: Rc<dyn OnSent>);

    /// The owner has received so many bytes.
    fn took(&self, bytes: usize);

    fn close(&self);
}

/// Where the carrier puts what arrives. The carrier must bound that.
pub struct Inlet(Rc<Arrivals<Chunk>>);

impl Default for Inlet {
    fn default() -> Inlet {
        let arrivals = Arrivals::new(Fd(u32::MAX), &Rc::default());
        // So the executor never starts a receive for it.
        arrivals.armed(OpId::MAX);
        Inlet(Rc::new(arrivals))
    }
}

impl Inlet {
    pub fn push(&self, bytes: Chunk) {
        self.0.put(Some(bytes));
    }

    /// The stream ends behind what was pushed.
    pub fn end(&self) {
        self.0.put(None);
    }
}

#[derive(Default)]
struct Awaited {
    outcome: RefCell<Option<io::Result<Vec<u8>>>>,
    ended: Signal,
}

impl OnSent for Awaited {
    fn sent(self: Rc<Awaited>, outcome: io::Result<Vec<u8>>) {
        self.outcome.replace(Some(outcome));
        self.ended.raise();
    }
}

pub(crate) async fn send(carrier: &dyn Carrier, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    let awaited = Rc::new(Awaited::default());
    carrier.send(bytes, awaited.clone());
    awaited.ended.until(|| awaited.outcome.borrow().is_some()).await;
    awaited.outcome.take().expect("it has ended")
}

impl Io {
    /// A socket that receives from `inlet`, and sends through `carrier`.
    pub fn carried_socket(&self, inlet: &Inlet, carrier: Rc<dyn Carrier>) -> Socket {
        let handle = SocketHandle { io: self.clone(), arrivals: inlet.0.clone(), tls: RefCell::default(), carrier: Some(carrier) };
        Socket { handle: Rc::new(handle) }
    }
}

impl Socket {
    pub fn is_carried(&self) -> bool {
        self.handle.carrier.is_some()
    }
}
