//! JSON commands. The replies are those of Redis 8.8. Documents in trees are compared with documents that stay one piece of text.

use super::{Memory, New};
use crate::db::Space;
use crate::json::{head_of, text_of};
use ringkv_base::prng::Prng;

fn warm() -> Memory {
    Memory { is_warm: true, ..Memory::default() }
}

/// Each line has a command, ` => `, and its reply.
fn dialogue(memory: &mut Memory, lines: &str) {
    for (command, reply) in lines.lines().filter_map(|line| line.trim().split_once(" => ")) {
        assert_eq!(memory.ask(command), reply, "{command}");
    }
}

/// The text of a document.
fn text(memory: &mut Memory, key: &str) -> String {
    memory.ask(&format!("json.get {key}")).split_once(' ').map_or(String::new(), |(_, text)| text.to_owned())
}

fn nodes(memory: &Memory) -> usize {
    memory.rows.keys().filter(|(space, _)| *space == Space::Nodes as u8).count()
}

#[test]
fn values_are_set_read_and_deleted() {
    let lines = r#"
        json.set d $.a 1 => ERR new objects must be created at the root
        json.set d $ {"a":1,"b":{"a":2.50}} XX => $-1
        json.set d $ {"a":1,"b":{"a":2.50}} NX => +OK
        type d => +ReJSON-RL
        json.get d $ => $23 [{"a":1,"b":{"a":2.5}}]
        json.get d ..a => $1 1
        json.get d .no => ERR Path does not exist
        json.get d $..a b $..a => $32 {"$..a":[1,2.5],"b":[{"a":2.5}]}
        json.get d INDENT > NEWLINE | SPACE _ b => $13 {|>"a":_2.5|}
        json.set d $.b.c [] => +OK
        json.set d $.b.c 1 NX => $-1
        json.set d $.x.y 1 => $-1
        json.set d $..y 1 => ERR wrong static path
        json.set d $.b.c[0] 1 => ERR array index out of range
        json.set d $.a {x => ERR key must be a string at line 1 column 2
        json.set d $.a [1e9] FPHA FP16 => ERR value out of range for the FPHA type
        json.merge d $ {"a":null,"b":{"d":"é"}} => +OK
        json.resp d b => *7 +{ $1 a $3 2.5 $1 c *1 +[ $1 d $2 é
        json.type d $.b.* => *3 $6 number $5 array $6 string
        json.objkeys d $..* => *4 *3 $1 a $1 c $1 d $-1 $-1 $-1
        json.strlen d b.d => :2
        json.strlen d b => WRONGTYPE wrong type of path value - expected string
        json.debug memory d $.b.c => *1 :2
        set s 1 => +OK
        json.get s => WRONGTYPE Existing key has wrong Redis type
        json.mset e $ {"b":1} s $ 2 => WRONGTYPE Existing key has wrong Redis type
        json.mset e $ {"b":1} d $.b 2 d $.c 3 => +OK
        json.mget d s no e $.b => *4 $3 [2] $-1 $-1 $3 [1]
        json.clear d $.* => :2
        json.del d $.b => :1
        json.forget d $..* => :1
        exists d => :0"#;
    dialogue(&mut Memory::default(), lines);
}

#[test]
fn numbers_strings_and_arrays_are_changed_in_every_match() {
    let lines = r#"
        json.set d $ {"a":[1,"x",true],"b":{"a":[2.0]}} => +OK
        json.numincrby d $..a[*] 2 => $17 [3,null,null,4.0]
        json.nummultby d ..a[0] 2 => $3 8.0
        json.numpowby d a[0] 2 => $2 36
        json.numincrby d a 1 => ERR Path does not exist or does not contains a number
        json.numincrby d a[0] "1" => ERR bad input number
        json.toggle d $.a[1:] => *2 $-1 :0
        json.toggle d a[2] => $4 true
        json.strappend d $.a[1] "\n" => *1 :2
        json.arrappend d $..a null {} => *2 :5 :3
        json.arrinsert d $..a -3 7 => *2 :6 :4
        json.arrindex d $..a 8.0 => *2 :-1 :1
        json.arrindex d b.a 8 => :-1
        json.arrindex d a {} 0 -1 => :-1
        json.arrpop d $..a 1 => *2 $5 "x\n" $3 8.0
        json.arrtrim d a 1 -2 => :3
        json.arrtrim d b.a 9 9 => :0
        json.arrpop d b.a => $-1
        json.arrlen d $.* => *2 :3 $-1
        json.get d => $32 {"a":[7,true,null],"b":{"a":[]}}
        json.arrlen no $ => ERR could not perform this operation on a key that doesn't exist"#;
    dialogue(&mut Memory::default(), lines);
}

/// `Memory` checks that a command that fails has written nothing.
#[test]
fn a_command_that_fails_at_its_last_match_changes_nothing() {
    for filler in [String::new(), "[0],".repeat(2_000)] {
        let (mut memory, deep) = (warm(), "[".repeat(125) + &"]".repeat(125));
        let document = format!(r#"{{"n":[1,18446744073709551615],"a":[{filler}[[]],[]]}}"#);
        memory.ask(&format!("json.set d $ {document}"));
        let lines = format!(
            "json.numincrby d $.n[*] 1 => ERR numeric overflow
             json.arrinsert d $.a[*] 1 0 => ERR index out of bounds
             json.arrappend d $..* {deep} => ERR recursion limit exceeded
             json.set d $..[0] {deep} => ERR recursion limit exceeded
             json.merge d $..[0] {deep} => ERR recursion limit exceeded
             json.mset d $.n 1 d $.a[9999] 1 => ERR array index out of range"
        );
        dialogue(&mut memory, &lines);
        assert_eq!(text(&mut memory, "d"), document);
    }
}

#[test]
fn a_document_has_a_largest_size() {
    let mut memory = warm();
    memory.ask(&format!("json.set d $ [{}0]", "0,".repeat(99)));
    let large = format!("\"{}\"", "x".repeat(1 << 20));
    assert_eq!(memory.ask(&format!("json.set d $[*] {large}")), "ERR a JSON document has at most 64 MiB");
    assert_eq!(memory.ask(&format!("json.set d $[:40] {large}")), "+OK");
    assert_eq!(memory.ask(&format!("json.set d $[40:80] {large}")), "ERR a JSON document has at most 64 MiB");
    assert_eq!(memory.ask(&format!("json.set d $[:50] {large}")), "+OK", "what it replaces does not count");
}

/// A value in which `"~"` marks the strings that are long in one document and short in the other.
fn random_value(prng: &mut Prng, depth: u64) -> String {
    let len = prng.below(6);
    match prng.below(if depth == 0 { 4 } else { 9 }) {
        0 => prng.below(3).to_string(),
        1 => "true".to_owned(),
        2 | 3 => "\"~\"".to_owned(),
        4..7 => format!("[{}]", (0..len).map(|_| random_value(prng, depth - 1)).collect::<Vec<_>>().join(",")),
        _ => {
            let member = |prng: &mut Prng| {
                let name = ["a", "b", "c", "d"][prng.below(4) as usize];
                format!("\"{name}\":{}", if prng.one_in(8) { "null".to_owned() } else { random_value(prng, depth - 1) })
            };
            format!("{{{}}}", (0..len).map(|_| member(prng)).collect::<Vec<_>>().join(","))
        }
    }
}

fn random_command(prng: &mut Prng) -> String {
    let steps = [".a", ".b", ".c", ".*", ".*", "[0]", "[-1]", "[1:4]", "[::-2]", "[1,0,1]", "..a", "..[1]", "..*", "[?@.a]", "[?@!=1]"];
    let path: String = (0..=prng.below(3)).map(|_| steps[prng.below(steps.len() as u64) as usize]).collect();
    let (depth, index) = (prng.below(4), prng.below(5) as i64 - 2);
    let value = random_value(prng, depth);
    let (name, rest) = match prng.below(16) {
        0 | 1 => ("set", value),
        2 | 3 => ("merge", value),
        4 => ("arrappend", format!("{value} 1")),
        5 | 6 => ("arrinsert", format!("{} 2 {value}", index.clamp(-1, 1))),
        7 => ("arrpop", index.to_string()),
        8 => ("arrtrim", format!("{} {index}", prng.below(2))),
        9 => ("numincrby", "1".to_owned()),
        10 => ("arrindex", format!("{value} {index}")),
        11 => (["del", "clear"][prng.below(2) as usize], String::new()),
        _ => (["get", "toggle", "arrlen", "objlen", "objkeys", "type", "resp"][prng.below(7) as usize], String::new()),
    };
    format!("json.{name} d ${path} {rest}").trim_end().to_owned()
}

#[test]
#[ignore = "full tier"]
fn a_document_in_trees_answers_as_one_piece_of_text_does() {
    let long = "~".repeat(400);
    // The lengths of bulk strings differ.
    let shortened =
        |reply: String| reply.replace(&long, "~").split(' ').filter(|word| !word.starts_with('$')).collect::<Vec<_>>().join(" ");
    let (mut small, mut large, mut prng, mut in_trees) = (warm(), warm(), Prng::new(7), 0);
    for _ in 0..4_000 {
        let mut line = random_command(&mut prng);
        if !(150..1_500).contains(&text(&mut small, "d").len()) {
            let [a, b, c] = [(); 3].map(|()| random_value(&mut prng, 3));
            line = format!(r#"json.set d $ {{"a":{a},"b":[{b},{c}]}}"#);
        }
        large.is_warm = !prng.one_in(10);
        assert_eq!(shortened(large.ask(&line.replace('~', &long))), shortened(small.ask(&line)), "{line}");
        assert_eq!(text(&mut large, "d").replace(&long, "~"), text(&mut small, "d"), "{line}");
        let head = large.rows.get(&(Space::Keys as u8, b"d".to_vec()));
        in_trees += usize::from(matches!(head, Some((New::Collection(_, head), _)) if head[0] == 2));
    }
    assert!(in_trees > 3_000, "{in_trees}");
    large.check_nodes();
}

#[test]
#[ignore = "full tier"]
fn a_long_array_and_a_wide_object_hold_what_vectors_hold() {
    let (mut memory, mut prng) = (warm(), Prng::new(3));
    let mut array: Vec<String> = (0..3_000).map(|at| format!("\"{at:060}\"")).collect();
    let mut object: Vec<(u64, u64)> = (0..3_000).map(|at| (at, 0)).collect();
    let whole = |array: &[String], object: &[(u64, u64)]| {
        let members: Vec<String> = object.iter().map(|(name, value)| format!("\"k{name}\":{value}")).collect();
        format!(r#"{{"a":[{}],"o":{{{}}},"z":[{}0]}}"#, array.join(","), members.join(","), "0,".repeat(600))
    };
    memory.ask(&format!("json.set d $ {}", whole(&array, &object)));
    for step in 0..4_000 {
        let (at, name) = ([0, 1, array.len() - 1, prng.below(array.len() as u64) as usize][prng.below(4) as usize], prng.below(4_000));
        let member = object.iter().position(|(known, _)| *known == name);
        match prng.below(5) {
            0 | 1 => {
                array.insert(at + 1, format!("\"{step:080}\""));
                assert_eq!(memory.ask(&format!("json.arrinsert d a {} {}", at + 1, array[at + 1])), format!(":{}", array.len()));
            }
            2 => assert!(memory.ask(&format!("json.arrpop d a {at}")).ends_with(&array.remove(at))),
            3 => assert_eq!(memory.ask(&format!("json.del d o.k{name}")), format!(":{}", member.map(|at| object.remove(at)).iter().len())),
            _ => {
                assert_eq!(memory.ask(&format!("json.set d o.k{name} {step}")), "+OK");
                if let Some(at) = member { object[at].1 = step } else { object.push((name, step)) }
            }
        }
    }
    memory.is_warm = false;
    dialogue(&mut memory, "copy d e => :1\njson.arrtrim d a 1000 1999 => :1000");
    assert_eq!(text(&mut memory, "e"), whole(&array, &object));
    assert_eq!(text(&mut memory, "d"), whole(&array[1000..2000], &object));
    memory.check_nodes();
    let with_copy = nodes(&memory);
    dialogue(&mut memory, "json.del d $['a','o'] => :2\njson.arrlen d z => :601");
    assert!(nodes(&memory) < with_copy * 3 / 4, "the nodes of deleted values go");
    memory.check_nodes();
}

#[test]
fn a_change_in_a_large_document_reads_and_writes_little() {
    let mut memory = warm();
    let records: Vec<String> = (0..10_000).map(|at| format!(r#""u{at}":{{"n":0,"about":"{}"}}"#, "x".repeat(80))).collect();
    memory.ask(&format!(r#"json.set d $ {{"users":{{{}}},"list":[{{{}}}]}}"#, records.join(","), records.join("},{")));
    memory.has_one_slice = true;
    for line in ["json.numincrby d $.users.u7000.n 1", "json.numincrby d $.list[7000].u7000.n 1"] {
        (memory.looks, memory.written) = (0, 0);
        assert_eq!(memory.ask(line), "$3 [1]");
        assert!(memory.looks <= 16 && memory.written <= 2, "{line}: {} looks, {} rows", memory.looks, memory.written);
    }
}

#[test]
fn a_deadline_stays_while_a_document_grows_and_is_replaced() {
    let (mut memory, long) = (warm(), format!("\"{}\"", "x".repeat(3_000)));
    dialogue(&mut memory, "json.set d $ [] => +OK\nexpire d 100 => :1");
    for line in [format!("json.arrappend d $ {long} {long}"), format!("json.set d $ {long}"), "json.strappend d \"y\"".to_owned()] {
        memory.ask(&line);
        assert_eq!(memory.ask("ttl d"), ":100");
        memory.check_nodes();
    }
    dialogue(&mut memory, "json.strlen d => :3001\njson.set d . 1 => +OK\nttl d => :100");
    memory.check_nodes();
}

#[test]
fn a_head_that_was_built_from_text_gives_that_text() {
    for len in [3, 30_000] {
        let input = format!("[ {}[{}1] ]", "{\"a\": 1.0},".repeat(len), "1,".repeat(len));
        let output = warm().run(0, |db| {
            let (head, mut output) = (head_of(db, input.as_bytes())?, Vec::new());
            text_of(db, &head, &mut |part| {
                output.extend_from_slice(part);
                Ok(())
            })?;
            Ok(output)
        });
        assert_eq!(output.unwrap(), input.replace(' ', "").as_bytes());
    }
}
