//! Files of Redis and Sentinel, and the settings that they become.

use super::*;

impl Files for Vec<(&str, &str)> {
    fn read(&self, path: &Path) -> Result<String, String> {
        self.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()).ok_or(format!("no {}", path.display()))
    }

    fn names(&self, folder: &Path) -> Vec<String> {
        self.iter().filter_map(|(name, _)| Some(Path::new(name).strip_prefix(folder).ok()?.display().to_string())).collect()
    }
}

/// Converts the first `count` files for a node that has the settings of Sentinel.
fn converted(files: Vec<(&str, &str)>, count: usize) -> Result<Converted, String> {
    let mut known = crate::command::settings();
    known.extend(["sentinel-port", "sentinel-name", "sentinel-open", "unixsocket", "announce"].map(str::to_owned));
    convert_to(known, &files[..count].iter().map(|(name, _)| PathBuf::from(name)).collect::<Vec<_>>(), &files)
}

fn settings(done: &Converted) -> String {
    done.text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect::<Vec<_>>().join("; ").replace('"', "")
}

#[test]
fn lines_become_settings_or_have_no_equal() {
    for (text, wanted, no_equal) in [
        ("", "host = 127.0.0.1; redis-port = 6379", 0),
        ("bind * -::*\nprotected-mode no\nport 1\nPORT 2", "host = 0.0.0.0; insecure = true; redis-port = 2", 0),
        ("bind 127.0.0.1 10.0.0.1", "host = 10.0.0.1; redis-port = 6379; secret-file = /etc/ringkv/secret", 1),
        ("maxmemory 1g\ntimeout 9", "host = 127.0.0.1; idle-seconds = 9; redis-maxmemory = 1000000000; redis-port = 6379", 0),
        ("maxmemory 2GB\nmaxmemory-policy odd\ndatabases 17", "host = 127.0.0.1; redis-maxmemory = 2GiB; redis-port = 6379", 2),
        ("appendfsync no\nappendonly yes", "host = 127.0.0.1; redis-durability = interval; redis-port = 6379", 0),
        ("slowlog-max-len 128\nlua-time-limit 9\ntls-cert-file c", "host = 127.0.0.1; redis-port = 6379", 1),
        ("port 0\ntls-port 7\ntls-key-file k", "host = 127.0.0.1; redis-port = 7; tls-key = k; tls-plain = never", 0),
        ("slave-announce-port 8\nslave-announce-ip db1", "announce = db1,redis=8; host = 127.0.0.1; redis-port = 6379", 0),
    ] {
        let done = converted(vec![("r", text)], 1).unwrap();
        assert_eq!((&settings(&done)[..], done.no_equal), (wanted, no_equal), "{text}");
        assert_eq!(done.taken + done.not_needed + done.no_equal, text.lines().count());
    }
    let done = convert_to(Vec::new(), &["r".into()], &vec![("r", "unixsocket /s")]).unwrap();
    assert_eq!(done.warnings, ["r:1 unixsocket: no equal: this ringkv has no setting `unixsocket`"]);
}

#[test]
fn a_promise_of_safety_is_never_dropped_in_silence() {
    for (name, harmless, promise) in [
        ("replica-serve-stale-data", "yes", "no"),
        ("slave-serve-stale-data", "yes", "NO"),
        ("min-replicas-to-write", "0", "1"),
        ("min-slaves-to-write", "0", "2"),
        ("replica-priority", "10", "0"),
        ("cluster-slave-no-failover", "no", "yes"),
        ("aof-load-truncated", "yes", "no"),
        ("tls-protocols", "\"TLSv1.2 TLSv1.3\"", "TLSv1.3"),
        ("tls-ciphersuites", "\"\"", "TLS_AES_256_GCM_SHA384"),
    ] {
        let no_equal = |value| converted(vec![("r", &format!("port 0\ntls-port 7\n{name} {value}"))], 1).unwrap().no_equal;
        assert_eq!([harmless, promise].map(no_equal), [0, 1], "{name}");
    }
}

#[test]
fn a_sentinel_adds_its_port_and_its_name() {
    let sentinel = "dir /tmp\nSENTINEL monitor shop 10.0.0.1 6379 2\nsentinel auth-pass shop x\nsentinel monitor other 10.0.0.1 6380 2";
    let done = converted(vec![("s", sentinel), ("r", "requirepass x\ndir /var/lib/redis")], 2).unwrap();
    let wanted = "data = /var/lib/ringkv; host = 0.0.0.0; redis-port = 6379; secret-file = /etc/ringkv/secret; sentinel-name = shop; \
                  sentinel-open = true; sentinel-port = 26379";
    assert_eq!((&settings(&done)[..], done.no_equal), (wanted, 1));
}

