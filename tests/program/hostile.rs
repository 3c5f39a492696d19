//! What strangers, broken clients and hostile ones send: a typed error or a closed connection, never a dead node, never one that grows.

use crate::common::{Folder, Node, PATIENCE, becomes, one_core, two_cores};
use ringkv::base::limits::{FRAME_BYTES_MAX, HELLO_MS_MAX, KEY_BYTES_MAX};
use ringkv::base::prng::Prng;
use ringkv::base::record::NAMESPACE_DEFAULT;
use ringkv::io::host;
use ringkv::wire::command::*;
use ringkv::wire::frame::{FrameReader, HEADER_BYTES, header};
use ringkv::wire::native::{decode_reply, encode_request};
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;

fn request(id: u64, command: Command<'_>) -> Vec<u8> {
    let namespace = if command.row().has_keys { NAMESPACE_DEFAULT } else { 0 };
    let mut out = Vec::new();
    encode_request(&mut out, id, &Request { deadline_ms: 10_000, namespace, levels: LevelsAsked::default(), command });
    out
}

fn hello(version_min: u16, version_max: u16) -> Vec<u8> {
    request(
        1,
        Command::Hello(Hello {
            version_min,
            version_max,
            core: CORE_ANY,
            credential: b"",
            client_name: "hostile",
            wants: HelloWants::default(),
        }),
    )
}

/// A connection that said hello and was welcomed.
fn greeted(node: &Node) -> TcpStream {
    let mut stream = node.connect();
    stream.write_all(&hello(PROTOCOL_VERSION_MIN, PROTOCOL_VERSION)).unwrap();
    let frames = answers(&mut stream, 1);
    assert!(matches!(decode_reply(frames[0].0, &frames[0].2), Ok(Reply::HelloOk(_))), "{frames:?}");
    stream
}

/// Kind, id and body of the next final answers: `count` of them, or fewer if the node closes the connection.
fn answers(stream: &mut TcpStream, count: usize) -> Vec<(u16, u64, Vec<u8>)> {
    let mut reader = FrameReader::new(FRAME_BYTES_MAX);
    let mut buffer = vec![0; 64 * 1024];
    let mut found = Vec::new();
    while found.len() < count {
        let bytes = match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => break,
            Err(error) => panic!("neither an answer nor an end: {error}"),
        };
        for frame in reader.feed(&buffer[..bytes]) {
            let frame = frame.expect("the node frames well");
            if !frame.more() {
                found.push((frame.kind, frame.id, frame.body.to_vec()));
            }
        }
    }
    found
}

/// Everything until the node ends the connection, which it must do in time.
fn until_closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut chunk = [0; 16 * 1024];
    loop {
        match stream.read(&mut chunk) {
            Ok(0) => return bytes,
            Ok(count) => bytes.extend_from_slice(&chunk[..count]),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return bytes,
            Err(error) => panic!("the node keeps the connection: {error}"),
        }
    }
}

fn error_code(bytes: &[u8]) -> ErrorCode {
    let mut reader = FrameReader::new(FRAME_BYTES_MAX);
    let frame = reader.feed(bytes).next().expect("an answer before the end").expect("well framed");
    match decode_reply(frame.kind, frame.body) {
        Ok(Reply::Error(error)) => error.code,
        other => panic!("an error is the answer, not {other:?}"),
    }
}

/// The node lives, serves, and holds at most `more_bytes` above `before`.
fn assert_well(node: &mut Node, before: u64, more_bytes: u64) {
    node.assert_alive();
    let mut client = node.client();
    client.put(b"well", b"yes").unwrap();
    assert_eq!(client.get(b"well").unwrap().expect("just put").value, b"yes");
    let now = node.rss_bytes();
    assert!(now <= before + more_bytes, "it grew from {} to {} MiB", before / MIB, now / MIB);
}

/// A node that has served a little, so that what it makes once is made, and its memory.
fn served(folder: &Folder) -> (Node, u64) {
    let node = Node::start(&folder.data(), &[]);
    let mut client = node.client();
    for key in 0..200u32 {
        client.put(&key.to_le_bytes(), &[7; 10_000]).unwrap();
        client.get(&key.to_le_bytes()).unwrap();
    }
    drop(client);
    let rss = node.rss_bytes();
    (node, rss)
}

