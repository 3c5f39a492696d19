//! The translator by itself. `tests/program/memcached.rs` has the commands on a node, and `tests/compat/memcached_diff.py` compares them
//! with memcached.

use super::{Translator, Words, answer, find, number, put_number};
use ringkv_wire::resp::{Answer, RequestReader};

/// The commands for some input, with `|` between their words.
fn commands(translator: &mut Translator, input: &[u8]) -> Vec<String> {
    let (mut bytes, mut reader, mut found) = (Vec::new(), RequestReader::new(usize::MAX), Vec::new());
    input.chunks(1000).for_each(|chunk| translator.requests(chunk, &mut bytes));
    reader.feed(&bytes);
    while let Some(args) = reader.next_request().expect("valid RESP") {
        found.push(args.iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join("|"));
    }
    found
}

/// The replies for some answers, which arrive byte by byte.
fn replies(translator: &mut Translator, answers: &str) -> String {
    let mut out = Vec::new();
    answers.as_bytes().chunks(1).for_each(|byte| translator.replies(byte, &mut out));
    String::from_utf8_lossy(&out).into_owned()
}

#[test]
fn each_request_becomes_one_command_and_its_answer_one_reply() {
    let translator = &mut Translator::new(15, false);
    let found = commands(translator, b"get a  b\r\nset k 1 0 2 noreply\r\n\r\n\r\nwhat\nmg YQ== b N5\r\ndelete noreply\r\nflush_all 0\r\n");
    let wanted = [
        "memcached-get|a|b|get",
        "memcached-set|k|set k 1 0 2 noreply|\r\n\r\n",
        "ping",
        "memcached-set|a|mg YQ== b N5|",
        "memcached-update|noreply|delete noreply",
        "flushdb",
    ];
    assert_eq!(found, wanted);
    let answers = "$0\r\n\r\n-OOM full\r\n+PONG\r\n-OOM full\r\n$9\r\nDELETED\r\n\r\n+OK\r\n";
    assert_eq!(replies(translator, answers), "END\r\nERROR\r\nSERVER_ERROR out of memory storing object\r\nDELETED\r\nOK\r\n");
}

#[test]
fn a_long_get_runs_in_parts_and_has_one_end_or_one_error() {
    let keys: Vec<String> = (0..3000).map(|at| format!("key{at}")).collect();
    let line = format!("gat 5 {}\r\nmn\r\n", keys.join(" "));
    let part = "$16\r\nVALUE a 0 1\r\nx\r\n\r\n";
    for (second, wanted) in
        [(part, "VALUE a 0 1\r\nx\r\n".repeat(3) + "END"), ("-BUSY\r\n", "VALUE a 0 1\r\nx\r\nSERVER_ERROR BUSY".to_owned())]
    {
        let translator = &mut Translator::new(15, false);
        let found = commands(translator, line.as_bytes());
        let parts = found.iter().filter_map(|command| command.strip_prefix("memcached-update|")?.strip_suffix("|gat 5"));
        assert_eq!((found.len(), parts.collect::<Vec<_>>().join("|")), (4, keys.join("|")));
        assert_eq!(replies(translator, &format!("{part}{second}{part}+PONG\r\n")), wanted + "\r\nMN\r\n");
    }
}

#[test]
fn a_request_past_a_limit_is_refused_and_its_data_does_not_run() {
    let long = "x".repeat(20_000);
    let large = format!("set k 0 0 16000000\r\n{}\r\n", "flush_all\n".repeat(1_600_000));
    let requests = [
        (format!("set {} 0 0 9\r\nflush_all\r\n", &long[..251]), "ping", "CLIENT_ERROR bad command line format"),
        (format!("touch {long} flush_all\r\n"), "ping", "CLIENT_ERROR line too long"),
        (format!("get {long}\r\n"), "ping", "CLIENT_ERROR line too long"),
        (large, "memcached-update|k|delete", "SERVER_ERROR object too large for cache"),
    ];
    for (request, command, reply) in requests {
        let translator = &mut Translator::new(15, false);
        assert_eq!(commands(translator, format!("{request}mn\r\n").as_bytes()), [command, "ping"]);
        assert_eq!(replies(translator, "+PONG\r\n+PONG\r\n"), format!("{reply}\r\nMN\r\n"));
    }
}

