//! Clients that do not read, or not yet: nobody waits for ever, and nobody is forgotten on an open connection.

use crate::common::Node;
use crate::common::typed::Typed;
use std::io::{Read, Write};
use std::time::Duration;

#[test]
fn a_pipeline_is_answered_though_its_first_answer_is_read_after_the_last_command_was_written() {
    const GETS: usize = 40_000;
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    let value = "x".repeat(500);
    assert_eq!(client.ask(&format!("set key {value}")), "+OK");
    let stream = client.reader.get_mut();
    stream.set_write_timeout(Some(Duration::from_secs(30))).unwrap();
    stream.write_all(&b"get key\r\n".repeat(GETS)).expect("the node reads on");
    stream.write_all(&b"set other 1\r\n".repeat(GETS)).expect("the node reads on");
    let mut answers = vec![0; GETS * format!("$500\r\n{value}\r\n").len()];
    client.reader.read_exact(&mut answers).expect("all answers");
    assert!(answers.ends_with(format!("{value}\r\n").as_bytes()));
    (0..GETS).for_each(|_| assert_eq!(client.answer(), "+OK"));
}

#[test]
fn a_subscriber_past_its_limit_is_disconnected_and_may_subscribe_again() {
    let node = Node::fresh(&[]);
    let (mut deaf, mut client) = (Typed::connect(node.redis), Typed::connect(node.redis));
    let limits = "normal 0 0 0 slave 268435456 67108864 60 pubsub 1048576 8388608 60";
    assert_eq!(client.ask("config set client-output-buffer-limit \"pubsub 1mb 8mb 60\""), "+OK");
    assert_eq!(client.ask("config get client-output-buffer-limit"), format!("[client-output-buffer-limit {limits}]"));
    assert_eq!(deaf.ask("subscribe news"), "[subscribe news :1]");
    // Beside the limit, the sockets hold some megabytes.
    let publish = format!("publish news {}", "x".repeat(60_000));
    let heard = (0..1000).take_while(|_| client.ask(&publish) == ":1").count();
    assert!((15..1000).contains(&heard), "{heard} messages were heard");
    let mut rest = Vec::new();
    let _ = deaf.reader.read_to_end(&mut rest);
    let mut again = Typed::connect(node.redis);
    assert_eq!((again.ask("subscribe news"), client.ask("publish news hello")), ("[subscribe news :1]".to_owned(), ":1".to_owned()));
    assert_eq!(again.answer(), "[message news hello]");
}
