//! MIGRATE: keys that go to another node, and what becomes of them where that does not take them.

use crate::common::typed::Typed;
use crate::common::{Folder, Node};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::channel;

fn talk(client: &mut Typed, lines: &[(&str, &str)]) {
    for (line, answer) in lines {
        assert_eq!(client.ask(line), *answer, "{line}");
    }
}

#[test]
fn keys_of_all_types_go_to_another_node_with_their_time() {
    let (folder, other) = (Folder::new(), Folder::new());
    let password = other.file("password", "sesame");
    let from = Node::start(&folder.data(), &[]);
    let to = Node::start(&other.data(), &["--redis-password-file", password.to_str().expect("plain names")]);
    let (mut here, mut there) = (Typed::connect(from.redis), Typed::connect(to.redis));
    let migrate = |rest: &str| format!("migrate 127.0.0.1 {} {rest}", to.redis.port());
    talk(&mut there, &[("auth sesame", "+OK"), ("select 3", "+OK"), ("set taken old", "+OK")]);
    talk(
        &mut here,
        &[
            ("set string text ex 1000", "+OK"),
            ("hset hash a 1 b 2", ":2"),
            ("rpush list a b c", ":3"),
            ("sadd set a", ":1"),
            ("zadd scores 1 a 2 b", ":2"),
            ("xadd stream 5-1 a 1", "5-1"),
            ("mset taken new stays 1", "+OK"),
        ],
    );
    assert_eq!(here.ask(&migrate("string 3 1000")), "-ERR Target instance replied with error: NOAUTH Authentication required.");
    assert!(here.ask(&migrate("string 3 1000 auth wrong")).starts_with("-ERR Target instance replied with error: WRONGPASS"));
    assert_eq!(here.ask(&migrate("string 99 1000 auth sesame")), "-ERR Target instance replied with error: ERR DB index is out of range");
    assert_eq!(here.ask(&migrate("nope 3 1000 auth sesame")), "+NOKEY");
    assert_eq!(here.ask("dbsize"), ":8");
    assert_eq!(here.ask(&migrate("string 3 1000 auth2 default sesame")), "+OK");
    // One that is refused holds up no other.
    let busy = "-ERR Target instance replied with error: BUSYKEY Target key name already exists.";
    assert_eq!(here.ask(&migrate("\"\" 3 1000 auth sesame keys hash list taken nope set scores stream")), busy);
    assert_eq!(here.ask("keys *").split(' ').count(), 2, "taken, and what nobody sent");
    assert_eq!(here.ask(&migrate("taken 3 1000 copy replace auth sesame")), "+OK");
    talk(&mut here, &[("mget taken stays", "[new 1]")]);
    assert!(there.ask("pttl string").trim_start_matches(':').parse::<u64>().is_ok_and(|left_ms| left_ms <= 1_000_000));
    talk(
        &mut there,
        &[
            ("get string", "text"),
            ("hgetall hash", "[a 1 b 2]"),
            ("lrange list 0 -1", "[a b c]"),
            ("smembers set", "[a]"),
            ("zrange scores 0 -1 withscores", "[a 1 b 2]"),
            ("xrange stream - +", "[[5-1 [a 1]]]"),
            ("get taken", "new"),
            ("dbsize", ":7"),
        ],
    );
    // More than are sent together.
    let names: Vec<String> = (0..1000).map(|at| format!("k{at}")).collect();
    assert_eq!(here.ask(&format!("mset {}", names.iter().map(|name| format!("{name} {name}")).collect::<Vec<_>>().join(" "))), "+OK");
    assert_eq!(here.ask(&migrate(&format!("\"\" 3 1000 auth sesame keys {}", names.join(" ")))), "+OK");
    assert_eq!((here.ask("dbsize"), there.ask("dbsize"), there.ask("get k999")), (":2".into(), ":1007".into(), "k999".into()));
    talk(&mut here, &[("multi", "+OK")]);
    assert_eq!(here.ask(&migrate("stays 3 1000")), "-ERR MIGRATE is not supported inside a transaction");
    assert!(here.ask("exec").starts_with("-EXECABORT"));
}

/// A server that reads so many requests, answers each with the next of these, and then ends the connection.
fn target(answers: &'static [&'static str]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it has one");
    std::thread::spawn(move || {
        let (stream, _) = listener.accept().expect("a client");
        let mut reader = BufReader::new(stream);
        for answer in answers {
            read_request(&mut reader);
            reader.get_mut().write_all(answer.as_bytes()).expect("it is read");
        }
    });
    address
}

