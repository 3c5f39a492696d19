//! Fields of hashes that expire.

use super::Typed;
use crate::common::{Folder, Node};

#[test]
fn fields_expire_by_themselves_and_tell_also_after_a_restart() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    let many = |what: &dyn Fn(i32) -> String| (0..2_000).map(what).collect::<Vec<_>>().join(" ");
    for key in ["now", "later"] {
        assert_eq!(client.ask(&format!("hset {key} {}", many(&|at| format!("f{at} {at}")))), ":2000");
    }
    let names = many(&|at| format!("f{at}"));
    assert!(client.ask(&format!("hpexpire later 1 fields 1999 {}", names.rsplit_once(' ').expect("many").0)).starts_with("[:1 :1"));
    node.kill();

    let node = Node::start(&folder.data(), &[]);
    let (mut client, mut listener) = (Typed::connect(node.redis), Typed::connect(node.redis));
    // Nobody sees them, whether they are removed yet or not.
    assert_eq!((client.ask("hlen later"), client.ask("hgetall later")), (":1".to_owned(), "[f1999 1999]".to_owned()));
    assert_eq!(client.ask("config set notify-keyspace-events Egh"), "+OK");
    assert_eq!(listener.ask("subscribe __keyevent@0__:del"), "[subscribe __keyevent@0__:del :1]");
    assert!(client.ask(&format!("hpexpire now 20 fields 2000 {names}")).starts_with("[:1 :1"));
    assert_eq!(listener.answer(), "[message __keyevent@0__:del now]", "its last field has gone");
    assert_eq!((client.ask("exists now"), client.ask("dbsize")), (":0".to_owned(), ":1".to_owned()));
    assert_eq!(
        (client.ask("flushdb"), client.ask("hset now a 1"), client.ask("hpttl now fields 1 a")),
        ("+OK".into(), ":1".into(), "[:-1]".into())
    );
}
