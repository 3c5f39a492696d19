//! A stream to a replica of the databases, in frames (`wire::relay`). `Nodes::open` makes one.

use crate::frames::Frames;
use ringkv_base::drill;
use ringkv_io::{Io, Socket};
use ringkv_wire::relay::put_frame;
use std::borrow::Cow;

/// Dropping it ends the stream.
pub struct Stream {
    pub io: Io,
    pub socket: Socket,
    frames: Frames,
    /// The last body of `receive`, if it has a buffer of its own.
    body: Vec<u8>,
}

impl Stream {
    pub fn new(io: &Io, socket: Socket) -> Stream {
        Stream { io: io.clone(), socket, frames: Frames::default(), body: Vec::new() }
    }

    /// Sends a frame whose body `fill` appends. None: the connection has ended.
    pub async fn send(&self, fill: impl FnOnce(&mut Vec<u8>)) -> Option<()> {
        if drill::is_cut_off() {
            return None;
        }
        let mut out = Vec::new();
        put_frame(&mut out, fill);
        self.io.send(&self.socket, out).await.ok().map(drop)
    }

    /// Whether another frame has come together with the last one.
    pub fn has_frame(&self) -> bool {
        self.frames.has_next()
    }

    /// Frees the frames that were received. They may have been large.
    pub fn release(&mut self) {
        self.body = Vec::new();
        self.frames.release();
    }

    async fn await_frame(&mut self) -> Option<()> {
        self.release();
        while !self.frames.advance()? {
            self.frames.feed(self.io.receive_chunk(&self.socket).await.ok()??);
        }
        Some(())
    }

    /// The body of the next frame. None: the connection has ended, or the frame is damaged. Nothing is lost if this is dropped early.
    pub async fn receive(&mut self) -> Option<&[u8]> {
        self.await_frame().await?;
        Some(match self.frames.take().filter(|_| !drill::is_cut_off())? {
            Cow::Borrowed(body) => body,
            Cow::Owned(body) => {
                self.body = body;
                &self.body
            }
        })
    }

    /// The same, but a body that has a buffer of its own is handed over.
    pub async fn receive_buffer(&mut self) -> Option<Cow<'_, [u8]>> {
        self.await_frame().await?;
        self.frames.take().filter(|_| !drill::is_cut_off())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.io.close(&self.socket);
    }
}
