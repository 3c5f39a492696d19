//! The scripts of a core: the machine that runs them, one at a time, and those that take long.
//!
//! Long scripts reserve the machine in the order of their arrival. A script's first try needs no reservation, because it never pauses. It
//! waits only for the script that runs now.

use crate::execution::queue::{Ticket, TicketGuard, TicketLock, WaitQueue};
use crate::places::is_strict;
use ringkv_acl::UserId;
use ringkv_acl::selector::AclRequest;
use ringkv_base::limits::STRICT_RUN_MS_MAX;
use ringkv_base::time::Mono;
use ringkv_command::REDIS_VERSION;
use ringkv_command::db::{CommandError, Db};
use ringkv_command::table::{CommandSpec, Gate, Rules};
use ringkv_runtime::Common;
use ringkv_runtime::grant::Asker;
use ringkv_script::{News, Scripts};
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";
const PART_OF_TRANSACTION: &str = "UNKILLABLE Sorry the script is a part of a transaction, which runs whole or not at all.";

/// Why a command is to end, once somebody says so.
pub(crate) type Ended = Rc<Cell<Option<&'static str>>>;

/// A script or a function that takes long.
pub struct RunningScript {
    volume: u8,
    pub since: Mono,
    /// The command that runs it.
    pub words: OwnedArgs,
    /// It is no part of a transaction.
    is_only: bool,
    ended: Ended,
}

impl RunningScript {
    fn is_function(&self) -> bool {
        self.words.args()[0].to_ascii_lowercase().starts_with(b"fcall")
    }

    /// Whether it is one of a strict namespace, and has had its time.
    pub(crate) fn is_overdue(&self, now: Mono) -> bool {
        is_strict(self.volume) && now.since(self.since) > Duration::from_millis(STRICT_RUN_MS_MAX)
    }

    /// What others are told who wait for it.
    pub(crate) fn busy(&self) -> &'static str {
        if self.is_function() {
            "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
        } else {
            "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
        }
    }
}

/// The most long crossing scripts of a core that have a machine of their own. A further one locks its whole database.
const OWN_MACHINES_MAX: usize = 4;

/// A script that waits for locks must not hold the core's machine, because the holders of those locks may need it.
pub(crate) struct OwnMachine {
    pub scripting: Scripting,
    _counted: Rc<()>,
}

/// See the module.
#[derive(Default)]
pub struct Scripting {
    machine: OnceCell<Scripts>,
    /// A script runs, or has stopped between two slices.
    is_running: Cell<bool>,
    /// The first tries that wait for the running script.
    first_tries: WaitQueue,
    reservations: Rc<TicketLock>,
    long: RefCell<Vec<Weak<RunningScript>>>,
    /// Each `OwnMachine` holds a clone.
    own_machines: Rc<()>,
}

impl Scripting {
    /// Made when the first script comes.
    ///
    /// # Errors
    /// There is no memory for it.
    pub fn machine(&self) -> Result<&Scripts, CommandError> {
        if self.machine.get().is_none() {
            let _ = self.machine.set(Scripts::new(REDIS_VERSION)?);
        }
        self.machine.get().ok_or_else(|| "ERR scripts are not available".into())
    }

    /// The machine, if it was made.
    pub fn started(&self) -> Option<&Scripts> {
        self.machine.get()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_running.get()
    }

    /// Waits until no script runs. That holds until the caller awaits something else.
    pub(crate) async fn idle(&self) {
        self.first_tries.until(|| !self.is_running()).await;
    }

    pub(crate) fn ticket(&self) -> Ticket {
        self.reservations.ticket()
    }

    /// Reserves the machine for a long command. The command must not wait for a lock while it has the reservation.
    pub(crate) async fn reserve(&self, ticket: Ticket) -> TicketGuard {
        let reservation = self.reservations.lock(ticket).await;
        self.first_tries.let_woken_run().await;
        reservation
    }

