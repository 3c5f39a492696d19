//! A server that does only the I/O of gets and puts, on the executor of a node. It shows how much of a figure belongs to the kernel and the
//! disk.
//!
//! It listens on loopback and stores nothing. It answers each RESP `GET` with a string of BYTES, and each `SET` with `OK`. It finds them by
//! their names alone, so a request must arrive in one piece, and a connection must send only one kind.

mod quorum;

use quorum::{Log, Quorum};
use ringkv::base::limits::BLOCK_BYTES;
use ringkv::io::driver::op::OpenHow;
use ringkv::io::driver::{Backend, Driver};
use ringkv::io::executor::Executor;
use ringkv::io::executor::wakers::Wakers;
use ringkv::io::{Class, File, Io, Socket};
use std::error::Error;
use std::io;
use std::num::NonZeroU8;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

const USAGE: &str = "usage: bare PORT BYTES [FLAG VALUE]...
  --read FOLDER      a get waits for one random read of the files there
  --read-pages N     a read has so many pages of 4 KiB (1)
  --read-percent N   only so many of 100 gets do (100)
  --log FILE         a put waits for a durable write to this new file
  --groups N         that file also gets N durable writes of 12 KiB a second
  --replica PORT     gets and puts go to a quorum that includes the bare server there; may be repeated";

#[derive(Default)]
struct Options {
    port: u16,
    value_bytes: u16,
    folder: Option<PathBuf>,
    read_percent: u64,
    read_pages: u8,
    log: Option<PathBuf>,
    groups_a_second: u32,
    replicas: Vec<u16>,
}

fn parse(words: &[&str]) -> Result<Options, Box<dyn Error>> {
    let [port, bytes, flags @ ..] = words else { return Err(USAGE.into()) };
    let mut options = Options { port: port.parse()?, value_bytes: bytes.parse()?, read_percent: 100, read_pages: 1, ..Options::default() };
    for flag in flags.chunks(2) {
        match *flag {
            ["--read", folder] => options.folder = Some(folder.into()),
            ["--read-percent", percent] => options.read_percent = percent.parse()?,
            ["--read-pages", pages] => options.read_pages = pages.parse::<NonZeroU8>()?.get(),
            ["--log", file] => options.log = Some(file.into()),
            ["--groups", count] => options.groups_a_second = count.parse()?,
            ["--replica", port] => options.replicas.push(port.parse()?),
            _ => return Err(USAGE.into()),
        }
    }
    Ok(options)
}

struct Server {
    io: Io,
    answer: Vec<u8>,
    /// Each with its number of blocks.
    files: Vec<(File, u64)>,
    read_percent: u64,
    read_pages: u8,
    quorum: Quorum,
}

fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let options = parse(&words.iter().map(String::as_str).collect::<Vec<_>>()).unwrap_or_else(|why| {
        eprintln!("{why}");
        std::process::exit(2)
    });
    let wakers = Wakers::new(1);
    let (driver, _) = Driver::open(Backend::choose(None, 1)?.0, 0, &wakers)?;
    let mut executor = Executor::new(driver, 0, wakers);
    if options.log.is_some() {
        // Replicas share a CPU in the benchmarks.
        executor.set_spin(Duration::ZERO);
    }
    Ok(executor.run(listen(executor.handle(), options))?)
}

async fn open_all(io: &Io, folder: &Path) -> io::Result<Vec<(File, u64)>> {
    let mut files = Vec::new();
    for entry in io.list(folder).await?.iter().filter(|entry| entry.bytes >= BLOCK_BYTES as u64) {
        files.push((io.open(&folder.join(&entry.name), OpenHow::Read).await?, entry.bytes / BLOCK_BYTES as u64));
    }
    if files.is_empty() { Err(io::Error::other("the folder has no file to read")) } else { Ok(files) }
}

async fn listen(io: Io, options: Options) -> io::Result<()> {
    let Options { port, value_bytes, folder, read_percent, read_pages, log, groups_a_second, replicas } = options;
    let answer = format!("${value_bytes}\r\n{}\r\n", "x".repeat(value_bytes.into())).into_bytes();
    let files = if let Some(folder) = folder { open_all(&io, &folder).await? } else { Vec::new() };
    let log = if let Some(path) = log { Some(Log::create(&io, &path, value_bytes.into()).await?) } else { None };
    if let (Some(log), Some(period)) = (log.clone(), Duration::from_secs(1).checked_div(groups_a_second)) {
        drop(io.spawn(Class::Foreground, log.keep_busy(io.clone(), period)));
    }
    let quorum = Quorum::new(&io, log);
    let listener = io.listen(([127, 0, 0, 1], port).into()).await?;
    let server = Rc::new(Server { io: io.clone(), answer, files, read_percent, read_pages, quorum });
    let connecting = server.clone();
    quorum::spawn(&io, async move { connecting.quorum.connect(&replicas).await });
    loop {
        let (socket, _) = io.accept(&listener).await?;
        drop(io.spawn(Class::Foreground, server.clone().serve(socket)));
    }
}

impl Server {
    async fn serve(self: Rc<Server>, socket: Socket) -> io::Result<()> {
        let mut out = Vec::new();
        while let Some(chunk) = self.io.receive_chunk(&socket).await? {
            if *chunk == *quorum::HELLO {
                return self.quorum.serve_coordinator(socket).await;
            }
            let is_put = chunk.starts_with(b"*3");
            let count_puts = || chunk.windows(5).filter(|word| word == b"SET\r\n").count();
            let requests = if is_put { count_puts() } else { chunk.iter().filter(|byte| **byte == b'*').count() };
            drop(chunk);
            if is_put {
                self.quorum.put(requests).await;
            } else {
                self.get(requests).await?;
            }
            (0..requests).for_each(|_| out.extend_from_slice(if is_put { b"+OK\r\n" } else { &self.answer }));
            out = self.io.send(&socket, out).await?;
        }
        Ok(())
    }

    async fn get(self: &Rc<Server>, requests: usize) -> io::Result<()> {
        let misses = (0..requests).filter(|_| !self.files.is_empty() && self.io.random_u64() % 100 < self.read_percent);
        let reads: Vec<_> = misses.map(|_| self.io.spawn(Class::Foreground, self.clone().read_block())).collect();
        self.quorum.get(requests).await;
        for read in reads {
            read.await?;
        }
        Ok(())
    }

    async fn read_block(self: Rc<Server>) -> io::Result<()> {
        let (file, blocks) = &self.files[self.io.random_u64() as usize % self.files.len()];
        self.io.read(file, self.io.random_u64() % blocks * BLOCK_BYTES as u64, usize::from(self.read_pages) * BLOCK_BYTES).await.map(drop)
    }
}