#[test]
fn included_files_are_read_in_their_place() {
    let main = ("/e/r", "port 1\ninclude /e/d/*.conf\ninclude last");
    let files = vec![main, ("/e/d/a.conf", "port 2\ntimeout 3"), ("/e/d/b.old", "timeout 4"), ("/e/last", "port 5")];
    assert_eq!(settings(&converted(files, 1).unwrap()), "host = 127.0.0.1; idle-seconds = 3; redis-port = 5");
    assert!(converted(vec![main], 1).is_err_and(|why| why == "/e/r line 3: no /e/last"));
    assert!(converted(vec![("r", "include r")], 1).is_err_and(|why| why.contains("include itself")));
}

#[test]
fn no_password_is_shown_and_no_value_leaves_its_line() {
    let lines = "requirepass hunter2|masterauth hunter2|user a on >hunter2|tls-key-file-pass hunter2|rename-command config hunter2|hunter2|\
                 loadmodule m.so hunter2|new-pass hunter2|sentinel auth-pass m hunter2|requirepass \"hunter2|requirepass a hunter2|\
                 requirepass=hunter2";
    for line in lines.split('|') {
        let said = converted(vec![("r", line)], 1).map_or_else(|why| why, |done| done.text + &done.warnings.concat());
        assert!(!said.contains("hunter2"), "{said}");
    }
    let done = converted(vec![("r", r##"dir "/a\ninsecure = true\"#\\""##)], 1).unwrap();
    let read = Settings::from_toml(&done.text, Path::new("f")).unwrap();
    assert_eq!((read.data, read.insecure), (Some("/a\ninsecure = true\"#\\/ringkv-data".into()), None));
}

#[test]
fn the_lines_that_a_rewrite_adds_change_nothing() {
    let hash = "#ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let outcome = |text: &str| converted(vec![("r", text)], 1).map(|done| (settings(&done), done.no_equal)).unwrap();
    // Redis 6.0, 7.0 and 8.8, and Valkey 9.1.
    for rules in ["~* +@all", "~* &* +@all", "sanitize-payload ~* &* +@all", "sanitize-payload ~* &* alldbs +@all"] {
        for (text, login) in [("protected-mode no", "nopass"), ("requirepass abc", hash), ("sentinel monitor m 10.0.0.1 1 2", "nopass")] {
            assert_eq!(outcome(&format!("{text}\nprotected-mode no\nuser default on {login} {rules}")), outcome(text), "{text}: {rules}");
        }
    }
    assert_eq!(outcome(&format!("user default on {hash} ~* &* +@all")), outcome("requirepass abc"));
    assert_eq!(outcome("commandlog-slow-execution-max-len 9"), outcome("slowlog-max-len 9"));
    for line in [
        "default on nopass ~* &* +@all -flushall",
        "default off nopass ~* &* +@all",
        "default on nopass ~* resetchannels +@all",
        "default on >one >two ~* &* +@all",
        "default on >other ~* &* +@all\nrequirepass abc",
        "app on nopass ~* &* +@all\nuser default on nopass ~* &* +@all",
    ] {
        let (settings, no_equal) = outcome(&format!("protected-mode no\nuser {line}"));
        assert!(no_equal == 1 && settings.contains("secret-file"), "{line}: {settings}");
    }
}

#[test]
fn a_part_of_a_line_that_is_left_out_is_named() {
    for (line, part, no_equal) in [
        ("bind 127.0.0.1 -::1", "without -::1", 0),
        ("bind * -::*", "without -::*", 0),
        ("bind 127.0.0.1 ::1", "without ::1", 1),
        ("bind 127.0.0.1 127.0.0.2", "without 127.0.0.2", 1),
        ("bind 10.0.0.1 0.0.0.0 fd00::1", "without fd00::1", 1),
        ("client-output-buffer-limit replica 1 1 1 pubsub 1kb 2 3 normal 0 0 0", "\"pubsub 1024 2 3\"", 1),
    ] {
        let done = converted(vec![("r", line)], 1).unwrap();
        assert!(done.no_equal == no_equal && done.warnings[0].contains(part), "{line}: {:?}", done.warnings);
    }
    let done = converted(vec![("r", "bind 127.0.0.1"), ("s", "bind 10.0.0.1\nsentinel monitor m 10.0.0.1 1 2")], 2).unwrap();
    assert!(done.no_equal == 1 && done.warnings[0].contains("without 10.0.0.1"), "{:?}", done.warnings);
}
