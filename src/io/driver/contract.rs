//! What every driver promises, as scenarios that run on each of them. A scenario is a future of one executor.

use crate::driver::op::OpenHow;
use crate::executor::signal::Signal;
use crate::memory::buffer::{Buf, Chunk};
use crate::{Class, Io, OnSent, Socket};
use ringkv_base::limits::BLOCK_BYTES;
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

/// What should come comes much sooner; a machine that stands still for a while fails no scenario.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// A scenario: an executor's handle and an empty folder.
pub(crate) type Scenario = fn(Io, PathBuf) -> Pin<Box<dyn Future<Output = ()>>>;

/// All scenarios, by the promise that each tests.
pub(crate) const SCENARIOS: &[(&str, Scenario)] = &[
    ("what was written is read", |io, dir| Box::pin(written_is_read(io, dir))),
    ("buffers of every size carry their bytes", |io, dir| Box::pin(buffers_of_every_size(io, dir))),
    ("a read is short only at the end", |io, dir| Box::pin(short_at_the_end(io, dir))),
    ("names change by rename, link and remove", |io, dir| Box::pin(names(io, dir))),
    ("files grow, shrink and get holes", |io, dir| Box::pin(sizes(io, dir))),
    ("what is not there is an error", |io, dir| Box::pin(missing(io, dir))),
    ("a file outlives its handle while an operation runs", |io, dir| Box::pin(forgotten_write(io, dir))),
    ("bytes come back from an echo", |io, _| Box::pin(echo(io))),
    ("a large transfer arrives whole and in order", |io, _| Box::pin(large_transfer(io))),
    ("sends go out in order", |io, _| Box::pin(sends_in_order(io))),
    ("a send without a task tells its end, and chunks come one by one", |io, _| Box::pin(told_sends(io))),
    ("a close is the end of the stream for the peer", |io, _| Box::pin(orderly_end(io))),
    ("closing ends what is pending", |io, _| Box::pin(close_ends_pending(io))),
    ("sending to a peer that is gone fails", |io, _| Box::pin(peer_gone(io))),
    ("nobody listens: connecting fails", |io, _| Box::pin(refused(io))),
    ("many connections are accepted", |io, _| Box::pin(accept_many(io))),
    ("a reader that stops holds the sender up and loses nothing", |io, _| Box::pin(backpressure(io))),
    ("a connection can be handed over with what it had received", |io, _| Box::pin(hand_over(io))),
    ("a hand-over that is given up closes its connection once", |io, _| Box::pin(hand_over_given_up(io))),
    ("timers fire in order", |io, _| Box::pin(timers(io))),
    ("a limit of time ends a wait", |io, _| Box::pin(limits_of_time(io))),
    ("classes get their shares", |io, _| Box::pin(shares(io))),
    ("tasks of a class take turns", |io, _| Box::pin(fifo(io))),
    ("a task runs on without its handle", |io, _| Box::pin(dropped_handle(io))),
    ("the inbox is noticed", |io, _| Box::pin(inbox(io))),
    ("shutdown drops tasks and ends operations", |io, dir| Box::pin(shutdown(io, dir))),
];

fn pattern(bytes: usize, seed: u64) -> Vec<u8> {
    let mut prng = ringkv_base::prng::Prng::new(seed);
    let mut content = vec![0; bytes];
    prng.fill(&mut content);
    content
}

fn filled(bytes: usize, seed: u64) -> Buf {
    let mut buf = Buf::new(bytes);
    let content = pattern(buf.len(), seed);
    buf.copy_from_slice(&content);
    buf
}