/// One request of every kind that changes nothing but keys.
fn samples() -> Vec<Vec<u8>> {
    let write = WriteOptions::default();
    let keys: &[&[u8]] = &[b"one", b"two", b"three"];
    let items = [PutItem { key: b"one", value: b"1", ttl_ms: 0 }, PutItem { key: b"two", value: b"22", ttl_ms: 5000 }];
    let condition = Condition::Always;
    let commands = [
        Command::Ping,
        Command::Info,
        Command::Get { key: b"one" },
        Command::Put(Put { key: b"key", value: b"value", ttl_ms: 100_000, condition, write }),
        Command::Delete(Delete { key: b"key", condition, write }),
        Command::MultiGet { keys: List::Borrowed(keys) },
        Command::MultiPut(MultiPut { items: List::Borrowed(&items), write }),
        Command::Expire { key: b"one", ttl_ms: 100_000, write },
        Command::Persist { key: b"one", write },
        Command::Ttl { key: b"one" },
        Command::Scan(Scan { vnode: 3, cursor: b"", limit: 10, with_values: true }),
        Command::NamespaceList,
        Command::NamespaceAlter { name: "default", default_ttl_ms: None, durability: None },
        Command::Hello(Hello {
            version_min: 1,
            version_max: 1,
            core: 0,
            credential: b"",
            client_name: "again",
            wants: HelloWants::default(),
        }),
    ];
    commands.into_iter().map(|command| request(0, command)).collect()
}

#[test]
fn random_bytes_end_the_connection_and_nothing_else() {
    let folder = Folder::new();
    let (mut node, before) = served(&folder);
    let mut prng = Prng::new(1);
    for round in 0..400 {
        let mut stream = if round % 2 == 0 { node.connect() } else { greeted(&node) };
        let mut bytes = vec![0; prng.between(1, 20_000) as usize];
        prng.fill(&mut bytes);
        if round % 4 >= 2 {
            // A length that fits, so that it is taken for a frame.
            bytes.splice(0..0, (prng.below(3000) as u32).to_le_bytes());
        }
        // The node may have closed it by then.
        let _ = stream.write_all(&bytes).and_then(|()| stream.shutdown(Shutdown::Write));
        until_closed(&mut stream);
    }
    assert_well(&mut node, before, 24 * MIB);
}

#[test]
fn requests_with_flipped_bits_are_each_answered_under_their_id() {
    let folder = Folder::new();
    let (mut node, before) = served(&folder);
    let samples = samples();
    let mut prng = Prng::new(2);
    let mut refused = 0;
    for _ in 0..20 {
        let mut stream = greeted(&node);
        let mut out = Vec::new();
        let mut wanted = BTreeSet::new();
        for id in 1..=500u64 {
            let mut frame = samples[prng.below(samples.len() as u64) as usize].clone();
            frame[8..16].copy_from_slice(&id.to_le_bytes());
            for _ in 0..prng.between(1, 5) {
                let bits = (frame.len() - HEADER_BYTES) as u64 * 8;
                if bits > 0 {
                    let bit = prng.below(bits) as usize;
                    frame[HEADER_BYTES + bit / 8] ^= 1 << (bit % 8);
                }
            }
            out.extend_from_slice(&frame);
            wanted.insert(id);
        }
        let mut writer = stream.try_clone().unwrap();
        let sender = std::thread::spawn(move || writer.write_all(&out));
        for (kind, id, body) in answers(&mut stream, 500) {
            assert!(wanted.remove(&id), "request {id} is answered once");
            match decode_reply(kind, &body).expect("answers are well formed") {
                Reply::Error(error) => {
                    refused += u32::from(error.code == ErrorCode::BadRequest);
                    assert!(!error.message.is_empty());
                }
                reply => drop(reply),
            }
        }
        sender.join().unwrap().unwrap();
        assert!(wanted.is_empty(), "{} requests are not answered, the first is {:?}", wanted.len(), wanted.first());
    }
    assert!(refused > 500, "flipped bits were noticed: {refused}");
    assert_well(&mut node, before, 32 * MIB);
}

#[test]
fn a_frame_cut_anywhere_is_no_request() {
    let folder = Folder::new();
    let (mut node, before) = served(&folder);
    let frame = request(
        9,
        Command::Put(Put { key: b"cut", value: &[1; 300], ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() }),
    );
    for bytes in (0..frame.len()).step_by(3) {
        let mut stream = greeted(&node);
        stream.write_all(&frame[..bytes]).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(until_closed(&mut stream), b"", "cut after {bytes} bytes");
    }
    let hello = hello(1, 1);
    for bytes in 0..hello.len() {
        let mut stream = node.connect();
        stream.write_all(&hello[..bytes]).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(until_closed(&mut stream), b"", "cut after {bytes} bytes");
    }
    assert_eq!(node.client().get(b"cut").unwrap(), None);
    assert_well(&mut node, before, 16 * MIB);
}

