//! `ringkv config`, and hints for mistyped command lines.

use crate::common::{Ended, Folder, free_port, run};
use ringkv::config::exit;
use std::path::Path;

fn config(flag: &str, file: &Path) -> Ended {
    run(&["config", flag, file.to_str().expect("plain names")])
}

#[test]
fn a_redis_conf_becomes_a_file_that_passes_the_check() {
    let folder = Folder::new();
    std::fs::write(folder.path().join("more.conf"), b"# f\xfcr uns\nmaxmemory 2GB\n").expect("a file");
    let text = "\u{feff}# mine\r\nbind 127.0.0.1 -::1\r\nPort \"6380\"\r\nsave 900 1\r\nmasterauth hunter2\r\ninclude more*.conf\r\n";
    let ended = config("--from-redis", &folder.file("redis.conf", text));
    assert!(ended.code == exit::CLEAN && ended.err.contains("4 taken, 2 not needed, 0 without"), "{ended:?}");
    assert!(ended.out.contains("\nredis-maxmemory = \"2GiB\"\nredis-port = 6380\n") && !ended.out.contains("hunter2"), "{ended:?}");
    assert_eq!(config("--check", &folder.file("node.toml", &ended.out)).code, exit::CLEAN);

    let ended = config("--from-redis", &folder.file("redis.conf", "port 1\nloadmodule json.so\n"));
    assert!(ended.code == exit::FAILED && ended.err.contains("redis.conf:2 loadmodule: no equal"), "{ended:?}");
    let ended = config("--from-redis", &folder.file("redis.conf", "port 1\nmaxmemory much\n"));
    assert!(ended.code == exit::CONFIG && ended.err.contains("redis.conf:2: maxmemory needs a size"), "{ended:?}");
}

#[test]
fn the_check_refuses_what_a_node_would_and_starts_nothing() {
    let folder = Folder::new();
    for (text, said) in [
        ("prot = 1", "did you mean port?"),
        ("port = 7\nadmin-port = 7", "both 7"),
        ("secret-file = /nowhere/secret", "secret-file cannot be read"),
        ("aclfile = /nowhere/users", "aclfile cannot be read"),
        ("requirepass hunter2", "--from-redis"),
        ("requirepass = \"hunter2\"", "redis-password-file"),
    ] {
        let ended = config("--check", &folder.file("node.toml", text));
        assert!(ended.code == exit::CONFIG && ended.err.contains(said) && !ended.err.contains("hunter2"), "{ended:?}");
    }
    let ended = config("--check", &folder.file("node.toml", &format!("data = {}", folder.data().display())));
    assert!(ended.code == exit::CLEAN && ended.out.contains("is valid") && !folder.data().exists(), "{ended:?}");
}

#[test]
fn hints_name_what_was_meant() {
    let port = free_port().to_string();
    for (line, said) in [
        (&["--dir", "x"][..], "did you mean --data?"),
        (&["get", "k", "--prot", "1"], "did you mean --port?"),
        (&["save"], "ringkv export"),
        (&["--port", &port, "call", "exists", "k", "--port", "7500"], &format!("--port is sent to 127.0.0.1:{port} as a word")),
    ] {
        let ended = run(line);
        assert!(ended.err.contains(said), "{ended:?}");
    }
}
