//! The parsers against serde_json on seeded random input, and paths and edits on documents of one piece. The tests of `ringkv-command`
//! compare large documents with those.

use super::edit::{Change, Edit, merge, rewrite};
use super::fuzz::{Inline, canonical};
use super::layout::Layout;
use super::node::{Node, Reader};
use super::number::{Number, Operation};
use super::parse::parse;
use super::path::{Ending, Path};
use super::text::{entries, quoted, unquoted};
use super::{Error, LEVELS_MAX, Result};
use ringkv_base::prng::Prng;
use serde_json::Value;

fn said(result: Result<Vec<u8>>) -> String {
    match result {
        Ok(text) => String::from_utf8(text).unwrap(),
        Err(Error::Reply(text)) => text.into_owned(),
        Err(Error::Retry) => unreachable!(),
    }
}

fn root(document: &str) -> Node {
    Node::root(canonical(document).unwrap())
}

fn select(root: &Node, path: &str) -> Result<Vec<Node>> {
    Reader::new(&mut Inline::default(), root.text().len(), 64 << 20).select(root, &Path::parse(path.as_bytes())?)
}

/// The matches of a path, separated by spaces, or its error.
fn matches(document: &str, path: &str) -> String {
    said(select(&root(document), path).map(|nodes| nodes.iter().map(Node::text).collect::<Vec<_>>().join(&b' ')))
}

fn pick<'a>(prng: &mut Prng, choices: &[&'a str]) -> &'a str {
    choices[prng.below(choices.len() as u64) as usize]
}

fn random_string(prng: &mut Prng) -> String {
    let parts =
        ["a", "b", "long name ", "é", "\\n", "\\/", "\\\"", "\\\\", "\\u0061", "\\u001F", "\\ud83d\\uDE00", "]", ",", "\u{7f}", "!#"];
    format!("\"{}\"", (0..prng.below(4)).map(|_| pick(prng, &parts)).collect::<String>())
}

fn random_number(prng: &mut Prng) -> String {
    let digits =
        |prng: &mut Prng, most| (0..=prng.below(most)).map(|_| pick(prng, &["0", "0", "0", "1", "3", "5", "9"])).collect::<String>();
    let whole = if prng.one_in(3) { "0".to_owned() } else { format!("{}{}", 1 + prng.below(9), &digits(prng, 22)[1..]) };
    let fraction = if prng.one_in(2) { format!(".{}", digits(prng, 18)) } else { String::new() };
    let exponent = if prng.one_in(5) { format!("{}{}", pick(prng, &["e", "E", "e-", "e+"]), prng.below(30)) } else { String::new() };
    format!("{}{whole}{fraction}{exponent}", pick(prng, &["", "-"]))
}

fn random_json(prng: &mut Prng, depth: u32) -> String {
    let blank = |prng: &mut Prng| pick(prng, &["", "", "", " ", "\n\t"]);
    let len = prng.below(6);
    let value = match prng.below(if depth == 0 { 3 } else { 6 }) {
        0 => pick(prng, &["null", "true", "false"]).to_owned(),
        1 => random_number(prng),
        2 => random_string(prng),
        3 => format!("[{}{}]", blank(prng), (0..len).map(|_| random_json(prng, depth - 1)).collect::<Vec<_>>().join(",")),
        _ => {
            let member =
                |prng: &mut Prng| format!("{}{}{}:{}", blank(prng), random_string(prng), blank(prng), random_json(prng, depth - 1));
            format!("{{{}}}", (0..len).map(|_| member(prng)).collect::<Vec<_>>().join(","))
        }
    };
    format!("{}{value}{}", blank(prng), blank(prng))
}

/// Checks that a canonical text is a value of serde_json, spelled as serde_json spells it.
fn assert_is(text: &[u8], value: &Value) {
    let children: Vec<_> = entries(text, 0).collect();
    match value {
        Value::Number(number) => assert_eq!(Number::of(text).map(Number::as_f64), number.as_f64()),
        Value::Array(elements) => {
            assert_eq!(children.len(), elements.len());
            children.iter().zip(elements).for_each(|(child, element)| assert_is(&text[child.value()], element));
        }
        Value::Object(members) => {
            assert_eq!(children.len(), members.len());
            for child in children {
                let name = String::from_utf8(unquoted(&text[child.name()]).into_owned()).unwrap();
                assert_eq!(quoted(name.as_bytes()), text[child.name()]);
                assert_is(&text[child.value()], &members[&name]);
            }
        }
        scalar => assert_eq!(text, scalar.to_string().as_bytes()),
    }
}

