//! The rules of the wait queues, with probes and tries played by hand.

use super::*;

fn join(queues: &Rc<Queues>, keys: &str, wish: &Wish, signature: Option<&str>) -> Rc<Ticket> {
    let wishes = keys.bytes().map(|key| (vec![key], wish.clone())).collect();
    queues.join(Request { database: 0, wishes, signature: signature.map(Vec::from), is_new: true })
}

fn worker(queues: &Rc<Queues>, keys: &str) -> Rc<Ticket> {
    join(queues, keys, &Wish::List, None)
}

/// Answers all probes that are due, and counts them. Only the key `a` exists.
fn probe(queues: &Queues, of_a: impl Fn() -> Summary) -> usize {
    let mut count = 0;
    while let Some(probe) = queues.begin_probe() {
        let summary = if *probe.queue.name.1 == *b"a" { of_a() } else { Summary::Absent };
        queues.end_probe(probe, Probed::Read(summary, Receipt::FULFILLED));
        count += 1;
    }
    count
}

fn write_a(queues: &Queues) {
    queues.key_changed(&queues.all.borrow()[&(0, b"a"[..].into())]);
}

fn called(tickets: &[Rc<Ticket>]) -> Vec<usize> {
    (0..tickets.len()).filter(|at| tickets[*at].is_called() && !tickets[*at].has_left.get()).collect()
}

fn serve(ticket: &Ticket) {
    ticket.found(ticket.begin_try(), Receipt::FULFILLED, || None);
}

#[test]
fn a_crowd_shares_its_probes_and_leaves_without_a_try() {
    let queues = Rc::default();
    let mut tickets: Vec<_> = (0..300).map(|at| worker(&queues, ["ab", "ca", "bcd"][at % 3])).collect();
    assert_eq!(probe(&queues, || Summary::Absent), 4);
    assert!(tickets.iter().all(|ticket| ticket.is_checked()));
    tickets.drain(..200);
    assert_eq!((called(&tickets), probe(&queues, || Summary::Absent)), (vec![], 0));
    drop(tickets);
    assert!(queues.is_empty());
}

#[test]
fn each_element_calls_one_worker_in_the_order_of_arrival() {
    let queues = Rc::default();
    let tickets = ["bc", "ab", "ca", "ad"].map(|keys| worker(&queues, keys));
    probe(&queues, || Summary::Absent);
    write_a(&queues);
    probe(&queues, || Summary::List(2));
    for next in [1, 2] {
        assert_eq!(called(&tickets), [next]);
        serve(&tickets[next]);
    }
    assert!(called(&tickets).is_empty());
    // One of them has taken from another key.
    assert_eq!((probe(&queues, || Summary::List(1)), called(&tickets)), (1, vec![3]));
}

#[test]
fn a_probe_says_nothing_about_a_later_ticket() {
    let queues = Rc::default();
    let (early, begun) = (worker(&queues, "a"), queues.begin_probe().unwrap());
    let late = worker(&queues, "a");
    queues.end_probe(begun, Probed::Read(Summary::Absent, Receipt::FULFILLED));
    assert!(early.is_checked() && !late.is_checked());
    queues.end_probe(queues.begin_probe().unwrap(), Probed::Unchanged);
    assert!(late.is_checked());
}

#[test]
fn an_empty_try_is_repeated_only_after_a_write() {
    let queues = Rc::default();
    let tickets = ["ab", "ab"].map(|keys| worker(&queues, keys));
    for (is_written, expected) in [(true, vec![0]), (false, vec![])] {
        probe(&queues, || Summary::List(1));
        let began_at = tickets[0].begin_try();
        if is_written {
            write_a(&queues);
        }
        tickets[0].found_nothing(began_at);
        probe(&queues, || Summary::List(1));
        assert_eq!(called(&tickets), expected);
        assert!(tickets[1].is_checked());
    }
}

#[test]
fn another_type_is_an_error_only_on_arrival() {
    let queues = Rc::default();
    let blocked = worker(&queues, "ab");
    probe(&queues, || Summary::Absent);
    let new = worker(&queues, "ab");
    probe(&queues, || Summary::OtherType);
    assert_eq!(called(&[blocked, new]), [1]);
}

#[test]
fn a_reply_goes_to_equal_readers_that_came_before_the_try() {
    let (queues, wish) = (Rc::default(), Wish::After(b"0".into()));
    let mut tickets = Vec::from(["x", "x", "y"].map(|signature| join(&queues, "ab", &wish, Some(signature))));
    probe(&queues, || Summary::Stream { last: Id::MAX, groups: BTreeMap::new() });
    let began_at = tickets[0].begin_try();
    tickets.push(join(&queues, "ab", &wish, Some("x")));
    tickets[0].found(began_at, Receipt::FULFILLED, || Some(Reply::small(Vec::new())));
    assert_eq!(Vec::from_iter(tickets.iter().map(|ticket| ticket.reply.take().is_some())), [false, true, false, false]);
    assert_eq!(called(&tickets), [2, 3]);
}

#[test]
fn a_failed_probe_answers_only_the_clients_of_its_key() {
    let queues = Rc::default();
    let tickets = ["ab", "bc"].map(|keys| worker(&queues, keys));
    queues.end_probe(queues.begin_probe().unwrap(), Probed::Failed(Reply::error("CLUSTERDOWN")));
    probe(&queues, || Summary::Absent);
    assert!(tickets[0].reply.take().is_some() && tickets[1].is_checked() && !tickets[1].is_called());
}