async fn written_is_read(io: Io, dir: PathBuf) {
    let path = dir.join("file");
    let file = io.open(&path, OpenHow::Create).await.unwrap();
    for (block, sync) in [(0, true), (7, false), (3, true)] {
        let buf = filled(3 * BLOCK_BYTES, block);
        let back = io.write(&file, block * BLOCK_BYTES as u64, buf, sync).await.unwrap();
        assert_eq!(back.len(), 3 * BLOCK_BYTES);
    }
    io.sync(&file).await.unwrap();
    io.sync_dir(&dir).await.unwrap();
    drop(file);
    let file = io.open(&path, OpenHow::Read).await.unwrap();
    assert_eq!(io.size(&file).await.unwrap(), 10 * BLOCK_BYTES as u64);
    let all = io.read(&file, 0, 10 * BLOCK_BYTES).await.unwrap();
    assert_eq!(all.len(), 10 * BLOCK_BYTES);
    for block in [0, 7, 3] {
        let at = block as usize * BLOCK_BYTES;
        assert!(all[at..at + 3 * BLOCK_BYTES] == filled(3 * BLOCK_BYTES, block)[..], "block {block}");
    }
    assert!(all[6 * BLOCK_BYTES..7 * BLOCK_BYTES].iter().all(|byte| *byte == 0), "never written");
    let entries = io.list(&dir).await.unwrap();
    assert_eq!(entries.len(), 1);
    assert_eq!((entries[0].name.as_str(), entries[0].is_dir, entries[0].bytes), ("file", false, 10 * BLOCK_BYTES as u64));
    assert_eq!(io.open(&path, OpenHow::Create).await.unwrap_err().kind(), ErrorKind::AlreadyExists);
}

/// More of each size at a time than the slab has, so that buffers in it and beside it are used, and all of them twice.
async fn buffers_of_every_size(io: Io, dir: PathBuf) {
    let file = io.open(&dir.join("file"), OpenHow::Create).await.unwrap();
    for (round, blocks) in [1, 2, 3, 8, 300, 2, 1].into_iter().enumerate() {
        let bytes = blocks * BLOCK_BYTES;
        let count = if blocks < 3 { 140 } else { 12 };
        let content = |number: usize| pattern(bytes, (round * 1000 + number) as u64);
        let write = |number: usize| {
            let mut buf = io.buf_to_fill(bytes);
            buf.copy_from_slice(&content(number));
            let (io, file) = (io.clone(), file.clone());
            io.clone().spawn(Class::Foreground, async move { io.write(&file, (number * bytes) as u64, buf, number == 0).await.unwrap() })
        };
        for written in (0..count).map(write).collect::<Vec<_>>() {
            written.await;
        }
        let read = |number: usize| {
            let (io, file) = (io.clone(), file.clone());
            io.clone().spawn(Class::Foreground, async move { io.read(&file, (number * bytes) as u64, bytes).await.unwrap() })
        };
        for (number, buf) in (0..count).map(read).collect::<Vec<_>>().into_iter().enumerate() {
            assert!(buf.await[..] == content(number)[..], "buffer {number} of {blocks} blocks");
        }
    }
    assert!(io.buf(8 * BLOCK_BYTES).iter().all(|byte| *byte == 0), "zeroed, though used before");
}

async fn short_at_the_end(io: Io, dir: PathBuf) {
    let file = io.open(&dir.join("file"), OpenHow::Create).await.unwrap();
    io.write(&file, 0, filled(2 * BLOCK_BYTES, 1), false).await.unwrap();
    let (buf, bytes) = io.read_into(&file, BLOCK_BYTES as u64, io.buf(4 * BLOCK_BYTES)).await.unwrap();
    assert_eq!((buf.len(), bytes), (BLOCK_BYTES, BLOCK_BYTES));
    assert!(buf[..] == filled(2 * BLOCK_BYTES, 1)[BLOCK_BYTES..]);
    let beyond = io.read(&file, 2 * BLOCK_BYTES as u64, BLOCK_BYTES).await.unwrap();
    assert!(beyond.is_empty());
    io.resize(&file, BLOCK_BYTES as u64 + 100).await.unwrap();
    let (buf, bytes) = io.read_into(&file, 0, io.buf(4 * BLOCK_BYTES)).await.unwrap();
    assert_eq!((buf.len(), bytes), (2 * BLOCK_BYTES, BLOCK_BYTES + 100));
    assert!(buf[bytes..].iter().all(|byte| *byte == 0));
}

