//! A node under a service manager: what it says on the socket that `NOTIFY_SOCKET` names, and when.

use crate::common::{BINARY, Folder, Node, PATIENCE, Process};
use std::os::unix::net::UnixDatagram;

#[test]
fn a_manager_hears_that_the_node_serves_lives_and_ends() {
    let folder = Folder::new();
    let path = std::env::temp_dir().join(format!("ringkv-manager-{}", std::process::id()));
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    let heard = || {
        let mut buffer = [0; 512];
        let bytes = manager.recv(&mut buffer).expect("the node says a word in time");
        String::from_utf8_lossy(&buffer[..bytes]).into_owned()
    };
    let mut node = Process::spawn(Node::command(BINARY, &folder.data(), &[]).env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "1000000"));
    let ready = heard();
    let native = ready.strip_prefix("READY=1\nSTATUS=serving, native=").and_then(|rest| rest.split(' ').next());
    std::net::TcpStream::connect(native.unwrap_or_else(|| panic!("not ready: {ready}"))).expect("it serves when it says so");
    assert_eq!([heard(), heard()], ["WATCHDOG=1", "WATCHDOG=1"], "the core turns");
    assert_eq!(node.stop().code, 0);
    let last = std::iter::repeat_with(heard).find(|word| word != "WATCHDOG=1");
    assert_eq!(last.as_deref(), Some("STOPPING=1"));
    std::fs::remove_file(path).unwrap();
}
