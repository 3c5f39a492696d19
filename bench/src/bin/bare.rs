//! A server that does only the I/O of a get, on the executor of a node. It shows how much of a figure belongs to the kernel and the disk.
//!
//!   bare PORT BYTES [FOLDER]
//!
//! It listens on loopback, and answers each RESP request with a string of BYTES. It only counts the stars that begin requests. With FOLDER,
//! each answer first waits for one random block of the files there.

use ringkv::io::driver::{Backend, Driver};
use ringkv::io::executor::Executor;
use ringkv::io::op::OpenHow;
use ringkv::io::wakers::Wakers;
use ringkv::io::{Class, File, Io, Socket};
use ringkv::limits::BLOCK_BYTES;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

struct Server {
    io: Io,
    answer: Vec<u8>,
    /// Each with its number of blocks.
    files: Vec<(File, u64)>,
}

fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [port, bytes, folder @ ..] = &words[..] else { return Err("usage: bare PORT BYTES [FOLDER]".into()) };
    let answer = format!("${bytes}\r\n{}\r\n", "x".repeat(bytes.parse::<u16>()?.into())).into_bytes();
    let wakers = Wakers::new(1);
    let (driver, _) = Driver::open(Backend::choose(None, 1)?.0, 0, &wakers)?;
    let mut executor = Executor::new(driver, 0, wakers);
    Ok(executor.run(listen(executor.handle(), port.parse()?, answer, folder.first().map(PathBuf::from)))?)
}

async fn listen(io: Io, port: u16, answer: Vec<u8>, folder: Option<PathBuf>) -> io::Result<()> {
    let mut files = Vec::new();
    if let Some(folder) = folder {
        for entry in io.list(&folder).await?.iter().filter(|entry| entry.bytes >= BLOCK_BYTES as u64) {
            files.push((io.open(&folder.join(&entry.name), OpenHow::Read).await?, entry.bytes / BLOCK_BYTES as u64));
        }
        if files.is_empty() {
            return Err(io::Error::other("the folder has no file to read"));
        }
    }
    let listener = io.listen(([127, 0, 0, 1], port).into()).await?;
    let server = Rc::new(Server { io: io.clone(), answer, files });
    loop {
        let (socket, _) = io.accept(&listener).await?;
        drop(io.spawn(Class::Foreground, server.clone().serve(socket)));
    }
}

impl Server {
    async fn serve(self: Rc<Server>, socket: Socket) -> io::Result<()> {
        let mut out = Vec::new();
        while let Some(chunk) = self.io.receive_chunk(&socket).await? {
            let requests = chunk.iter().filter(|byte| **byte == b'*').count();
            drop(chunk);
            if !self.files.is_empty() {
                let reads: Vec<_> = (0..requests).map(|_| self.io.spawn(Class::Foreground, self.clone().read_block())).collect();
                for read in reads {
                    read.await?;
                }
            }
            out.clear();
            (0..requests).for_each(|_| out.extend_from_slice(&self.answer));
            out = self.io.send(&socket, out).await?;
        }
        Ok(())
    }

    async fn read_block(self: Rc<Server>) -> io::Result<()> {
        let (file, blocks) = &self.files[self.io.random_u64() as usize % self.files.len()];
        self.io.read(file, self.io.random_u64() % blocks * BLOCK_BYTES as u64, BLOCK_BYTES).await.map(drop)
    }
}