#[test]
fn huge_lengths_are_refused_and_promised_bytes_are_not_reserved() {
    let folder = Folder::new();
    let (mut node, before) = served(&folder);
    for length in [FRAME_BYTES_MAX as u32 + 1, u32::MAX / 2, u32::MAX] {
        let mut frame = header(0, 16, 0, 77);
        frame[..4].copy_from_slice(&length.to_le_bytes());
        let mut stream = greeted(&node);
        stream.write_all(&frame).unwrap();
        assert_eq!(error_code(&until_closed(&mut stream)), ErrorCode::TooLarge, "{length} bytes");
        // Before the hello even less is taken in.
        let mut stream = node.connect();
        stream.write_all(&frame).unwrap();
        assert_eq!(error_code(&until_closed(&mut stream)), ErrorCode::TooLarge, "{length} bytes of a hello");
    }
    // The largest frame, of which only a little comes.
    let mut open = Vec::new();
    for _ in 0..100 {
        let mut stream = greeted(&node);
        stream.write_all(&header(FRAME_BYTES_MAX, 17, 0, 1)).unwrap();
        stream.write_all(&[0; 10_000]).unwrap();
        open.push(stream);
    }
    assert_well(&mut node, before, 32 * MIB);
    drop(open);
    let long = vec![b'x'; KEY_BYTES_MAX * 2];
    let mut stream = greeted(&node);
    stream.write_all(&request(5, Command::Get { key: &long })).unwrap();
    stream.write_all(&request(6, Command::Ping)).unwrap();
    let kinds: Vec<u64> = answers(&mut stream, 2).iter().map(|answer| answer.1).collect();
    assert_eq!(kinds.len(), 2, "a key that is too long costs no connection");
}

#[test]
fn unknown_versions_kinds_and_first_frames_get_a_typed_error() {
    let mut node = Node::fresh(&[]);
    let refused = |bytes: &[u8]| {
        let mut stream = node.connect();
        stream.write_all(bytes).unwrap();
        error_code(&until_closed(&mut stream))
    };
    assert_eq!(refused(&hello(PROTOCOL_VERSION + 1, u16::MAX)), ErrorCode::UnsupportedVersion);
    assert_eq!(refused(&hello(0, 0)), ErrorCode::UnsupportedVersion);
    assert_eq!(refused(&request(1, Command::Ping)), ErrorCode::Unauthorized);
    assert_eq!(refused(&request(1, Command::Get { key: b"k" })), ErrorCode::Unauthorized);
    let mut broken = hello(1, 1);
    let last = broken.len() - 1;
    broken[last] = 0x7F;
    assert_eq!(refused(&broken), ErrorCode::BadRequest);
    let no_such_core = Hello { version_min: 1, version_max: 1, core: 300, credential: b"", client_name: "", wants: HelloWants::default() };
    assert_eq!(refused(&request(1, Command::Hello(no_such_core))), ErrorCode::BadRequest);
    let mut stream = greeted(&node);
    for kind in [0, 4, 15, 25, 99, 0x7FFF, 0x8001, 0xFFFF] {
        stream.write_all(&header(0, kind, 0, 3)).unwrap();
        let answer = answers(&mut stream, 1).pop().expect("an answer");
        let Ok(Reply::Error(error)) = decode_reply(answer.0, &answer.2) else { panic!("kind {kind} is known: {answer:?}") };
        assert_eq!((error.code, answer.1), (ErrorCode::UnknownKind, 3), "kind {kind}");
    }
    node.assert_alive();
}

