//! The routing core of the real clients, on the simulated network and clock.

use ringkv_client::router::{Action, LinkId, Options, PipelineRun, Router, Ticket};
use ringkv_client::{Answer, ClientConfig, ClientError, Command, Routing};
use ringkv_io::executor::signal::{Signal, race};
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
    /// The links up to this one lose all bytes.
    forgotten: Cell<Option<LinkId>>,
    redirections: RefCell<BTreeMap<SocketAddr, SocketAddr>>,
}

impl Routed {
    pub(crate) async fn connect(io: Io, seed: SocketAddr, routing: Routing) -> Result<Rc<Routed>, ClientError> {
        let config = ClientConfig { addresses: vec![seed.to_string()], ..ClientConfig::default() };
        let router = RefCell::new(Router::new(config, routing, io.random_u64().into(), io.now()));
        let (links, results, next_tag, changed, forgotten, redirections) = Default::default();
        let client = Rc::new(Routed { io, router, links, results, next_tag, changed, forgotten, redirections });
        drop(client.io.spawn(Class::Foreground, client.clone().run_timers()));
        loop {
            match client.update(|router| router.status()) {
                Some(status) => return status.map(|()| client),
                None => client.changed.wait().await,
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn counters(&self) -> ringkv_client::Counters {
        self.router.borrow().counters()
    }

    /// The open connections fall silent, as behind a NAT that has forgotten them.
    pub(crate) fn forget_connections(&self) {
        self.forgotten.set(self.links.borrow().keys().max().copied());
    }

    /// From now on these addresses lead to other machines.
    pub(crate) fn redirect(&self, redirections: impl IntoIterator<Item = (SocketAddr, SocketAddr)>) {
        self.redirections.replace(redirections.into_iter().collect());
        self.forget_connections();
    }

    pub(crate) async fn bind(self: &Rc<Routed>, name: &str) -> Result<Options, ClientError> {
        let Answer::Namespaces(rows) = self.ask(Options::default(), Command::NamespaceTerms).await? else {
            return Err(ClientError::Protocol("no list of namespaces"));
        };
        self.router.borrow_mut().bind(Options::default(), name, &rows)
    }

    pub(crate) async fn ask(self: &Rc<Routed>, options: Options, command: Command<'_>) -> Outcome {
        self.run(options, vec![command]).await.remove(0)
    }

    /// Starts a command whose result nobody takes.
    pub(crate) fn begin(self: &Rc<Routed>, options: &Options, command: Command<'_>) -> Ticket {
        self.update(|router| router.submit(self.io.now(), u64::MAX, options, command))
    }

    pub(crate) fn cancel(self: &Rc<Routed>, tickets: impl IntoIterator<Item = Ticket>) {
        self.update(|router| router.cancel(self.io.now(), tickets));
    }

    pub(crate) async fn idle(&self) {
        self.changed.until(|| self.router.borrow().is_idle()).await;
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
        let address = self.redirections.borrow().get(&address).copied().unwrap_or(address);
        if let Ok(socket) = self.io.connect(address).await {
            let closed = signal.until(|| !self.links.borrow().contains_key(&link));
            race(closed, race(self.read(link, &socket), self.write(link, &socket, &signal))).await;
            self.io.close(&socket);
        }
        self.update(|router| router.closed(self.io.now(), link, "the connection has ended"));
    }

    async fn read(self: &Rc<Routed>, link: LinkId, socket: &Socket) {
        while let Ok(Some(chunk)) = self.io.receive_chunk(socket).await {
            if Some(link) > self.forgotten.get() {
                self.update(|router| router.receive(self.io.now(), link, &chunk));
            }
        }
    }

    async fn write(self: &Rc<Routed>, link: LinkId, socket: &Socket, signal: &Signal) {
        loop {
            signal.until(|| !self.router.borrow().output(link).is_empty()).await;
            let bytes = self.router.borrow().output(link).to_vec();
            self.update(|router| router.mark_sent(link, bytes.len()));
            if Some(link) > self.forgotten.get() && self.io.send(socket, bytes).await.is_err() {
                return;
            }
        }
    }
}