#[test]
fn a_web_page_ends_the_connection() {
    let translator = &mut Translator::new(15, false);
    assert_eq!(commands(translator, b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nflush_all\r\n"), ["quit"]);
    assert_eq!(replies(translator, "+OK\r\n"), "");
    // A browser also sends a path that is too long for a line.
    let long = format!("POST /{} HTTP/1.1\r\nHost: localhost\r\n\r\nflush_all\r\n", "a".repeat(10_000));
    assert_eq!(commands(&mut Translator::new(15, false), long.as_bytes()), ["ping", "quit"]);
}

/// A packet of the binary protocol with the opaque 7. Its body is the extras, the key and the value.
fn packet([magic, opcode, status, token]: [u8; 4], body: [&[u8]; 3]) -> Vec<u8> {
    let (head, len) = ([magic, opcode, 0, body[1].len() as u8, body[0].len() as u8, 0, 0, status], body.concat().len() as u32);
    [&head[..], &len.to_be_bytes(), &[0, 0, 0, 7], &u64::from(token).to_be_bytes(), &body.concat()].concat()
}

#[test]
fn a_binary_request_is_a_text_request_with_other_bytes() {
    let translator = &mut Translator::new(15, true);
    let mut check = |(opcode, token), body, command: &str, answer: &str, reply: Option<(u8, u8, [&[u8]; 3])>| {
        assert_eq!(commands(translator, &packet([0x80, opcode, 0, token], body)), [command]);
        let mut out = Vec::new();
        format!("{answer}\r\n").bytes().for_each(|byte| translator.replies(&[byte], &mut out));
        assert_eq!(out, reply.map(|(status, token, body)| packet([0x81, opcode, status, token], body)).unwrap_or_default(), "{command}");
    };
    let says = |status, text: &'static str| Some((status, 0, [b"", b"", text.as_bytes()]));
    let (extras, large) = (b"\0\0\0\x03\0\0\0\x09", vec![0x80; 16_000_000]);
    check((0x09, 0), [b"", b"k", b""], "memcached-get|k|gets", "-NOAUTH", says(0x20, "Auth failure."));
    check((0x20, 0), [b"", b"", b""], "ping", "-NOAUTH", says(0, "PLAIN"));
    check((0x21, 0), [b"", b"PLAIN", b"\0ada\0x"], "auth|ada|x", "-WRONGPASS", says(0x20, "Auth failure."));
    check((0x21, 0), [b"", b"PLAIN", b"ada\0ada\0a b"], "auth|ada|a b", "+OK", says(0, "Authenticated"));
    check((0x11, 5), [extras, b"k", b""], "memcached-set|k|ms - - c MS F3 T9 C5|\r\n", "$7\r\nHD c6\r\n", None);
    check((0x12, 0), [extras, b"k", b"v"], "memcached-set|k|ms - - c ME F3 T9|v\r\n", "-OOM", says(0x82, "Out of memory"));
    check(
        (0x0d, 0),
        [b"", b" \n", b""],
        "memcached-get| \n|gets",
        "$19\r\nVALUE  \n 3 1 6\r\nv\r\n",
        Some((0, 6, [&extras[..4], b" \n", b"v"])),
    );
    check((0x01, 0), [extras, b"k", &large], "memcached-update|k|delete", "$0\r\n", says(3, "Too large."));
    check((0x70, 0), [b"", b"", &large[..50]], "ping", "+PONG", says(0x81, "Unknown command"));
    check((0x00, 0), [b"", b"k", &large[..50]], "quit", "+OK", says(4, "Invalid arguments"));
}

#[test]
fn the_first_set_logs_in_until_it_succeeds() {
    let translator = &mut Translator::new(15, true);
    let full = ("-ERR max number of clients reached\r\n", "SERVER_ERROR ERR max number of clients reached\r\n");
    for (answer, reply) in [("-WRONGPASS\r\n", "CLIENT_ERROR authentication failure\r\n"), full, ("+OK\r\n", "STORED\r\n")] {
        assert_eq!(commands(translator, b"set auth 0 0 9\r\nada a b c\r\n"), ["auth|ada|a b c"]);
        assert_eq!(replies(translator, answer), reply);
    }
    assert_eq!(commands(translator, b"set k 0 0 1\r\nv\r\n"), ["memcached-set|k|set k 0 0 1|v\r\n"]);
}

#[test]
fn a_number_fits_its_type_or_is_none() {
    assert_eq!(
        [&b"4294967295"[..], b"4294967296", b"-1", b"+7", b"", b"1x"].map(number::<u32>),
        [Some(u32::MAX), None, None, Some(7), None, None]
    );
    assert_eq!([&b"18446744073709551615"[..], b"18446744073709551616"].map(number::<u64>), [Some(u64::MAX), None]);
}

#[test]
fn a_byte_is_found_at_its_first_position_among_any_others() {
    for other in (0..=u8::MAX).filter(|other| *other != b' ') {
        for len in 0..20 {
            let mut bytes = vec![other; len];
            assert_eq!(find(b' ', &bytes), None);
            for at in (0..len).rev() {
                bytes[at] = b' ';
                assert_eq!(find(b' ', &bytes), Some(at));
            }
        }
    }
    assert_eq!(Words(b"  a 12345678  \tb ").collect::<Vec<_>>(), [&b"a"[..], b"12345678", b"\tb"]);
}

#[test]
fn numbers_and_lengths_of_replies_are_written_in_decimal() {
    for number in (0..1100).chain([65_536, 65_543, u64::MAX]) {
        let mut out = Vec::new();
        put_number(&mut out, number);
        assert_eq!(out, number.to_string().as_bytes());
    }
    for len in 0..1100 {
        let (mut out, text) = (b"+OK\r\n".to_vec(), "x".repeat(len));
        let done = answer(&mut Answer { out: &mut out, is_resp3: false }, |out| {
            out.extend_from_slice(text.as_bytes());
            Ok(())
        });
        assert!(done.is_ok());
        assert_eq!(out, format!("+OK\r\n${len}\r\n{text}\r\n").as_bytes());
    }
}