async fn names(io: Io, dir: PathBuf) {
    let (a, b, c) = (dir.join("a"), dir.join("b"), dir.join("c"));
    let file = io.open(&a, OpenHow::Create).await.unwrap();
    io.write(&file, 0, filled(BLOCK_BYTES, 5), true).await.unwrap();
    io.rename(&a, &b).await.unwrap();
    io.link(&b, &c).await.unwrap();
    assert_eq!(io.open(&a, OpenHow::Read).await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(io.link(&b, &c).await.unwrap_err().kind(), ErrorKind::AlreadyExists);
    io.remove(&b).await.unwrap();
    io.sync_dir(&dir).await.unwrap();
    let again = io.open(&c, OpenHow::ReadWrite).await.unwrap();
    assert!(io.read(&again, 0, BLOCK_BYTES).await.unwrap()[..] == filled(BLOCK_BYTES, 5)[..]);
    assert!(io.read(&file, 0, BLOCK_BYTES).await.unwrap()[..] == filled(BLOCK_BYTES, 5)[..]);
    let sub = dir.join("sub");
    io.make_dir(&sub).await.unwrap();
    io.make_dir(&sub).await.unwrap();
    let names: Vec<_> = io.list(&dir).await.unwrap().into_iter().map(|entry| (entry.name, entry.is_dir)).collect();
    assert_eq!(names, [("c".to_string(), false), ("sub".to_string(), true)]);
    io.remove_dir(&sub).await.unwrap();
    io.remove(&c).await.unwrap();
    assert!(io.list(&dir).await.unwrap().is_empty());
}

async fn sizes(io: Io, dir: PathBuf) {
    let file = io.open(&dir.join("file"), OpenHow::Create).await.unwrap();
    io.write(&file, 0, filled(8 * BLOCK_BYTES, 1), false).await.unwrap();
    assert!(io.free_bytes(&file).await.unwrap() > 0);
    io.allocate(&file, 4 * BLOCK_BYTES as u64).await.unwrap();
    io.punch(&file, 2 * BLOCK_BYTES as u64, 2 * BLOCK_BYTES as u64).await.unwrap();
    assert_eq!(io.size(&file).await.unwrap(), 8 * BLOCK_BYTES as u64);
    let all = io.read(&file, 0, 8 * BLOCK_BYTES).await.unwrap();
    let mut expected = filled(8 * BLOCK_BYTES, 1);
    expected[2 * BLOCK_BYTES..4 * BLOCK_BYTES].fill(0);
    assert!(all[..] == expected[..]);
    io.resize(&file, BLOCK_BYTES as u64).await.unwrap();
    io.allocate(&file, 3 * BLOCK_BYTES as u64).await.unwrap();
    let all = io.read(&file, 0, 8 * BLOCK_BYTES).await.unwrap();
    assert_eq!(all.len(), 3 * BLOCK_BYTES);
    assert!(all[..BLOCK_BYTES] == expected[..BLOCK_BYTES] && all[BLOCK_BYTES..].iter().all(|byte| *byte == 0));
}

async fn missing(io: Io, dir: PathBuf) {
    let nowhere = dir.join("nowhere");
    for how in [OpenHow::Read, OpenHow::ReadWrite] {
        assert_eq!(io.open(&nowhere, how).await.unwrap_err().kind(), ErrorKind::NotFound);
    }
    assert_eq!(io.rename(&nowhere, &dir.join("x")).await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(io.remove(&nowhere).await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(io.list(&nowhere).await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(io.open(&nowhere.join("below"), OpenHow::Create).await.unwrap_err().kind(), ErrorKind::NotFound);
}

async fn forgotten_write(io: Io, dir: PathBuf) {
    let path = dir.join("file");
    let file = io.open(&path, OpenHow::Create).await.unwrap();
    let gave_up = io.within(Duration::ZERO, io.write(&file, 0, filled(64 * BLOCK_BYTES, 9), true)).await;
    drop(file);
    if gave_up.is_none() {
        while io.list(&dir).await.unwrap()[0].bytes < 64 * BLOCK_BYTES as u64 {
            io.sleep(Duration::from_millis(1)).await;
        }
    }
    let file = io.open(&path, OpenHow::Read).await.unwrap();
    assert!(io.read(&file, 0, 64 * BLOCK_BYTES).await.unwrap()[..] == filled(64 * BLOCK_BYTES, 9)[..]);
}

/// Two ends of a connection.
pub(crate) async fn pair(io: &Io) -> (Socket, Socket) {
    let listener = io.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let connecting = {
        let (io, address) = (io.clone(), listener.address());
        io.clone().spawn(Class::Foreground, async move { io.connect(address).await.unwrap() })
    };
    let (accepted, _) = io.accept(&listener).await.unwrap();
    (connecting.await, accepted)
}

/// Receives until `bytes` have come or the stream ends.
pub(crate) async fn receive_up_to(io: &Io, socket: &Socket, bytes: usize) -> Vec<u8> {
    let mut all = Vec::new();
    while all.len() < bytes {
        let chunks = io.receive(socket).await.unwrap();
        if chunks.is_empty() {
            break;
        }
        chunks.iter().for_each(|chunk: &Chunk| all.extend_from_slice(chunk));
    }
    all
}

async fn echo(io: Io) {
    let (near, far) = pair(&io).await;
    let echo = {
        let io = io.clone();
        io.clone().spawn(Class::Foreground, async move {
            loop {
                let chunks = io.receive(&far).await.unwrap();
                if chunks.is_empty() {
                    return;
                }
                io.send(&far, chunks.iter().flat_map(|chunk| chunk.to_vec()).collect()).await.unwrap();
            }
        })
    };
    for round in 0..50 {
        let message = pattern(1 + round * 37, round as u64);
        let back = io.send(&near, message.clone()).await.unwrap();
        assert!(back.is_empty() && back.capacity() >= message.len());
        assert_eq!(receive_up_to(&io, &near, message.len()).await, message);
    }
    io.close(&near);
    echo.await;
}

async fn large_transfer(io: Io) {
    const BYTES: usize = 8 << 20;
    let (near, far) = pair(&io).await;
    let sent = pattern(BYTES, 3);
    let sending = {
        let (io, sent) = (io.clone(), sent.clone());
        io.clone().spawn(Class::Background, async move {
            io.send(&near, sent).await.unwrap();
            near
        })
    };
    let received = receive_up_to(&io, &far, BYTES).await;
    assert!(received == sent, "{} bytes", received.len());
    drop(sending.await);
    assert!(io.receive(&far).await.unwrap().is_empty());
}

async fn sends_in_order(io: Io) {
    let (near, far) = pair(&io).await;
    for number in 0..200u32 {
        let (io, near) = (io.clone(), near.clone());
        let bytes = number.to_le_bytes().repeat(1 + number as usize * 13);
        drop(io.clone().spawn(Class::Foreground, async move { io.send(&near, bytes).await.unwrap() }));
    }
    let total: usize = (0..200).map(|number| 4 * (1 + number * 13)).sum();
    let all = receive_up_to(&io, &far, total).await;
    let mut rest = &all[..];
    for number in 0..200u32 {
        let expected = number.to_le_bytes().repeat(1 + number as usize * 13);
        assert!(rest.starts_with(&expected), "message {number}");
        rest = &rest[expected.len()..];
    }
    assert!(rest.is_empty());
}

/// Keeps how sends ended.
#[derive(Default)]
struct Told {
    ends: RefCell<Vec<Result<usize, ErrorKind>>>,
    told: Signal,
}

impl OnSent for Told {
    fn sent(self: Rc<Told>, outcome: std::io::Result<Vec<u8>>) {
        let end = outcome.map(|emptied| emptied.capacity() * usize::from(emptied.is_empty())).map_err(|error| error.kind());
        self.ends.borrow_mut().push(end);
        self.told.raise();
    }
}

async fn told_sends(io: Io) {
    let (near, far) = pair(&io).await;
    let (told, parts) = (Rc::new(Told::default()), [pattern(5, 1), pattern(200_000, 2), pattern(1, 3)]);
    for part in &parts {
        io.send_to(&near, part.clone(), told.clone());
    }
    let (sent, mut received) = (parts.concat(), Vec::new());
    while received.len() < sent.len() {
        received.extend_from_slice(&io.receive_chunk(&far).await.unwrap().expect("more comes"));
    }
    assert!(received == sent);
    told.told.until(|| told.ends.borrow().len() == parts.len()).await;
    assert!(told.ends.borrow().iter().zip(&parts).all(|(end, part)| end.is_ok_and(|room| room >= part.len())), "each vector comes back");
    io.close(&near);
    assert!(io.receive_chunk(&far).await.unwrap().is_none(), "the end");
    io.send_to(&near, vec![1], told.clone());
    assert_eq!(told.ends.borrow().last(), Some(&Err(ErrorKind::NotConnected)), "what cannot begin is told at once");
}

async fn orderly_end(io: Io) {
    let (near, far) = pair(&io).await;
    io.send(&near, b"last words".to_vec()).await.unwrap();
    drop(near);
    assert_eq!(receive_up_to(&io, &far, usize::MAX).await, b"last words");
    assert!(io.receive(&far).await.unwrap().is_empty(), "the end stays the end");
}

async fn close_ends_pending(io: Io) {
    let (near, far) = pair(&io).await;
    let receiving = {
        let (io, near) = (io.clone(), near.clone());
        io.clone().spawn(Class::Foreground, async move { io.receive(&near).await.map(|chunks| chunks.len()) })
    };
    let sending = {
        let (io, near) = (io.clone(), near.clone());
        io.clone().spawn(Class::Foreground, async move { io.send(&near, vec![1; 64 << 20]).await.map(|_| ()) })
    };
    io.sleep(Duration::from_millis(20)).await;
    assert!(!receiving.is_done() && !sending.is_done(), "the peer does not read");
    io.close(&near);
    io.close(&near);
    assert!(receiving.await.is_err());
    assert!(sending.await.is_err());
    assert!(io.send(&near, vec![1]).await.is_err());
    assert!(io.receive(&near).await.is_err());
    drop(far);
}

async fn peer_gone(io: Io) {
    let (near, far) = pair(&io).await;
    io.send(&near, vec![0; 100]).await.unwrap();
    io.sleep(Duration::from_millis(20)).await;
    drop(far);
    let mut failed = false;
    for _ in 0..200 {
        failed |= io.send(&near, vec![0; 1000]).await.is_err();
        if failed {
            break;
        }
        io.sleep(Duration::from_millis(5)).await;
    }
    assert!(failed, "sends to nobody must fail at last");
    let end = io.within(PATIENCE, io.receive(&near)).await.expect("receiving ends, too");
    assert!(end.is_err() || end.is_ok_and(|chunks| chunks.is_empty()));
}

async fn refused(io: Io) {
    // An address of its own: no other test may be given the port once it is free.
    let listener = io.listen("127.0.0.9:0".parse().unwrap()).await.unwrap();
    let address = listener.address();
    assert_ne!(address.port(), 0);
    assert_eq!(io.listen(address).await.unwrap_err().kind(), ErrorKind::AddrInUse);
    drop(listener);
    let error = loop {
        match io.connect(address).await {
            Ok(_) => io.sleep(Duration::from_millis(1)).await,
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}

async fn accept_many(io: Io) {
    const CONNECTIONS: usize = 300;
    let listener = io.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.address();
    for number in 0..CONNECTIONS as u32 {
        let task = {
            let io = io.clone();
            io.clone().spawn(Class::Foreground, async move {
                let socket = io.connect(address).await.unwrap();
                io.send(&socket, number.to_le_bytes().to_vec()).await.unwrap();
                assert_eq!(receive_up_to(&io, &socket, 4).await, number.to_le_bytes());
            })
        };
        drop(task);
    }
    let answered = Rc::new(Cell::new(0));
    let mut peers = std::collections::BTreeSet::new();
    for _ in 0..CONNECTIONS {
        let (socket, peer) = io.accept(&listener).await.unwrap();
        assert!(peers.insert(peer), "{peer} twice");
        let (io, answered) = (io.clone(), answered.clone());
        let task = io.clone().spawn(Class::Foreground, async move {
            let number = receive_up_to(&io, &socket, 4).await;
            io.send(&socket, number).await.unwrap();
            assert!(io.receive(&socket).await.unwrap().is_empty());
            answered.set(answered.get() + 1);
        });
        drop(task);
    }
    while answered.get() < CONNECTIONS {
        io.sleep(Duration::from_millis(1)).await;
    }
}

async fn backpressure(io: Io) {
    const MESSAGE: usize = 64 * 1024;
    const MESSAGES: usize = 1024;
    let (near, far) = pair(&io).await;
    let sent = Rc::new(Cell::new(0));
    let sending = {
        let (io, sent) = (io.clone(), sent.clone());
        io.clone().spawn(Class::Foreground, async move {
            for number in 0..MESSAGES {
                io.send(&near, pattern(MESSAGE, number as u64)).await.unwrap();
                sent.set(number + 1);
            }
            near
        })
    };
    let mut first = receive_up_to(&io, &far, 1).await;
    let mut before = usize::MAX;
    while before != sent.get() {
        before = sent.get();
        io.sleep(Duration::from_millis(50)).await;
    }
    assert!(sent.get() < MESSAGES, "the sender was never held up");
    let unread = far.handle.arrivals.unread_bytes();
    assert!(unread <= 4 * crate::driver::stream::UNREAD_BYTES_MAX, "{unread} bytes lie unread");
    let all = receive_up_to(&io, &far, MESSAGE * MESSAGES - first.len()).await;
    first.extend_from_slice(&all);
    for (number, message) in first.chunks(MESSAGE).enumerate() {
        assert!(message == pattern(MESSAGE, number as u64), "message {number}");
    }
    drop(sending.await);
    assert_eq!(first.len(), MESSAGE * MESSAGES);
}

async fn hand_over_given_up(io: Io) {
    let (near, far) = pair(&io).await;
    let mut leaving = Box::pin(io.detach(far));
    assert!(leaving.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    // The next connection may get the same place in the driver's table.
    let (next_near, next_far) = pair(&io).await;
    drop(leaving);
    assert!(io.receive(&near).await.unwrap().is_empty());
    io.send(&next_near, vec![7]).await.unwrap();
    assert_eq!(receive_up_to(&io, &next_far, 1).await, [7]);

    io.close(&next_far);
    assert_eq!(io.detach(next_far).await.unwrap_err().kind(), ErrorKind::NotConnected);

    let (_near, far) = pair(&io).await;
    io.shutdown();
    assert!(io.detach(far).await.is_err());
}

async fn hand_over(io: Io) {
    let (near, far) = pair(&io).await;
    io.send(&near, b"hello".to_vec()).await.unwrap();
    assert_eq!(receive_up_to(&io, &far, 5).await, b"hello");
    io.send(&near, b"before".to_vec()).await.unwrap();
    io.sleep(Duration::from_millis(20)).await;
    let (parcel, unread) = io.detach(far).await.unwrap();
    io.send(&near, b" after".to_vec()).await.unwrap();
    let far = io.attach(parcel).await.unwrap();
    let rest = receive_up_to(&io, &far, 12 - unread.len()).await;
    assert_eq!([unread, rest].concat(), b"before after");
    io.send(&far, b"answer".to_vec()).await.unwrap();
    assert_eq!(receive_up_to(&io, &near, 6).await, b"answer");
}

/// A waker that sends its number.
struct Numbered(usize, mpsc::Sender<usize>);

impl Wake for Numbered {
    fn wake(self: Arc<Numbered>) {
        self.1.send(self.0).expect("the test listens");
    }
}

/// All timers are set within one poll, where the core's clock stands still. So a pause of the machine cannot change their order.
async fn timers(io: Io) {
    let (sender, woken) = mpsc::channel();
    let start = io.now();
    let after = |ms| start.plus(Duration::from_millis(ms));
    let mut sleeps = [30, 10, 20, 10, 0].map(|ms| Box::pin(io.sleep_until(after(ms))));
    for (number, sleep) in sleeps.iter_mut().enumerate() {
        let waker = Waker::from(Arc::new(Numbered(number, sender.clone())));
        assert_eq!(sleep.as_mut().poll(&mut Context::from_waker(&waker)).is_ready(), number == 4);
    }
    io.sleep_until(after(30)).await;
    assert!(io.now() >= after(30));
    assert_eq!(woken.try_iter().collect::<Vec<_>>(), [1, 3, 2, 0]);
}

async fn limits_of_time(io: Io) {
    let (near, _far) = pair(&io).await;
    let start = io.now();
    assert!(io.within(Duration::from_millis(20), io.receive(&near)).await.is_none());
    assert!(io.now().since(start) >= Duration::from_millis(20));
    assert_eq!(io.within(Duration::from_secs(5), async { 7 }).await, Some(7));
    assert!(io.within(Duration::from_millis(1), std::future::pending::<()>()).await.is_none());
}

/// Shares are counted by the clock, and a loaded machine takes the thread away in the middle of some task, which then pays for it: of
/// several looks one without such a theft is enough. The law itself is tested without a clock (`tasks`).
async fn shares(io: Io) {
    let mut looks = Vec::new();
    for _ in 0..100 {
        let counts = polls_by_class(&io).await;
        if counts[0] > 2 * counts[1] && counts[1] > 2 * counts[2] && counts[2] > 100 {
            return;
        }
        looks.push(counts);
    }
    panic!("no look has shares near 16:4:1: {looks:?}");
}

/// How often tasks of each class were polled until one class had 16,000.
async fn polls_by_class(io: &Io) -> [u64; 3] {
    let counts = Rc::new([Cell::new(0u64), Cell::new(0), Cell::new(0)]);
    let stop = Rc::new(Cell::new(false));
    for (class, at) in [(Class::Background, 2), (Class::Replication, 1), (Class::Foreground, 0)] {
        for _ in 0..3 {
            let (io, counts, stop) = (io.clone(), counts.clone(), stop.clone());
            let task = io.clone().spawn(class, async move {
                while !stop.get() {
                    let count = &counts[at];
                    count.set(count.get() + 1);
                    stop.set(stop.get() || count.get() >= 16_000);
                    io.yield_now().await;
                }
            });
            drop(task);
        }
    }
    while !stop.get() {
        io.sleep(Duration::from_millis(1)).await;
    }
    [counts[0].get(), counts[1].get(), counts[2].get()]
}

async fn fifo(io: Io) {
    let order = Rc::new(RefCell::new(Vec::new()));
    let tasks: Vec<_> = (0..4)
        .map(|number| {
            let (io, order) = (io.clone(), order.clone());
            io.clone().spawn(Class::Replication, async move {
                for _ in 0..3 {
                    order.borrow_mut().push(number);
                    io.yield_now().await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await;
    }
    assert_eq!(*order.borrow(), [0, 1, 2, 3, 0, 1, 2, 3, 0, 1, 2, 3]);
}

async fn dropped_handle(io: Io) {
    let done = Rc::new(Cell::new(false));
    let (inner, flag) = (io.clone(), done.clone());
    drop(io.spawn(Class::Background, async move {
        inner.sleep(Duration::from_millis(5)).await;
        flag.set(true);
    }));
    while !done.get() {
        io.sleep(Duration::from_millis(1)).await;
    }
}

async fn inbox(io: Io) {
    let pending = Rc::new(Cell::new(false));
    let hook = pending.clone();
    io.set_inbox(Box::new(move || hook.get()));
    assert!(io.within(Duration::from_millis(5), io.inbox()).await.is_none());
    let (other, flag) = (io.clone(), pending.clone());
    drop(io.spawn(Class::Background, async move {
        other.sleep(Duration::from_millis(5)).await;
        flag.set(true);
    }));
    io.within(PATIENCE, io.inbox()).await.expect("noticed");
    pending.set(false);
}

async fn shutdown(io: Io, dir: PathBuf) {
    struct Told(Rc<Cell<u32>>);
    impl Drop for Told {
        fn drop(&mut self) {
            self.0.set(self.0.get() + 1);
        }
    }
    let dropped = Rc::new(Cell::new(0));
    let (near, far) = pair(&io).await;
    let listener = io.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let file = io.open(&dir.join("file"), OpenHow::Create).await.unwrap();
    let spawn = |future: Pin<Box<dyn Future<Output = ()>>>| {
        let told = Told(dropped.clone());
        drop(io.spawn(Class::Foreground, async move {
            future.await;
            drop(told);
        }));
    };
    let it = io.clone();
    spawn(Box::pin(async move { drop(it.receive(&near).await) }));
    let it = io.clone();
    spawn(Box::pin(async move { drop(it.send(&far, vec![0; 64 << 20]).await) }));
    let it = io.clone();
    spawn(Box::pin(async move { drop(it.accept(&listener).await) }));
    let it = io.clone();
    spawn(Box::pin(async move { drop(it.write(&file, 0, filled(256 * BLOCK_BYTES, 1), true).await) }));
    let it = io.clone();
    spawn(Box::pin(async move { it.sleep(Duration::from_secs(3600)).await }));
    io.yield_now().await;
    io.yield_now().await;
    io.shutdown();
    io.yield_now().await;
    assert_eq!(dropped.get(), 5);
    assert!(io.is_shutting_down());
    assert!(io.open(&dir.join("other"), OpenHow::Create).await.is_err());
    io.sleep(Duration::from_secs(3600)).await;
    io.inbox().await;
}