#[test]
fn canonical_text_has_the_value_of_its_input_and_is_its_own_canonical_text() {
    let mut prng = Prng::new(1);
    for _ in 0..3_000 {
        let input = random_json(&mut prng, 4);
        let text = canonical(&input).unwrap();
        assert_is(&text, &serde_json::from_str(&input).unwrap());
        assert_eq!(canonical(&text).unwrap(), text, "{input}");
    }
}

#[test]
fn damaged_input_is_refused_exactly_if_serde_json_refuses_it() {
    let (mut prng, mut refused) = (Prng::new(2), 0);
    for _ in 0..10_000 {
        let mut input = random_json(&mut prng, 2).into_bytes();
        let at = prng.below(input.len() as u64) as usize;
        match prng.below(3) {
            0 => input.truncate(at),
            1 => drop(input.remove(at)),
            _ => input[at] = b"\"\\,:[]{}0-.u x\0\xff"[prng.below(16) as usize],
        }
        let ours = canonical(&input);
        // With arbitrary precision, serde_json takes numbers of any size.
        if !said(ours.clone()).starts_with("ERR number out of range") {
            assert_eq!(ours.is_ok(), serde_json::from_slice::<Value>(&input).is_ok(), "{}", input.escape_ascii());
        }
        refused += usize::from(ours.is_err());
    }
    assert!((5_000..9_500).contains(&refused), "{refused}");
}

#[test]
fn errors_have_the_words_and_positions_of_serde_json() {
    let inputs = ["", "x", "tru", "nul1", "[", "[1", "[1,", "[1,]", "[1 2]", "{", "{1}", "{\"a\"", "{\"a\"1}", "{\"a\":1,}", "{\"a\":1 2}"];
    for input in
        inputs.into_iter().chain(["1 2", "01", "-", "1.x", "\"a", "\"\\x\"", "\"\\u12x4\"", "\"\\ud800x\"", "\"\t\"", "[\n1,\n x]"])
    {
        assert_eq!(said(canonical(input)), format!("ERR {}", serde_json::from_str::<Value>(input).unwrap_err()), "{input}");
    }
}

#[test]
fn the_quick_way_keeps_only_numbers_that_the_slow_way_spells_the_same() {
    let mut prng = Prng::new(3);
    for _ in 0..50_000 {
        let input = random_number(&mut prng);
        assert_eq!(said(canonical(&input)), said(Ok(Number::of(input.as_bytes()).unwrap().text())));
    }
    let input = "[1.0,1.50,1e2,-0,1e16,1E-7,0.00001,18446744073709551615,18446744073709551616,-9223372036854775808]";
    let wanted = "[1.0,1.5,100.0,-0.0,1e16,1e-7,0.00001,18446744073709551615,1.8446744073709552e19,-9223372036854775808]";
    assert_eq!(said(canonical(input)), wanted);
    assert_eq!(said(canonical("1e400")), "ERR number out of range at line 1 column 5");
}

#[test]
fn integers_stay_integers_until_they_meet_a_double() {
    let number = |text: &str| Number::of(text.as_bytes()).unwrap();
    let result = |one, operation, other| said(number(one).apply(operation, number(other), false).map(Number::text));
    assert_eq!(result("9007199254740993", Operation::Add, "2"), "9007199254740995");
    assert_eq!(result("2", Operation::Multiply, "2.0"), "4.0");
    assert_eq!(result("2", Operation::Power, "62"), "4611686018427387904");
    assert_eq!(result("9223372036854775807", Operation::Add, "1"), "ERR numeric overflow");
    assert_eq!(number("9223372036854775807").apply(Operation::Add, number("2"), true), Ok(number("9223372036854775809")));
    assert_eq!(result("1e308", Operation::Multiply, "10"), "ERR result is not a number");
}

