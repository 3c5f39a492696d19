//! MONITOR: clients that are shown every command of the node as it runs.
//!
//! Each core knows how many monitors the others have. Where there is none, a command costs one look at a flag.

use crate::client::Client;
use crate::cores::words::OperatorWord;
use crate::pubsub::post::Post;
use crate::stats::secrets::{quote, without_secrets};
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_keyspace::shared::Shared;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Args;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

/// What a core knows of monitors.
pub(crate) struct Monitors {
    shared: Rc<Shared>,
    here: RefCell<Vec<Rc<Client>>>,
    post: Rc<Post>,
    /// The other cores and the visitors that have some.
    elsewhere: RefCell<BTreeSet<usize>>,
    is_on: Cell<bool>,
}

impl Monitors {
    pub(crate) fn new(shared: &Rc<Shared>, post: &Rc<Post>) -> Monitors {
        Monitors {
            post: post.clone(),
            shared: shared.clone(),
            here: RefCell::default(),
            elsewhere: RefCell::default(),
            is_on: Cell::new(false),
        }
    }

    /// Somebody wants to see commands.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.get()
    }

    pub(crate) fn count(&self) -> usize {
        self.here.borrow().len()
    }

    pub(crate) fn has(&self, client: &Rc<Client>) -> bool {
        self.here.borrow().iter().any(|other| Rc::ptr_eq(other, client))
    }

    /// Another core has so many.
    pub(crate) fn set_elsewhere(&self, core: usize, count: usize) {
        _ = if count > 0 { self.elsewhere.borrow_mut().insert(core) } else { self.elsewhere.borrow_mut().remove(&core) };
        self.look();
    }

    fn look(&self) {
        let is_on = !self.here.borrow().is_empty() || !self.elsewhere.borrow().is_empty();
        self.is_on.set(is_on);
        self.shared.are_scripts_shown.set(is_on);
    }
}

/// Who has given a command.
#[derive(Clone, Copy)]
pub(crate) enum Giver<'a> {
    Client(&'a Client),
    Script,
}

impl Monitors {
    /// Shows a command to all monitors, those of other cores too. Only if `Monitors::is_on`.
    pub(crate) fn show(&self, giver: Giver<'_>, database: u8, row: &CommandSpec, args: Args<'_>) {
        // The caller's own node shows the commands of a job.
        if row.has_flag(Flag::Admin) || matches!(giver, Giver::Client(Client { job: Some(_), .. })) {
            return;
        }
        let common = &self.shared.common;
        let us = common.io.now().0 / 1000 % 1000;
        let time = format!("+{}.{:03}{us:03} ", common.io.wall_ms() / 1000, common.io.wall_ms() % 1000);
        let who = match giver {
            Giver::Client(client) => format!("[{database} {}]", client.about.borrow().address),
            Giver::Script => format!("[{database} lua]"),
        };
        let mut line = [time.as_bytes(), who.as_bytes()].concat();
        for word in without_secrets(row, args) {
            line.push(b' ');
            quote(word, &mut line);
        }
        line.extend(b"\r\n");
        self.spread_line(&line.into());
    }

    /// A core that is far behind misses the line.
    pub(crate) fn spread_line(&self, line: &Arc<[u8]>) {
        let common = &self.shared.common;
        self.show_line(line);
        for to in self.elsewhere.borrow().iter().filter(|to| !common.mailbox.is_far_behind(self.post.core_of(**to))) {
            self.post.route(*to, OperatorWord::Command(line.clone()).into());
        }
    }

    /// Shows a line to the monitors of this core: behind the answer, if one waits for that.
    pub(crate) fn show_line(&self, line: &[u8]) {
        self.here.borrow().iter().for_each(|client| client.push(Receipt::FULFILLED, &mut line.to_vec()));
    }

    /// This client is shown all commands from now on, or no longer.
    pub(crate) fn set(&self, client: &Rc<Client>, is_monitor: bool) {
        if self.has(client) == is_monitor {
            return;
        }
        let count = {
            let mut here = self.here.borrow_mut();
            if is_monitor {
                here.push(client.clone());
            } else {
                here.retain(|other| !Rc::ptr_eq(other, client));
            }
            here.len()
        };
        self.look();
        self.post.tell_interest(OperatorWord::Monitors { count }.into());
    }
}
