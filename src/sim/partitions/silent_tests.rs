//! Workers wait at all nodes, and one node falls silent. Jobs that are pushed afterwards must reach the workers of the others.

use super::directed::Directed;
use crate::databases::{Talk, lines};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How a worker waits, and how a job is pushed. `@` stands for the queue, and `#` for the job.
const QUEUES: [(&str, &str); 13] = [
    ("brpop @ 0", "lpush @ #"),
    ("blpop @ 50", "lpush @ #"),
    ("brpop @a @b @c @ 0", "lpush @ #"),
    ("blmpop 0 1 @ left count 2", "rpush @ #"),
    ("blmpop 0 3 @a @b @ left", "rpush @ #"),
    ("blmove @ {@}taken left right 0", "rpush @ #"),
    ("brpoplpush @ @taken 0", "lpush @ #"),
    ("bzpopmin @ 0", "zadd @ 1 #"),
    ("bzpopmax @a @b @ 0", "zadd @ 1 #"),
    ("bzmpop 0 1 @ min", "zadd @ 1 #"),
    ("xreadgroup group g c count 1 block 0 noack streams @s >", "xadd @s * f #"),
    ("xreadgroup group g c block 0 streams @s >", "xadd @s * f #"),
    ("xreadgroup group g c count 1 block 0 noack streams @s @t @u > > >", "xadd @s * f #"),
];
const WORKERS_A_NODE: usize = 3;

struct Queues {
    cluster: Directed,
    pushed: BTreeSet<String>,
    /// The jobs that workers have got, each with its worker's node.
    done: Rc<RefCell<Vec<(usize, String)>>>,
}

fn for_queue(line: &str, queue: usize) -> String {
    line.replace('@', &format!("q{queue}"))
}

impl Queues {
    fn new(is_spread: bool) -> Queues {
        let cluster = if is_spread { Directed::spread() } else { Directed::new(3, 1) };
        let queues = Queues { cluster, pushed: BTreeSet::new(), done: Rc::default() };
        let groups = |queue| ["s", "t", "u"].map(|stream| format!("xgroup create q{queue}{stream} g $ mkstream"));
        queues.ask(0, (0..QUEUES.len()).flat_map(groups).collect());
        queues
    }

    fn ask(&self, node: usize, commands: Vec<String>) {
        let commands = lines(&commands.iter().map(String::as_str).collect::<Vec<_>>());
        let answers = self.cluster.await_client(&self.cluster.send(node, commands));
        assert!(answers.iter().all(|answer| !answer[0].starts_with('-')), "{answers:?}");
    }

    /// Starts one worker for each queue.
    fn add_workers(&self, node: usize) {
        for (queue, (wait, _)) in QUEUES.iter().enumerate() {
            let (port, done, wait) = (self.cluster.redis_port(node), self.done.clone(), lines(&[&for_queue(wait, queue)]));
            drop(self.cluster.spawn(async move |io| {
                let talk = Talk::open(&io, port).await.expect("the node listens");
                while let Some(answers) = talk.ask(&wait).await.filter(|answers| !answers.concat().concat().starts_with('-')) {
                    done.borrow_mut().extend(answers.concat().into_iter().filter(|word| word.starts_with("job")).map(|job| (node, job)));
                }
            }));
        }
        self.pass_ms(100);
    }

    /// Pushes so many jobs to each queue.
    fn push(&mut self, node: usize, count: usize) {
        let mut commands = Vec::new();
        for queue in (0..QUEUES.len()).flat_map(|queue| std::iter::repeat_n(queue, count)) {
            let job = format!("job{queue}/{}", self.pushed.len());
            commands.push(for_queue(QUEUES[queue].1, queue).replace('#', &job));
            self.pushed.insert(job);
        }
        self.ask(node, commands);
    }

    fn pass_ms(&self, ms: u64) {
        self.cluster.run.world.run_for(Duration::from_millis(ms));
    }

    /// Nothing passes between a node and the others for so long. No socket is closed.
    fn silence(&self, node: usize, time: Duration) {
        let (world, own) = (self.cluster.run.world.clone(), self.cluster.machine(node));
        let others = (0..3).filter(|other| *other != node).map(|other| self.cluster.machine(other));
        let paths: Vec<_> = others.flat_map(|other| [(own, other), (other, own)]).collect();
        paths.iter().for_each(|(from, to)| world.cut(*from, *to));
        drop(self.cluster.spawn(async move |io| {
            io.sleep(time).await;
            paths.into_iter().for_each(|(from, to)| world.heal(from, to));
        }));
    }

    fn expect_each_job_done_once(&self, what: &str) {
        let done: BTreeSet<String> = self.done.borrow().iter().map(|(_, job)| job.clone()).collect();
        assert_eq!(self.pushed.difference(&done).collect::<Vec<_>>(), Vec::<&String>::new(), "{what}: these jobs have reached no worker");
        assert_eq!(self.done.borrow().len(), self.pushed.len(), "{what}: a job was done twice");
    }
}

#[test]
#[ignore = "full tier"]
fn jobs_that_are_pushed_after_a_node_fell_silent_reach_other_workers() {
    for (is_spread, silent) in [false, true].into_iter().flat_map(|is_spread| (0..3).map(move |node| (is_spread, node))) {
        let (mut queues, producer) = (Queues::new(is_spread), (silent + 1) % 3);
        (0..3 * WORKERS_A_NODE).for_each(|worker| queues.add_workers(worker % 3));
        // An offer that the node has accepted for these jobs must not count for later ones.
        queues.push(producer, 2);
        queues.cluster.await_that("the first jobs are done", |_| queues.done.borrow().len() == queues.pushed.len());
        queues.pass_ms(50);
        queues.silence(silent, Duration::from_secs(3600));
        queues.pass_ms(5);
        queues.push(producer, 12);
        queues.cluster.pass(3);
        queues.expect_each_job_done_once(&format!("spread {is_spread}, node {silent}"));
    }
}

#[test]
#[ignore = "full tier"]
fn the_only_workers_get_their_jobs_when_their_node_answers_again() {
    for (is_spread, silent) in [(false, 0), (false, 1), (true, 2)] {
        let mut queues = Queues::new(is_spread);
        queues.add_workers(silent);
        // The offers lapse, and the links stay.
        queues.silence(silent, Duration::from_millis(300));
        queues.push((silent + 1) % 3, 2);
        queues.cluster.pass(3);
        queues.expect_each_job_done_once(&format!("spread {is_spread}, node {silent}"));
    }
}

#[test]
fn workers_of_all_nodes_are_served_in_the_order_in_which_they_came() {
    let (mut queues, order) = (Queues::new(false), [2, 0, 1, 1, 2, 0]);
    order.into_iter().for_each(|node| queues.add_workers(node));
    for node in order {
        queues.push(0, 1);
        queues.pass_ms(100);
        assert_eq!(queues.done.take().iter().map(|(node, _)| *node).collect::<Vec<_>>(), [node; QUEUES.len()]);
    }
}
