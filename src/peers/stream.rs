//! A stream to a replica of the databases, in frames (`wire::relay`). `Nodes::open` makes one.

use ringkv_base::drill;
use ringkv_io::{Io, Socket};
use ringkv_wire::relay::{Frames, put_frame};

/// Dropping it ends the stream.
pub struct Stream {
    pub io: Io,
    pub socket: Socket,
    frames: Frames,
}

impl Stream {
    pub fn new(io: &Io, socket: Socket) -> Stream {
        Stream { io: io.clone(), socket, frames: Frames::default() }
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

    /// Whether `receive` would return at once.
    pub fn has_frame(&self) -> bool {
        self.frames.is_ready()
    }

    /// Frees the frames that were received, unless the next one is here already. They may have been large.
    pub fn release(&mut self) {
        if !self.frames.is_ready() {
            self.frames.feed(&[]);
        }
    }

    /// The body of the next frame. None: the connection has ended, or the frame is damaged. Nothing is lost if this is dropped early.
    pub async fn receive(&mut self) -> Option<&[u8]> {
        self.release();
        while !self.frames.is_ready() {
            self.frames.feed(&self.io.receive_chunk(&self.socket).await.ok()??);
        }
        self.frames.take().ok().filter(|_| !drill::is_cut_off())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.io.close(&self.socket);
    }
}