    /// EVAL, FCALL and the like. Gives a script that is new to this core. A long command calls `reserve` first.
    ///
    /// # Errors
    /// As a command.
    pub fn run(&self, db: &mut Db<'_>, args: Args<'_>, answer: &mut Answer<'_>) -> Result<News, CommandError> {
        if self.is_running() {
            // Only a first try gets here. The pause marks it as one that cannot end within this turn.
            return db.pause().and(Err(CommandError::Retry));
        }
        self.is_running.set(true);
        let done = self.machine().and_then(|machine| machine.run(db, args, answer));
        self.is_running.set(false);
        self.first_tries.wake_all();
        done
    }

    /// Gives `own` a machine that can run this command. None: there is none to be had.
    pub(crate) fn prepare_own(&self, own: &mut Option<OwnMachine>, args: Args<'_>) -> Option<()> {
        (own.is_some() || Rc::strong_count(&self.own_machines) <= OWN_MACHINES_MAX).then_some(())?;
        let own = own.get_or_insert_with(|| OwnMachine { scripting: Scripting::default(), _counted: self.own_machines.clone() });
        let (shared, own) = (self.machine().ok()?, own.scripting.machine().ok()?);
        let word = args[0].to_ascii_lowercase();
        if word.starts_with(b"evalsha") {
            shared.text_of(&args[1]).map_or(Ok(()), |text| own.restore(&text, false)).ok()?;
        } else if word.starts_with(b"eval") {
            shared.restore(&args[1], false).ok()?;
        } else if own.libraries().is_none() {
            own.adopt(&shared.libraries()?.codes().cloned().collect::<Vec<_>>());
        }
        Some(())
    }

    /// Notes a script that takes long, until the result is dropped. `words`: of the command; `is_only`: it is no part of a transaction.
    pub fn note(&self, volume: u8, since: Mono, (words, is_only): (OwnedArgs, bool), ended: &Ended) -> Rc<RunningScript> {
        let running = Rc::new(RunningScript { volume, since, words, is_only, ended: ended.clone() });
        let mut long = self.long.borrow_mut();
        long.retain(|noted| noted.strong_count() > 0);
        long.push(Rc::downgrade(&running));
        running
    }

    /// The script that takes long in a database.
    pub(crate) fn running_in(&self, volume: u8) -> Option<Rc<RunningScript>> {
        self.long.borrow().iter().filter_map(Weak::upgrade).find(|running| running.volume == volume)
    }

    /// A function that takes long.
    pub fn running_function(&self) -> Option<Rc<RunningScript>> {
        self.long.borrow().iter().filter_map(Weak::upgrade).find(|running| running.is_function())
    }

    /// Ends the scripts, or the functions: how many, or why not.
    pub fn end(&self, is_function: bool) -> (usize, &'static str) {
        let (mut count, mut why) = (0, "");
        for running in self.long.borrow().iter().filter_map(Weak::upgrade) {
            match () {
                () if running.is_function() != is_function => why = running.busy(),
                () if !running.is_only => why = PART_OF_TRANSACTION,
                () => {
                    running.ended.set(Some(KILLED));
                    count += 1;
                }
            }
        }
        (count, why)
    }
}

/// The rights of a user within a script or a transaction.
struct UserRules {
    common: Rc<Common>,
    user: UserId,
    namespace: Option<String>,
    client: String,
}

impl Rules for UserRules {
    fn check(&self, row: &CommandSpec, args: Args<'_>, is_logged: bool) -> Result<(), String> {
        let (grant, request) = (self.common.grant(self.user), AclRequest::new(row, args, self.namespace.as_deref()));
        let asker = Asker { context: "lua", client: &self.client, from: None, operation: None };
        grant.check(request).map_err(|denial| if is_logged { grant.deny(request, denial, asker) } else { String::new() })
    }

    fn sees(&self, key: Option<&[u8]>) -> bool {
        self.common.grant(self.user).sees(self.namespace.as_deref(), key)
    }
}

/// None: the user may do everything.
#[inline]
pub(crate) fn gate_of(common: &Rc<Common>, user: UserId, volume: u8, command: Args<'_>) -> Option<Gate> {
    if common.grant(user).is_unbounded() {
        return None;
    }
    let client = format!("cmd={}", command[0].to_ascii_lowercase().escape_ascii());
    Some(Rc::new(UserRules { common: common.clone(), user, namespace: common.node.redis().strict.name_of(volume), client }))
}
