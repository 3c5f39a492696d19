//! A real node ends its TLS connections with `close_notify`: on every port, with both drivers, and however the end comes about.
//! Its cores share the handshakes.

use crate::common::{Folder, Node, PATIENCE, run};
use ringkv::io::host::read_pem;
use ringkv::tls::session::{Session, Trust};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// A client that sees how its connection ends.
struct Secured {
    stream: TcpStream,
    session: Session,
    received: Vec<u8>,
}

impl Secured {
    fn connect(trust: &Trust, address: SocketAddr) -> Secured {
        let mut client = Secured::almost_connect(trust, address);
        client.send("");
        client
    }

    /// The handshake's last message leaves with the next `send`.
    fn almost_connect(trust: &Trust, address: SocketAddr) -> Secured {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut client = Secured { stream, session: Session::client(trust, "localhost").unwrap(), received: Vec::new() };
        while client.session.is_handshaking() {
            client.send("");
            assert!(client.receive(), "the handshake ends early");
        }
        client
    }

    /// Sends a text and `close_notify` in one segment. The TCP connection stays open.
    fn end_with(mut self, text: &str) -> Secured {
        let mut sealed = Vec::new();
        self.session.seal(text.as_bytes(), &mut sealed).unwrap();
        self.session.end();
        self.session.seal(b"", &mut sealed).unwrap();
        self.stream.write_all(&sealed).unwrap();
        self
    }

    fn send(&mut self, text: &str) {
        let mut sealed = Vec::new();
        self.session.seal(text.as_bytes(), &mut sealed).unwrap();
        self.stream.write_all(&sealed).unwrap();
    }

    /// False: the stream has ended.
    fn receive(&mut self) -> bool {
        let mut buffer = [0; 4096];
        let bytes = self.stream.read(&mut buffer).unwrap_or(0);
        self.session.open(&buffer[..bytes], &mut self.received).unwrap();
        bytes > 0
    }

    /// Sends a request and reads until the answer has this text.
    fn ask(mut self, request: &str, wanted: &str) -> Secured {
        self.send(request);
        while !String::from_utf8_lossy(&self.received).contains(wanted) {
            assert!(self.receive(), "{request}: {}", self.received.escape_ascii());
        }
        self.received.clear();
        self
    }

    fn ends_in_order(mut self) -> bool {
        while !self.session.has_ended() && self.receive() {}
        self.session.has_ended()
    }
}

fn every_end_has_close_notify(driver: &str) {
    let folder = Folder::new();
    let (certs, own) = (folder.path().join("certs"), folder.path().join("certs/localhost"));
    assert_eq!(run(&["certs", "--dir", certs.to_str().unwrap(), "localhost"]).code, 0);
    let trust = Trust::new(&read_pem("ca", &certs.join("ca.crt")).unwrap(), None).unwrap();
    let flags = ["--tls-dir", own.to_str().unwrap(), "--redis-cluster-port", "0", "--vnodes", "16", "--io", driver];
    let node = Node::start(&folder.data(), &flags);
    let connect = |address| Secured::connect(&trust, address);
    let known = |address| connect(address).ask("ping\r\n", "+PONG");

    for port in [node.redis, node.slots] {
        assert!(connect(port).ask("quit\r\n", "+OK").ends_in_order(), "QUIT");
        assert!(connect(port).ask("*1\r\n$x\r\n", "Protocol error").ends_in_order(), "a protocol error");
    }
    let victim = known(node.redis).ask("acl setuser ada on >a +@all\r\n", "+OK").ask("auth ada a\r\n", "+OK");
    let admin = known(node.redis).ask("acl deluser ada\r\n", ":1");
    assert!(victim.ends_in_order(), "its user is deleted");
    let victim = known(node.redis).ask("subscribe news\r\n", ":1");
    let admin = admin.ask("client kill type pubsub\r\n", ":1");
    assert!(victim.ends_in_order(), "CLIENT KILL");
    assert!(connect(node.native).ask(&"no frame ".repeat(8), "").ends_in_order(), "a bad hello");
    assert!(connect(node.admin).ask("GET /health HTTP/1.0\r\n\r\n", " 200 ").ends_in_order(), "the page");
    for port in [node.native, node.redis, node.slots] {
        assert!(connect(port).end_with("").ends_in_order(), "the client has ended first");
        assert!(Secured::almost_connect(&trust, port).end_with("").ends_in_order(), "the client has ended with its handshake");
    }
    assert!(known(node.redis).end_with("ping\r\n").ask("", "+PONG").ends_in_order(), "the client has ended with a request");
    assert!(known(node.redis).end_with("blpop list 0\r\n").ends_in_order(), "the client has ended with a request that blocks");

    let page = connect(node.admin).ask("GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n", " 200 ");
    let open = [admin, known(node.slots), known(node.redis).ask("ping\r\nblpop list 0\r\n", "+PONG"), page];
    assert_eq!(node.stop().code, 0);
    assert_eq!(open.map(Secured::ends_in_order), [true; 4], "the node stops");
}

#[test]
fn with_the_default_driver() {
    every_end_has_close_notify("auto");
}

#[test]
fn with_epoll() {
    every_end_has_close_notify("epoll");
}

#[test]
fn all_cores_take_handshakes() {
    let folder = Folder::new();
    let (certs, own) = (folder.path().join("certs"), folder.path().join("certs/localhost"));
    assert_eq!(run(&["certs", "--dir", certs.to_str().unwrap(), "localhost"]).code, 0);
    let trust = Trust::new(&read_pem("ca", &certs.join("ca.crt")).unwrap(), None).unwrap();
    let node = Node::start(&folder.data(), &["--tls-dir", own.to_str().unwrap(), "--vnodes", "16", "--cores", "0,1"]);
    for count in 1..=6 {
        Secured::connect(&trust, node.redis).ask("incr count\r\n", &format!(":{count}"));
    }
    for _ in 0..6 {
        assert!(Secured::connect(&trust, node.native).ask(&"no frame ".repeat(8), "").ends_in_order());
    }
    while node.metric("ringkv_tls_greetings_total") < 12.0 {
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    assert!(node.ask("/metrics").1.contains("ringkv_tls_greetings_total{core=\"1\"} 6\n"));
}
