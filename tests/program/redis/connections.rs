//! What ends a connection, and what the client is told before.

use crate::common::Node;
use crate::common::typed::Typed;
use ringkv::client::{Client, ClientConfig, ClientError};
use std::io::{Read, Write};

#[test]
fn a_native_client_is_told_at_once_where_it_is() {
    let node = Node::fresh(&[]);
    let lost = ClientConfig { addresses: vec![node.redis.to_string()], ..node.config() };
    let Err(ClientError::Failed { message, .. }) = Client::connect(lost) else { panic!("it is no native port") };
    assert_eq!(message, format!("this port is for Redis clients; connect to port {}", node.native.port()));
    let admin = ClientConfig { addresses: vec![node.admin.to_string()], retries: 0, ..node.config() };
    let why = Client::connect(admin).err().expect("it is no native port").to_string();
    assert!(why.contains("HTTP"), "{why}");
}

#[test]
fn what_a_web_page_posts_is_not_carried_out() {
    let node = Node::fresh(&[]);
    let requests = ["POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\nset a 1\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\n\r\nset a 1\r\n"];
    for (request, piece) in requests.into_iter().flat_map(|request| [(request, 3), (request, request.len())]) {
        let mut page = Typed::connect(node.redis);
        page.reader.get_mut().set_nodelay(true).unwrap();
        // The node may have closed it by then.
        let _ = request.as_bytes().chunks(piece).try_for_each(|piece| page.reader.get_mut().write_all(piece));
        let mut said = Vec::new();
        let _ = page.reader.read_to_end(&mut said);
        assert!(!said.windows(3).any(|word| word == b"+OK"), "{}", String::from_utf8_lossy(&said));
    }
    assert_eq!(Typed::connect(node.redis).ask("get a"), "$-1");
}

#[test]
fn a_request_that_is_too_large_is_refused_in_words_while_the_client_still_sends() {
    let node = Node::fresh(&[]);
    for (head, rest, why) in [
        ("*1048577\r\n", "$1\r\na\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*2\r\n$3\r\nGET\r\n$999999999\r\n", "aaaaaaa", "-ERR Protocol error: invalid bulk length"),
    ] {
        let mut client = Typed::connect(node.redis);
        client.reader.get_mut().write_all(&[head.as_bytes(), &rest.as_bytes().repeat(1_048_577)].concat()).expect("the node listens on");
        assert_eq!(client.answer(), why);
        assert_eq!(client.reader.read(&mut [0]).unwrap(), 0, "the connection ends");
    }
}
