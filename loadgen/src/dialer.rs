//! Opens connections on short-lived threads, so that a silent server holds up no request to the others.

use crate::protocol::handshake::connect;
use crate::protocol::{Greeted, Target};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// Further dials wait for one of these threads to end.
const THREADS_MAX: usize = 256;

/// The token of a dial, and its result.
type Dialed = (usize, io::Result<Greeted>);

struct Shared {
    target: Target,
    credential: Vec<u8>,
    results: Sender<Dialed>,
    bell: UnixStream,
}

impl Shared {
    /// The dialer may be gone by now.
    fn report(&self, dialed: Dialed) {
        if self.results.send(dialed).is_ok() {
            _ = (&self.bell).write(&[0]);
        }
    }
}

/// Its descriptor becomes readable when `take_results` has something.
pub struct Dialer {
    shared: Arc<Shared>,
    results: Receiver<Dialed>,
    bell: UnixStream,
    waiting: VecDeque<(usize, String)>,
    threads: usize,
}

impl Dialer {
    pub fn new(target: &Target, credential: &[u8]) -> io::Result<Dialer> {
        let ((sender, results), (ringer, bell)) = (channel(), UnixStream::pair()?);
        ringer.set_nonblocking(true)?;
        bell.set_nonblocking(true)?;
        let shared = Arc::new(Shared { target: target.clone(), credential: credential.to_vec(), results: sender, bell: ringer });
        Ok(Dialer { shared, results, bell, waiting: VecDeque::new(), threads: 0 })
    }

    pub fn dial(&mut self, token: usize, address: String) {
        self.waiting.push_back((token, address));
        self.start_threads();
    }

    /// Forgets a dial, unless it has begun.
    pub fn cancel(&mut self, token: usize) {
        self.waiting.retain(|(other, _)| *other != token);
    }

    pub fn take_results(&mut self) -> Vec<Dialed> {
        _ = self.bell.read(&mut [0; THREADS_MAX]);
        let results: Vec<Dialed> = self.results.try_iter().collect();
        self.threads -= results.len();
        self.start_threads();
        results
    }

    fn start_threads(&mut self) {
        while self.threads < THREADS_MAX
            && let Some((token, address)) = self.waiting.pop_front()
        {
            self.threads += 1;
            let shared = self.shared.clone();
            let dial = move || shared.report((token, connect(&shared.target, &address, &shared.credential)));
            if let Err(error) = std::thread::Builder::new().name("dialer".into()).spawn(dial) {
                self.shared.report((token, Err(error)));
            }
        }
    }
}

impl AsRawFd for Dialer {
    fn as_raw_fd(&self) -> RawFd {
        self.bell.as_raw_fd()
    }
}
