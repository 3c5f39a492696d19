//! Rules, their texts, and tables that merge.

use super::files::file_hash;
use super::patterns::Patterns;
use super::selector::AclRequest;
use super::table::UserTable;
use super::user::{User, words_of};
use ringkv_base::prng::Prng;
use ringkv_command::keys::glob::fits;
use ringkv_command::table::words::row_of;
use ringkv_wire::resp::OwnedArgs;

fn user(rules: &str) -> Result<User, String> {
    User::new(b"ada", false).with(words_of(rules.as_bytes()), false)
}

/// A line may begin with `in NAMESPACE`.
fn allows(user: &User, line: &str) -> bool {
    let (namespace, line) =
        line.strip_prefix("in ").and_then(|rest| rest.split_once(' ')).map_or((None, line), |(name, line)| (Some(name), line));
    let words: OwnedArgs = words_of(line.as_bytes()).collect();
    user.check(AclRequest::new(row_of(words.args()).unwrap(), words.args(), namespace), |_| vec!["shop".to_owned()]).is_ok()
}

#[test]
fn rules_allow_what_they_say_and_no_more() {
    for (rules, allowed, refused) in [
        ("+@all -@dangerous ~a:*", "get a:1, mset a:1 b a:2 b, ping", "get b, mset a:1 x b x, flushall, rename a:1 b, eval s 1 b"),
        ("+@all %R~r* %W~w*", "get r, set w 1, strlen w, copy r w, lpush w x", "set r 1, get w, set w 1 get, lpop w, copy w r"),
        ("+@all ~a", "sort a by nosort, sort a store a", "sort a by b*, sort_ro a get b*, sort a store b, sort a store a store b"),
        ("+@all ~a", "georadius a 0 0 1 m store a", "georadius a 0 0 1 m store a store b, georadius a 0 0 1 m storedist b"),
        ("+@all ~a ~streams", "xread streams a 0", "xread streams a b 0 0, xreadgroup group streams c streams b >, migrate h 1 b 0 5"),
        ("+get ~a (+set ~b)", "get a, set b 1, auth x", "get b, set a 1"),
        ("+client -client|kill +select|0", "client id, select 0", "client kill id 1, select 1"),
        ("+@pubsub &n*", "publish news x, psubscribe n*, unsubscribe x, spublish n x", "subscribe news x, psubscribe ne*, spublish x x"),
        ("+@all ~* ns:cart*", "in carts get k, ping, select 1", "in default get k, get k, flushall, eval s 0, in default scan 0"),
        ("+@all ~* databases", "get k", "in default get k"),
        ("role:backup", "in carts get k, dump k, scan 0, info, feed forget archive a, cut begin", "set k v, config set a b"),
        ("role:monitor", "info", "get k, scan 0"),
        ("+@read +@write ~a*", "keys *, scan 0, function load l", "flushdb, swapdb 0 1, randomkey, dbsize, function load replace l"),
        ("+@read ~a* +info (~* +flushdb)", "dbsize, flushdb", "flushall, randomkey"),
        ("+@read ~*", "dbsize, randomkey", "feed forget archive a, feed status, cut begin"),
        ("role:admin ns:shop", "in shop flushall, in shop fcall f 0, info, client list", "in shop function list, in shop monitor"),
        ("role:admin ns:shop", "config get a", "acl setuser a, acl list, config set a b, sync, shutdown, in shop script flush"),
        ("role:admin databases", "function load l, sync, swapdb 0 1", "function flush, feed state, cut begin, cut snapshot a"),
        ("role:admin databases ns:s*", "function flush, feed state, cut begin", "feed on, feed unknown"),
        ("+sync +config|set", "sync, config set a b", "config set requirepass a"),
        ("+sync +pubsub ~a &a", "pubsub numsub a, pubsub channels b", "sync, pubsub numsub a b"),
    ] {
        let user = user(rules).unwrap();
        allowed.split(", ").for_each(|line| assert!(allows(&user, line), "{rules}: {line}"));
        refused.split(", ").for_each(|line| assert!(!allows(&user, line), "{rules}: {line}"));
    }
}

#[test]
fn the_text_of_any_user_makes_the_same_user() {
    let rules = "on off >a <a nopass ~a* %R~a* %W~* %R~* ~ % ~x) allkeys resetkeys &c &* +@all -@all +@read -@string +get -get \
                 +get|a +client -client|id +select|0 \
                 ns:a databases everywhere ( ) (+set ~b) role:backup clearselectors + +| #1 maxrequests:2k maxbytes:1MiB";
    let (words, mut prng): (Vec<_>, _) = (rules.split(' ').collect(), Prng::new(1));
    let users = (0..600).filter_map(|_| user(&(0..6).map(|_| *prng.pick(&words).unwrap()).collect::<Vec<_>>().join(" ")).ok());
    let checked = users.inspect(|first| {
        let again = user(&String::from_utf8(first.text()).unwrap()).unwrap();
        assert_eq!(again.text(), first.text());
        for line in ["get a", "get b", "set b 1", "client id", "select 0", "in a get a", "publish c x"] {
            assert_eq!(allows(first, line), allows(&again, line), "{}: {line}", first.text().escape_ascii());
        }
    });
    assert!(checked.count() > 50);
}

