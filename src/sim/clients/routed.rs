//! The routing core of the real clients, on the simulated network and clock.

use ringkv_client::router::{Action, LinkId, Options, PipelineRun, Router};
use ringkv_client::{Answer, ClientConfig, ClientError, Command, Counters, Routing};
use ringkv_io::signal::{Signal, race};
use ringkv_io::{Class, Io, Socket, SocketAddr};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

type Outcome = Result<Answer, ClientError>;

/// A client that tasks share.
pub(crate) struct Routed {
    io: Io,
    router: RefCell<Router>,
    /// The signal of each open link.
    links: RefCell<BTreeMap<LinkId, Rc<Signal>>>,
    results: RefCell<BTreeMap<u64, Outcome>>,
    next_tag: Cell<u64>,
    changed: Signal,
}

impl Routed {
    pub(crate) async fn connect(io: Io, seed: SocketAddr, routing: Routing) -> Result<Rc<Routed>, ClientError> {
        let config = ClientConfig { addresses: vec![seed.to_string()], ..ClientConfig::default() };
        let router = RefCell::new(Router::new(config, routing, io.random_u64().into(), io.now()));
        let (links, results, next_tag, changed) = Default::default();
        let client = Rc::new(Routed { io, router, links, results, next_tag, changed });
        drop(client.io.spawn(Class::Foreground, client.clone().run_timers()));
        loop {
            match client.update(|router| router.status()) {
                Some(status) => return status.map(|()| client),
                None => client.changed.wait().await,
            }
        }
    }

    pub(crate) fn counters(&self) -> Counters {
        self.router.borrow().counters()
    }

    /// Runs commands as a pipeline.
    pub(crate) async fn run(self: &Rc<Routed>, options: Options, commands: Vec<Command<'_>>) -> Vec<Outcome> {
        let tags = self.next_tag.get()..self.next_tag.get() + commands.len() as u64;
        self.next_tag.set(tags.end);
        let mut run = PipelineRun::new(&mut self.router.borrow_mut(), self.io.now(), tags.start, options, commands);
        for tag in tags {
            self.update(|router| run.feed(router, self.io.now()));
            self.changed.until(|| self.results.borrow().contains_key(&tag)).await;
            run.take(tag, self.results.borrow_mut().remove(&tag).expect("it has come"));
        }
        run.into_results()
    }

    fn update<T>(self: &Rc<Routed>, change: impl FnOnce(&mut Router) -> T) -> T {
        let (router, links) = (&mut *self.router.borrow_mut(), &mut *self.links.borrow_mut());
        let result = change(router);
        while let Some(action) = router.poll_action() {
            match action {
                Action::Dial(link, address) => {
                    let signal = links.entry(link).or_default().clone();
                    drop(self.io.spawn(Class::Foreground, self.clone().serve(link, address.parse().expect("an address"), signal)));
                }
                Action::Send(link) => links.get(&link).iter().for_each(|signal| signal.raise()),
                Action::Close(link) => links.remove(&link).iter().for_each(|signal| signal.raise()),
            }
        }
        self.results.borrow_mut().extend(std::iter::from_fn(|| router.poll_finished()));
        self.changed.raise();
        result
    }

    async fn run_timers(self: Rc<Routed>) {
        loop {
            let due = self.router.borrow().next_timeout();
            let moved = self.changed.until(|| self.router.borrow().next_timeout() != due);
            match due {
                Some(due) => race(moved, self.io.sleep_until(due)).await,
                None => moved.await,
            }
            self.update(|router| router.handle_timeout(self.io.now()));
        }
    }

    async fn serve(self: Rc<Routed>, link: LinkId, address: SocketAddr, signal: Rc<Signal>) {
        if let Ok(socket) = self.io.connect(address).await {
            let closed = signal.until(|| !self.links.borrow().contains_key(&link));
            race(closed, race(self.read(link, &socket), self.write(link, &socket, &signal))).await;
            self.io.close(&socket);
        }
        self.update(|router| router.closed(self.io.now(), link, "the connection has ended"));
    }

    async fn read(self: &Rc<Routed>, link: LinkId, socket: &Socket) {
        while let Ok(Some(chunk)) = self.io.receive_chunk(socket).await {
            self.update(|router| router.receive(self.io.now(), link, &chunk));
        }
    }

    async fn write(self: &Rc<Routed>, link: LinkId, socket: &Socket, signal: &Signal) {
        loop {
            signal.until(|| !self.router.borrow().output(link).is_empty()).await;
            let bytes = self.router.borrow().output(link).to_vec();
            self.update(|router| router.mark_sent(link, bytes.len()));
            if self.io.send(socket, bytes).await.is_err() {
                return;
            }
        }
    }
}