#[test]
fn other_protocols_get_a_sentence_they_can_read() {
    let node = Node::fresh(&[]);
    let said = |bytes: &[u8]| {
        let mut stream = node.connect();
        stream.write_all(bytes).unwrap();
        String::from_utf8(until_closed(&mut stream)).expect("text")
    };
    let http = said(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    assert!(http.starts_with("HTTP/1.0 400 ") && http.contains("native protocol of ringkv"), "{http}");
    for redis in [&b"*1\r\n$4\r\nPING\r\n"[..], b"PING\r\n", b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n"] {
        let answer = said(redis);
        assert!(answer.starts_with("-ERR ") && answer.ends_with("\r\n") && answer.contains("Redis"), "{answer}");
    }
    assert!(said(b"hello there\r\n").contains("ringkv get"));
    assert_eq!(said(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"), "", "nobody could read it inside TLS");
}

/// Whether `count` files may be open. If not, the test is skipped.
fn may_open(count: u64) -> bool {
    let enough = host::raise_nofile().is_ok_and(|most| most >= count);
    if !enough {
        crate::skip::skip(&format!("fewer than {count} files may be open"));
    }
    enough
}

#[test]
fn idle_and_half_open_connections_by_the_thousand_cost_little_and_the_silent_are_cut() {
    if !may_open(2600) {
        return;
    }
    let folder = Folder::new();
    let (mut node, before) = served(&folder);
    let begin = hello(1, 1);
    let mut silent: Vec<TcpStream> = (0..700).map(|_| node.connect()).collect();
    let mut half: Vec<TcpStream> = (0..700)
        .map(|number| {
            let mut stream = node.connect();
            stream.write_all(&begin[..number % begin.len()]).unwrap();
            stream
        })
        .collect();
    let idle: Vec<TcpStream> = (0..600).map(|_| greeted(&node)).collect();
    assert_well(&mut node, before, 64 * MIB);
    let wait = Duration::from_millis(HELLO_MS_MAX) + Duration::from_secs(20);
    for stream in silent.iter_mut().chain(&mut half) {
        stream.set_read_timeout(Some(wait)).unwrap();
        assert_eq!(until_closed(stream), b"", "whoever says no hello is cut without a word");
    }
    assert_well(&mut node, before, 64 * MIB);
    let mut last = idle.into_iter().next_back().expect("600 of them");
    last.write_all(&request(2, Command::Ping)).unwrap();
    assert_eq!(answers(&mut last, 1)[0].1, 2, "idle ones are kept");
    drop(last);
    assert!(becomes(PATIENCE, || node.metric("ringkv_connections") == 0.0), "{} stay", node.metric("ringkv_connections"));
}

#[test]
fn connections_that_come_and_go_leave_nothing() {
    let folder = Folder::new();
    let (mut node, _) = served(&folder);
    let round = |node: &Node| (0..1500).for_each(|number| if number % 2 == 0 { drop(greeted(node)) } else { drop(node.connect()) });
    round(&node);
    let before = node.rss_bytes();
    round(&node);
    round(&node);
    assert_well(&mut node, before, 16 * MIB);
}

#[test]
fn a_client_that_never_reads_stops_itself_and_holds_little() {
    let folder = Folder::new();
    let (mut node, before) = served(&folder);
    let mut client = node.client();
    client.put(b"large", &vec![9; 1 << 20]).unwrap();
    let get = request(3, Command::Get { key: b"large" });
    let mut deaf: Vec<TcpStream> = (0..4).map(|_| greeted(&node)).collect();
    for stream in &mut deaf {
        stream.set_write_timeout(Some(Duration::from_millis(300))).unwrap();
        // 5,000 answers of 1 MiB each, of which none is read.
        for _ in 0..5_000 {
            if stream.write_all(&get).is_err() {
                break;
            }
        }
    }
    // They never read, so each answer shows that this client does not wait for them.
    (0..200).for_each(|_| assert!(client.get(b"large").unwrap().is_some()));
    // Each may have 4,096 requests waiting, and some MiB of answers.
    let now = node.rss_bytes();
    assert!(now < before + 128 * MIB, "it grew from {} to {} MiB", before / MIB, now / MIB);
    assert_well(&mut node, before, 128 * MIB);
    drop(deaf);
    assert!(becomes(PATIENCE, || node.metric("ringkv_connections") <= 1.0), "they are gone when they end");
    assert_well(&mut node, before, 128 * MIB);
}

#[test]
fn large_values_sent_slowly_hold_only_what_has_come() {
    let folder = Folder::new();
    let (mut node, before) = served(&folder);
    let value = vec![5; 8 << 20];
    let write = WriteOptions::default();
    let frame = request(4, Command::Put(Put { key: b"slow", value: &value, ttl_ms: 0, condition: Condition::Always, write }));
    let mut slow: Vec<TcpStream> = (0..20).map(|_| greeted(&node)).collect();
    for stream in &mut slow {
        stream.write_all(&frame[..30_000]).unwrap();
    }
    assert_well(&mut node, before, 32 * MIB);
    for stream in slow.iter_mut().take(2) {
        stream.write_all(&frame[30_000..]).unwrap();
        let answer = answers(stream, 1).pop().expect("an answer");
        assert!(matches!(decode_reply(answer.0, &answer.2), Ok(Reply::Done { .. })), "the rest may come later");
    }
    assert!(node.client().get(b"slow").unwrap().expect("stored").value == value);
}

#[test]
fn many_keys_of_two_cores_asked_for_by_clients_that_never_read_hold_little() {
    let cores = two_cores().unwrap_or_else(one_core);
    // Enough that the four may hold what they may: with less they are cut.
    let mut node = Node::fresh(&["--cores", &cores, "--memory", "1GiB"]);
    let names: Vec<Vec<u8>> = (0..64u32).map(|key| key.to_le_bytes().to_vec()).collect();
    let keys: Vec<&[u8]> = names.iter().map(|key| &key[..]).collect();
    let mut client = node.client();
    keys.iter().for_each(|key| _ = client.put(key, &vec![key[0]; 32 * 1024]).unwrap());
    client.multi_get(&keys).unwrap();
    let before = node.rss_bytes();
    // 60 answers of 2 MiB for each of four.
    let mut deaf: Vec<TcpStream> = (0..4).map(|_| greeted(&node)).collect();
    let asked: Vec<u8> = (0..60).flat_map(|id| request(id, Command::MultiGet { keys: List::Borrowed(&keys) })).collect();
    deaf.iter_mut().for_each(|stream| stream.write_all(&asked).unwrap());
    let by = Instant::now() + Duration::from_secs(3);
    while Instant::now() < by {
        let grown = node.rss_bytes().saturating_sub(before);
        assert!(grown < 96 * MIB, "it grew by {} MiB", grown / MIB);
        std::thread::sleep(Duration::from_millis(20));
    }
    let found = client.multi_get(&keys).unwrap();
    assert!(found.iter().zip(&names).all(|(found, key)| found.as_ref().is_some_and(|found| found.1 == vec![key[0]; 32 * 1024])));
    // What they asked for is answered when they read: with the values, or that it is too late.
    for stream in &mut deaf {
        let said = answers(stream, 60);
        let ids: BTreeSet<u64> = said.iter().map(|(_, id, _)| *id).collect();
        assert_eq!((said.len(), ids.len()), (60, 60), "{:?}", said.iter().map(|(kind, id, _)| (*kind, *id)).collect::<Vec<_>>());
        for (kind, _, body) in &said {
            match decode_reply(*kind, body) {
                Ok(Reply::Values(_)) => {}
                Ok(Reply::Error(error)) => assert_eq!(error.code, ErrorCode::DeadlinePassed),
                other => panic!("{other:?}"),
            }
        }
    }
    node.assert_alive();
}

#[test]
fn half_sent_requests_of_many_connections_hold_little_and_lock_nobody_out() {
    let mut node = Node::fresh(&["--cores", &one_core(), "--memory", "64MiB"]);
    let mut client = node.client();
    (0..2000u32).for_each(|key| _ = client.put(&key.to_le_bytes(), &[7; 1000]).unwrap());
    let before = node.rss_bytes();
    let value = vec![5; 1 << 20];
    let put = Put { key: b"large", value: &value, ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
    let frame = request(4, Command::Put(put));
    let mut half: Vec<TcpStream> = (0..300).map(|_| greeted(&node)).collect();
    for stream in &mut half {
        // What is not taken in stays with the kernel, or with this side.
        stream.set_nonblocking(true).unwrap();
        let mut sent = 0;
        while let Ok(bytes) = stream.write(&frame[sent..frame.len() - 100]) {
            sent += bytes;
            if sent == frame.len() - 100 {
                break;
            }
        }
        stream.set_nonblocking(false).unwrap();
    }
    // 300 MiB were sent; small requests go on as if nothing were. Until its receive pauses, a connection may hold some 512 KiB in chunks
    // (README, known limits).
    assert_well(&mut node, before, 300 * MIB / 2 + 64 * MIB);
    // A large one behind them all stays connected, and has its turn.
    let mut honest = greeted(&node);
    honest.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    honest.set_write_timeout(Some(Duration::from_secs(120))).unwrap();
    honest.write_all(&frame).unwrap();
    let said = answers(&mut honest, 1).pop().expect("it is answered");
    assert!(matches!(decode_reply(said.0, &said.2), Ok(Reply::Done { .. })));
    assert_well(&mut node, before, 300 * MIB / 2 + 64 * MIB);
    // Those that held up others were told, and ended.
    assert!(becomes(PATIENCE, || node.metric("ringkv_connections_cut_total") > 0.0));
    half.iter().for_each(|stream| stream.set_nonblocking(true).unwrap());
    let first_told = || half.iter().position(|stream| stream.peek(&mut [0]).is_ok_and(|bytes| bytes > 0));
    assert!(becomes(PATIENCE, || first_told().is_some()));
    let at = first_told().expect("just seen");
    let mut told = half.swap_remove(at);
    told.set_nonblocking(false).unwrap();
    assert_eq!(error_code(&until_closed(&mut told)), ErrorCode::Overloaded);
    assert!(client.get(b"large").unwrap().expect("stored").value == value);
}
