//! Keys that several clients write while others read them.

use crate::common::Node;
use crate::common::typed::Typed;

fn number(answer: &str) -> u64 {
    answer.trim_start_matches(':').parse().unwrap_or_else(|_| panic!("no number: {answer}"))
}

#[test]
fn writers_see_what_they_have_written_and_no_reader_goes_back() {
    let node = Node::fresh(&[]);
    let (mut one, mut other, mut reader) = (Typed::connect(node.redis), Typed::connect(node.redis), Typed::connect(node.redis));
    let (mut read, mut written) = (0, 0);
    for _ in 0..500 {
        for writer in [&mut one, &mut other] {
            writer.send("incr n\r\nget n\r\nhincrby h n 1\r\nhget h n");
        }
        reader.send("get n\r\nmget n n\r\nget n");
        for writer in [&mut one, &mut other] {
            for _ in 0..2 {
                let (wrote, saw) = (number(&writer.answer()), number(&writer.answer()));
                assert!(saw >= wrote, "wrote {wrote}, then saw {saw}");
                written = written.max(wrote);
            }
        }
        let (first, both, last) = (reader.answer(), reader.answer(), reader.answer());
        // It may have come before the first write.
        if let (Ok(first), [two, three]) = (first.parse::<u64>(), &both.trim_matches(['[', ']']).split(' ').collect::<Vec<_>>()[..]) {
            let seen = [read, first, number(two), number(three), number(&last)];
            assert!(seen.is_sorted() && two == three, "{seen:?}");
            read = seen[4];
        }
        // What was answered is seen by all.
        let now = number(&reader.ask("get n"));
        assert!(now >= written.max(read), "saw {now} after {written}");
        read = now;
    }
    assert_eq!((read, written), (1000, 1000));
}