#[test]
fn the_tree_of_patterns_finds_what_a_list_finds() {
    let mut prng = Prng::new(2);
    let mut text = |letters: &[u8]| (0..prng.between(1, 5)).map(|_| *prng.pick(letters).unwrap()).collect::<Vec<u8>>();
    for _ in 0..300 {
        let mut patterns = Patterns::default();
        (0..8).for_each(|number| patterns.add(&text(b"aaabbb*?[]\\"), 1 + number % 3));
        for (key, access) in (0..40).map(|number| (text(b"ab"), number % 4)) {
            let by_list = patterns.list.iter().any(|(pattern, allowed)| allowed & access == access && fits(pattern, &key));
            assert_eq!(patterns.allow(&key, access), by_list);
        }
    }
}

#[test]
fn tables_merge_user_by_user_and_a_deleted_user_stays_deleted() {
    let mut one = UserTable::default();
    one.load("# ours\nuser ada on >a\n\n  USER bob\ton >b ~* +get\nuser default on nopass +@all", false, 100).unwrap();
    let (mut other, first) = (one.clone(), one.log_in(b"ada", b"a", None).unwrap());
    one.set(b"ada", None, 50);
    other.set(b"bob", Some(User::new(b"bob", false)), 200);
    one.merge(&other.encode()).unwrap();
    other.merge(&one.encode()).unwrap();
    assert_eq!((one.encode(), one.log_in(b"ada", b"a", None), one.log_in(b"bob", b"b", None)), (other.encode(), None, None));
    one.set(b"ada", user("on >a").ok(), 0);
    assert!(one.log_in(b"ada", b"a", None).is_some() && one.get(first).is_none(), "connections of the first one do not come back");
    assert_eq!((one.log_in(b"default", b"x", Some(false)), one.log_in(b"ada", b"x", Some(true))), (None, None), "the file is default's");
    assert!(one.load("user ada\nuser bob +nothing", false, 0).unwrap_err().starts_with("line 2: "));
}

#[test]
fn marks_tell_old_files_from_new_ones_and_are_no_users() {
    let (old, new) = ("user ada on >a\n", "user ada on >b\n");
    let (mut one, mut other) = (UserTable::default(), UserTable::default());
    one.note_unloaded_file(file_hash(old));
    assert!(one.is_untouched() && one.all().len() == 1 && !one.is_file_outdated(file_hash(old)));
    one.load_file(new, false, 100).unwrap();
    other.merge(&one.encode()).unwrap();
    assert!(other.knows_file(file_hash(old)) && !other.knows_file(file_hash("")));
    assert!(other.is_file_outdated(file_hash(old)) && !other.is_file_outdated(file_hash(new)));
    assert!(other.differs_from(old, false) && !other.differs_from(new, false));
    assert_eq!(other.save_missed_by(file_hash(old)), None);
    other.note_save(50);
    let saved = other.save_missed_by(file_hash(new)).expect("a slow clock does not matter");
    other.note_file(file_hash(&other.text().unwrap()), saved);
    assert_eq!(other.save_missed_by(file_hash(&other.text().unwrap())), None);
    other.close();
    assert!(other.log_in(b"ada", b"b", None).is_none() && !other.is_open());
}

#[test]
fn limits_have_units_and_a_wrong_one_is_refused() {
    let limits = |rules| user(rules).map(|user| (user.limits.requests, user.limits.bytes));
    assert_eq!(limits("maxrequests:5k MAXBYTES:10MiB"), Ok((5000, 10 << 20)));
    assert_eq!(limits("maxrequests:5 maxbytes:7 maxbytes:none"), Ok((5, 0)));
    assert_eq!(limits("maxrequests:5 reset"), Ok((0, 0)));
    for rules in ["maxrequests:0", "maxrequests:", "maxrequests:-1", "maxrequests:1MiB", "maxbytes:1.5m", "maxbytes:99999999999999g"] {
        assert!(limits(rules).is_err_and(|why| why.contains("whole number")), "{rules}");
    }
}

#[test]
fn a_change_of_users_is_told_without_passwords() {
    let mut before = UserTable::default();
    before.load("user ada on >a\nuser bob on\nuser eve on >e", false, 1).unwrap();
    let mut after = before.clone();
    after.load_file("user ada on >b +get\nuser cy off\nuser eve on >e", false, 2).unwrap();
    let ada = "change the user ada, with other passwords: on sanitize-payload resetchannels -@all +get";
    assert_eq!(after.changes_since(&before), [ada, "delete the user bob", "make the user cy: off sanitize-payload resetchannels -@all"]);
}

#[test]
fn the_bytes_of_users_are_frozen() {
    let mut table = UserTable::default();
    table.load("user default on >a", false, 5).unwrap();
    let rules = "on sanitize-payload #ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb resetchannels -@all";
    assert_eq!(table.encode(), [b"\x01\x07default\x05\0\0\0\0\0\0\0\0\x69", rules.as_bytes()].concat());
}

#[test]
fn rules_of_valkey_are_taken_unless_they_would_restrict() {
    let text = |rules| user(rules).map(|user| user.text());
    assert_eq!(text("on ns:a ~* ALLDBS +@all -cluster|syncslots (alldbs +get)"), text("on ns:a ~* +@all (+get)"));
    assert_eq!(text("db=0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,99"), text(""));
    for rules in ["db=0", "alldbs DB=1,2", "resetdbs", "(db=3 +get)", "(resetdbs)"] {
        assert!(text(rules).is_err_and(|why| why.contains("some databases")), "{rules}");
    }
    assert!(["db=", "db=1,", "db=-1", "-commandlogs"].map(text).iter().all(Result::is_err));
}