/// The words of a request.
fn read_request(reader: &mut impl BufRead) -> Vec<String> {
    let number = |reader: &mut dyn BufRead| {
        let mut line = String::new();
        reader.read_line(&mut line).expect("a line");
        line[1..].trim_end().parse::<usize>().expect("a number")
    };
    let words = number(reader);
    let mut word = |_| {
        let mut text = vec![0; number(reader) + 2];
        reader.read_exact(&mut text).expect("a word");
        String::from_utf8_lossy(&text[..text.len() - 2]).into_owned()
    };
    (0..words).map(&mut word).collect()
}

#[test]
fn no_key_goes_before_the_target_has_said_ok() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    let reading = "-IOERR error or timeout reading to target instance";
    for (answers, said, left) in [
        (&[][..], reading, ":3"),
        (&["+OK\r\n"], reading, ":3"),
        (&["+OK\r\n", "+O"], reading, ":3"),
        (&["+OK\r\n", ":1\r\n"], reading, ":3"),
        (&["+OK\r\n", "+OK\r\n", "-ERR full\r\n"], "-ERR Target instance replied with error: ERR full", ":2"),
        (&["+OK\r\n", "+OK\r\n"], reading, ":2"),
        (&["+OK\r\n", "+OK\r\n", "+OK\r\n", "+OK\r\n"], "+OK", ":0"),
    ] {
        talk(&mut client, &[("mset a 1 b 2 c 3", "+OK")]);
        let port = target(answers).port();
        assert_eq!(client.ask(&format!("migrate 127.0.0.1 {port} \"\" 0 5000 keys a b c")), said, "{answers:?}");
        assert_eq!(client.ask("dbsize"), left, "{answers:?}");
    }
    // By its name.
    let port = target(&["+OK\r\n", "+OK\r\n"]).port();
    talk(&mut client, &[("set a 1", "+OK"), (&format!("migrate localhost {port} a 0 5000"), "+OK"), ("exists a", ":0")]);
    talk(&mut client, &[("set a 1", "+OK"), ("migrate 127.0.0.1 0 a 0 10", "-IOERR error or timeout connecting to the client")]);
}

#[test]
fn who_writes_to_a_key_that_goes_loses_nothing_and_readers_go_on() {
    let node = Node::fresh(&[]);
    let [mut client, mut writer, mut reader] = [(); 3].map(|()| Typed::connect(node.redis));
    talk(&mut client, &[("set a old", "+OK")]);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("it has one").port();
    let ((arrived, has_arrived), (go_on, may_go_on)) = (channel(), channel::<()>());
    let target = std::thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().expect("a client").0);
        assert_eq!(read_request(&mut stream), ["SELECT", "0"]);
        stream.get_mut().write_all(b"+OK\r\n").expect("it is read");
        assert_eq!(read_request(&mut stream)[..3], ["RESTORE", "a", "0"]);
        arrived.send(()).expect("the test waits");
        may_go_on.recv().expect("the test says so");
        stream.get_mut().write_all(b"+OK\r\n").expect("it is read");
    });
    client.send(&format!("migrate 127.0.0.1 {port} a 0 30000"));
    has_arrived.recv().expect("the key comes");
    writer.send("set a new");
    talk(&mut reader, &[("get a", "old")]);
    go_on.send(()).expect("the target waits");
    assert_eq!((client.answer(), writer.answer(), reader.ask("get a")), ("+OK".into(), "+OK".into(), "new".into()));
    target.join().expect("it got what it expects");
}

#[test]
fn bitmaps_documents_and_filters_go_to_another_node() {
    let (folder, other) = (Folder::new(), Folder::new());
    let (from, to) = (Node::start(&folder.data(), &[]), Node::start(&other.data(), &[]));
    Typed::connect(from.redis).dialogue(&format!(
        "setbit bits 200000000 1 -> :0; json.set doc $ [1] -> +OK; bf.insert seen capacity 1000000 items a -> [:1]; \
         migrate 127.0.0.1 {} \"\" 0 60000 keys bits doc seen -> +OK; dbsize -> :0",
        to.redis.port()
    ));
    Typed::connect(to.redis).dialogue("bitpos bits 1 -> :200000000; json.get doc -> [1]; bf.mexists seen a b -> [:1 :0]");
}