#[test]
fn a_repeated_name_has_its_first_position_and_its_last_value() {
    assert_eq!(said(canonical(r#"{"b":1, "a":{"x":1,"x":[2]}, "\u0062":3}"#)), r#"{"b":3,"a":{"x":[2]}}"#);
    let members = |value| (0..1_000).map(|at| format!("\"{at}\":{value}")).collect::<Vec<_>>().join(",");
    assert_eq!(said(canonical(format!("{{{},{}}}", members(1), members(2)))), format!("{{{}}}", members(2)));
}

#[test]
fn depth_and_length_have_bounds() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert_eq!(parse(nested(LEVELS_MAX - 1).as_bytes(), &mut Vec::new(), &mut |_| Ok(())), Ok(LEVELS_MAX - 1));
    assert_eq!(said(canonical(nested(100_000))), "ERR recursion limit exceeded at line 1 column 128");
    assert_eq!(said(canonical(format!("{{\"{}\":1}}", "n".repeat(super::NAME_BYTES_MAX)))), super::NAME_TOO_LONG);
    assert_eq!(said(canonical(format!("\"{}\"", "s".repeat(super::STRING_BYTES_MAX)))), super::STRING_TOO_LONG);
    assert_eq!(matches("1", &format!("$[?{}@{}]", "(".repeat(9_000), ")".repeat(9_000))), "ERR the filters of a path nest at most 32 deep");
    assert_eq!(matches("1", &".a".repeat(40_000)), "ERR a path has at most 64 KiB");
}

#[test]
fn a_long_input_can_be_stopped() {
    let input = format!("[{}1]", "1,".repeat(1 << 20));
    let mut out = Vec::new();
    assert_eq!(parse(input.as_bytes(), &mut out, &mut |_| Err(Error::Retry)), Err(Error::Retry));
    assert!(out.len() < 1 << 16);
}

#[test]
fn paths_match_what_they_match_in_redis() {
    let document = r#"{"a":[0,1,2,3,4],"b":{"a":"x","c-d":true,"q\"'":null},"é":[{"n":1,"s":"Ab"},{"n":2.0,"t":[1,5]},{}]}"#;
    let cases = [
        ("$..a", r#"[0,1,2,3,4] "x""#),
        ("b.c-d", "true"),
        (".b['q\"\\'']", "null"),
        ("['b'].[\"a\", 'no', '\\u0061']", r#""x" "x""#),
        ("$.a[-1, 0, 9]", "4 0"),
        ("$.a[-9]", "0"),
        ("$.a[1:-1]", "1 2 3"),
        ("$.a[::-2]", "4 2 0"),
        ("$.a[::0]", ""),
        ("$.a[1::99999999999999999999]", "1"),
        ("$.b.*", r#""x" true null"#),
        ("$.é[?(@.n == 2)].t", "[1,5]"),
        ("$.é[?(@.n != 2)]", r#"{"n":1,"s":"Ab"} {}"#),
        ("$.é[?@.t[*] > 4 || @.s && !@.t].n", "1 2.0"),
        ("$.é[?@.no == @.none]", ""),
        ("$.é[?(@.s =~ '(?i)^a')].n", "1"),
        ("$.é[?(@.s =~ '(')].n", ""),
        ("$.é[?match(@.s, 'A') || length(@.t) == count(@.*) ].n", "2.0"),
        ("$.a[?@ >= $.é[1].n]", "2 3 4"),
        ("$.a[", "ERR Error occurred at position 4, expected one of the following: <string>, '<number>', '*', 'start:end:step', '?'"),
    ];
    cases.into_iter().for_each(|(path, wanted)| assert_eq!(matches(document, path), wanted, "{path}"));
    assert_eq!(matches(r#"[{"a":1,"b":[2]},{"b":[2.0],"a":1},{"a":1}]"#, "$[?@ == $[0]].a"), "1 1");
}

#[test]
fn a_path_tells_what_it_may_create() {
    let paths = ["$.a[0]['b']", "a[0]", "$..a", "$['a','b']"].map(|path| Path::parse(path.as_bytes()).unwrap());
    assert_eq!(paths.each_ref().map(Path::ending), [Ending::Member(b"\"b\""), Ending::Element, Ending::Open, Ending::Open]);
    assert_eq!(paths.map(|path| path.is_legacy), [false, true, false, false]);
}

#[test]
fn random_paths_are_refused_or_match_values_of_the_document() {
    let tokens = [".a", ".b", "..", ".*", "[", "]", "[0]", "[-1]", "[1:]", "[?", "[?@]", "@", "$", "==", "<", "=~", "&&", "!", "(", ")"];
    let tokens = [&tokens[..], &["'a'", "\"", "\\", "1", "-", ":", ",", "length(", " ", "é", "[?@.a!=1]", "..*"]].concat();
    let (mut prng, mut found) = (Prng::new(4), 0);
    for _ in 0..500 {
        let root = root(&random_json(&mut prng, 3));
        for _ in 0..100 {
            let path: String = std::iter::once("$").chain((0..=prng.below(5)).map(|_| pick(&mut prng, &tokens))).collect();
            for node in select(&root, &path).unwrap_or_default() {
                assert_eq!(canonical(node.text()).unwrap(), node.text(), "{path}");
                found += 1;
            }
        }
    }
    assert!(found > 1_000, "{found}");
}

#[test]
fn a_path_that_multiplies_its_work_is_stopped() {
    let deep = root(&("[".repeat(100) + &"]".repeat(100)));
    let mut store = Inline::default();
    let path = Path::parse(b"$..[?@..[?@..[?@..[?@..[?@..[?@..x]]]]]]").unwrap();
    assert_eq!(Reader::new(&mut store, 200, usize::MAX).select(&deep, &path).err(), Some(super::node::TOO_MUCH_WORK.into()));
    assert!((30_000..70_000).contains(&store.0), "the store is told of the work: {}", store.0);
    let path = Path::parse(b"$..*..*..*..*").unwrap();
    let error = Reader::new(&mut store, 200, 1 << 20).select(&deep, &path).err();
    assert_eq!(error, Some("ERR the command would need more than 1 MiB of memory".into()));
    assert_eq!(matches("[\"a\"]", "$[?@ =~ '((a{99}){99}){99}']"), "ERR the regular expression is too large");
    assert!(matches("[\"a\"]", "$[?@ =~ '\\\\p{L}']").contains("not supported"));
}

fn rewritten(mut changes: Vec<Change<'_>>) -> (String, Vec<String>) {
    changes.sort_by_key(|change| change.node.entry.start);
    let (mut out, mut popped) = (Vec::new(), Vec::new());
    rewrite(&changes, &mut out, &mut popped);
    (said(Ok(out)), popped.into_iter().map(|(_, text)| said(Ok(text))).collect())
}

#[test]
fn edits_of_one_piece_are_applied_together() {
    let root = root(r#"{"a":[1,[2,3]],"b":{},"c":[0,1,2],"d":[],"e":5}"#);
    let edits = [
        ("$.a", Edit::Pop(1)),
        ("$.a[1]", Edit::Insert(1, b"[8,9]")),
        ("$.b", Edit::Add(b"{\"x\":1}".into())),
        ("$.c", Edit::Keep(1..3)),
        ("$.c[2]", Edit::Replace(b"null".into())),
        ("$.d", Edit::Insert(0, b"[7]")),
        ("$.e", Edit::Remove),
    ];
    let changes = edits.map(|(path, edit)| Change { node: select(&root, path).unwrap().remove(0), edit, number: 0 });
    assert_eq!(rewritten(changes.into()), (r#"{"a":[1],"b":{"x":1},"c":[1,null],"d":[7]}"#.to_owned(), vec!["[2,8,9,3]".to_owned()]));
}

#[test]
fn a_merge_patch_replaces_removes_and_adds() {
    let cases = [
        (r#"{"a":1,"b":{"c":2,"d":3}}"#, r#"{"a":null,"b":{"c":[null],"e":{"f":null}},"g":4}"#, r#"{"b":{"c":[null],"d":3,"e":{}},"g":4}"#),
        ("[1]", r#"{"a":null,"b":1}"#, r#"{"b":1}"#),
        (r#"{"a":1}"#, "null", "null"),
    ];
    for (document, patch, wanted) in cases {
        let mut changes = Vec::new();
        merge(&mut Reader::new(&mut Inline::default(), 0, 1 << 20), root(document), &root(patch), &mut changes).unwrap();
        assert_eq!(rewritten(changes).0, wanted);
    }
}

#[test]
fn a_layout_leaves_strings_and_empty_containers_alone() {
    let (layout, mut out) = (Layout { indent: b">", newline: b"|", space: b"_" }, Vec::new());
    let mut show = |part: &[u8]| {
        out.extend_from_slice(part);
        Ok(())
    };
    layout.apply(br#"{"a:":[1,{}],"b":"[,"}"#, &mut show, &mut |_| Ok(())).unwrap();
    assert_eq!(said(Ok(out)), r#"{|>"a:":_[|>>1,|>>{}|>],|>"b":_"[,"|}"#);
}
