//! The end of a link's handshake. Both nodes check their data folders against what the other has witnessed, and store each other's life.
//! No link is used before that, and no timer opens this gate (rules I2 and I3). `ringkv_cluster::standing` decides.
//!
//! ```text
//! dialler → Lives: the name of my founding (u64); my life, and those of yours that I know
//!         ← Lives: the same, if the acceptor has passed
//! dialler → Passed
//! ```
//!
//! Each function returns `None` if the link must not be used. `said` has the bytes that were received and not yet taken.

use ringkv_base::codec::Reader;
use ringkv_base::limits::HELLO_BYTES_MAX;
use ringkv_cluster::standing::{Life, SharedStanding, decode_lives, encode_lives};
use ringkv_io::{Io, Socket};
use ringkv_wire::frame::{Frame, FrameReader, HEADER_BYTES};
use ringkv_wire::peer_hello::{encode_raw, kind};
use std::time::Duration;

/// How often a link looks whether core 0 has stored the record.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// One end of a connection whose other end has proven that it has the cluster key.
pub struct Gate<'a> {
    pub io: &'a Io,
    pub standing: &'a SharedStanding,
    pub socket: &'a Socket,
    /// The other node.
    pub node: u64,
    pub said: &'a mut Vec<u8>,
}

impl Gate<'_> {
    /// The dialler's check of its own folder. It leaves no trace at the other node. Returns that node's life, and what it was told.
    pub(crate) async fn ask(&mut self) -> Option<(Life, Vec<Life>)> {
        let told = self.introduce().await?;
        Some((self.check().await?, told))
    }

    pub(crate) async fn pass_as_dialler(mut self) -> Option<()> {
        let (life, told) = self.ask().await?;
        self.send(kind::PASSED, &[]).await?;
        self.store(life, &told).await
    }

    pub async fn pass_as_acceptor(mut self) -> Option<()> {
        let life = self.check().await?;
        let told = self.introduce().await?;
        self.receive(kind::PASSED).await?;
        self.store(life, &told).await
    }

    async fn introduce(&self) -> Option<Vec<Life>> {
        loop {
            let introduction = self.standing.lock().introduction(self.node);
            let founding = self.standing.lock().founding.to_le_bytes();
            match introduction {
                Some(lives) => return self.send(kind::LIVES, &[&founding[..], &encode_lives(&lives)].concat()).await.map(|()| lives),
                None => self.pause().await?,
            }
        }
    }

    async fn check(&mut self) -> Option<Life> {
        let body = self.receive(kind::LIVES).await?;
        let mut reader = Reader::new(&body);
        let (founding, lives) = (reader.u64().ok()?, decode_lives(reader.rest()).ok()?);
        self.standing.lock().shares_founding(self.node, founding).then_some(())?;
        let life = *lives.first().filter(|life| life.node == self.node)?;
        self.standing.lock().check(&lives).then_some(life)
    }

    async fn store(&self, life: Life, told: &[Life]) -> Option<()> {
        self.standing.lock().meet(life, told).then_some(())?;
        while !self.standing.lock().has_stored(&life) {
            self.pause().await?;
        }
        Some(())
    }

    async fn pause(&self) -> Option<()> {
        self.io.sleep(LOOK_EVERY).await;
        self.standing.lock().set_back().is_none().then_some(())
    }

    async fn send(&self, kind: u16, body: &[u8]) -> Option<()> {
        let mut frame = Vec::new();
        encode_raw(&mut frame, kind, body);
        self.io.send(self.socket, frame).await.ok().map(drop)
    }

    async fn receive(&mut self, kind: u16) -> Option<Vec<u8>> {
        let take = |frame: &Frame<'_>| Ok((frame.kind == kind).then(|| frame.body.to_vec()));
        next_frame(self.io, self.socket, self.said, HELLO_BYTES_MAX, take).await.ok().flatten()
    }
}

/// Reads until there is a frame, and takes it out of what was read.
///
/// # Errors
/// A sentence.
pub async fn next_frame<T>(
    io: &Io,
    socket: &Socket,
    said: &mut Vec<u8>,
    bytes_max: usize,
    mut take: impl FnMut(&Frame<'_>) -> Result<T, String>,
) -> Result<T, String> {
    loop {
        let mut reader = FrameReader::new(bytes_max);
        let taken = match reader.feed(said).next() {
            Some(Ok(frame)) => Some((take(&frame)?, HEADER_BYTES + frame.body.len())),
            Some(Err(_)) => return Err("what answers there is no node of ringkv".to_owned()),
            None => None,
        };
        if let Some((taken, used)) = taken {
            said.drain(..used);
            return Ok(taken);
        }
        let chunk = io.receive_chunk(socket).await.map_err(|error| error.to_string())?;
        said.extend_from_slice(&chunk.ok_or("it ended the connection; is its cluster key another one?")?);
    }
}
