//! What the cores of a node tell and ask each other about the clients of the Redis port.

use crate::client::Topic;
use crate::stats::facts::Facts;
use crate::stats::latency::Span;
use crate::stats::slowlog::Entry;
use crate::stats::times::Figure;
use ringkv_io::executor::signal::Signal;
use ringkv_keyspace::messages::coded::Coded;
use ringkv_keyspace::volumes::Volumes;
use ringkv_runtime::Common;
use ringkv_runtime::mailbox::Letter;
use ringkv_wire::resp::OwnedArgs;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Weak;
use std::sync::Arc;

/// Names and texts of settings, as CONFIG SET has them.
pub(crate) type Pairs = Vec<(String, String)>;

/// What cores tell each other about messages.
#[derive(Clone, Debug)]
pub(crate) enum Word {
    /// The sender has so many clients now that listen there.
    Listeners {
        kind: Topic,
        name: Arc<[u8]>,
        count: usize,
    },
    /// A client at the replica port has begun or stopped to listen. It stays within the node.
    ReplicaListener {
        kind: Topic,
        name: Arc<[u8]>,
        listens: bool,
    },
    Message {
        kind: Topic,
        channel: Arc<[u8]>,
        text: Arc<[u8]>,
    },
    /// Messages for the receiver may have been lost.
    Missed,
    /// Whether unread messages fill the account of the sender. It stays within the node.
    Congested(bool),
    /// What clients are told that keep copies of keys.
    Cached(News),
    /// CONFIG SET, for the databases of all cores.
    Configure(Arc<Pairs>),
    /// The databases have these volumes now.
    Volumes(Volumes),
    /// A script to keep; SCRIPT LOAD has brought it, or EVAL.
    Script {
        text: Arc<[u8]>,
        is_loaded: bool,
    },
    ForgetScripts,
    /// In a cluster: the settings of the first group. See `Settings::shared`.
    Settings(Arc<[u8]>),
    /// A visitor of the sender has said this.
    From(usize, Box<Word>),
    /// That visitor's stream has ended.
    Left,
    /// For a visitor of the receiver; or for the receiver and all its visitors.
    For(Option<usize>, Box<Word>),
    /// In a cluster: the functions have changed at the first group.
    ForgetFunctions,
    /// In a cluster: the first word of the first group over a new connection.
    Greeting(Arc<Greeting>),
    Ask {
        ticket: u64,
        question: Question,
    },
    Told {
        ticket: u64,
        told: Told,
    },
    Operator(OperatorWord),
    /// A native connection of the sender, which has sent calls.
    Ended {
        connection: u32,
    },
}

/// What another group must know of the first.
#[derive(Debug)]
pub(crate) struct Greeting {
    pub volumes: Volumes,
    pub settings: Pairs,
}

impl Letter for Word {
    fn bytes(&self) -> usize {
        match self {
            Word::Message { channel, text, .. } => channel.len() + text.len(),
            Word::Cached(news) => news.bytes(),
            Word::Ask { question, .. } => question.bytes(),
            Word::Told { told, .. } => told.text.len(),
            Word::Operator(word) => word.bytes(),
            Word::Script { text, .. } => text.len(),
            Word::From(_, word) | Word::For(_, word) => word.bytes(),
            _ => 0,
        }
    }
}

impl Word {
    /// Tells another core. What there is no room for waits.
    pub(crate) fn send(self, common: &Common, core: usize) {
        common.mailbox.send_letter(core, Box::new(self));
    }

    /// Tells the other groups of a cluster, if it is for them.
    pub(crate) fn tell_groups(&self, common: &Common) {
        if let Some(groups) = common.groups.get().and_then(Weak::upgrade).filter(|groups| self.leaves_group(groups.is_first())) {
            groups.tell(&|| self.encoded());
        }
    }

    /// Tells all other cores and groups.
    pub(crate) fn tell_others(&self, common: &Common) {
        common.other_cores().for_each(|core| self.clone().send(common, core));
        self.tell_groups(common);
    }
}

/// What one core asks the others.
#[derive(Clone, Debug)]
pub(crate) enum Question {
    /// Answered once all mail before it was read.
    Nothing,
    /// The same, once your visitors have taken it, too.
    Delivered,
    /// The same, once the first group has passed it on to the others.
    PassedOn,
    /// The same, once the other nodes know your subscriptions. Only the gateway is asked.
    Announced,
    /// The same, once you can take more messages.
    Capacity,
    /// Visit this node now, if your clients listen.
    Visit(u64),
    /// Count 1 if you may have published.
    HasCalled,
    /// Your figures.
    Facts {
        /// The answer waits until the sizes of the databases are known.
        needs_sizes: bool,
    },
    /// Change settings on all cores. Only core 0 is asked.
    Configure(Arc<Pairs>),
    /// Keep what clients have changed of them. Only core 0 is asked.
    KeepSettings,
    /// Begin to count anew.
    ResetStats,
    /// Your clients, a line for each; those whom these words of CLIENT LIST mean.
    Clients(Arc<OwnedArgs>),
    /// End the clients whom these words of CLIENT KILL mean, but not the one with this number.
    Kill(Arc<OwnedArgs>, u64),
    /// End the wait of the client with this number: with an error, or as if time were up.
    Unblock {
        id: i64,
        is_error: bool,
    },
    Operator(OperatorQuestion),
    /// A client wants to be told of changed keys through the one with this number: count it if it is yours.
    Target(u64),
    /// Answer these words of DATABASE. Only core 0 is asked.
    Database(Arc<OwnedArgs>),
    /// For core 0: `CUT BEGIN FEED`.
    Base,
    /// The same for FEED.
    Feed(Arc<OwnedArgs>),
    Swap(SwapQuestion),
    /// The code of all libraries.
    Functions,
    /// End the script that runs, or the function.
    EndScript(bool),
    /// These words of FUNCTION change them.
    ChangeFunctions(Arc<OwnedArgs>),
    /// From now on they are these.
    AdoptFunctions(Arc<[Arc<[u8]>]>),
}

impl Question {
    /// Bytes that it takes on its way.
    fn bytes(&self) -> usize {
        match self {
            Question::Delivered
            | Question::PassedOn
            | Question::Announced
            | Question::Capacity
            | Question::Visit(_)
            | Question::HasCalled
            | Question::Nothing
            | Question::Facts { .. }
            | Question::KeepSettings
            | Question::ResetStats
            | Question::Target(_)
            | Question::Unblock { .. }
            | Question::Swap(_)
            | Question::Base
            | Question::Functions
            | Question::EndScript(_) => 0,
            Question::Operator(OperatorQuestion::Log { words, .. }) => words.args().bytes(),
            Question::Operator(_) => 0,
            Question::Configure(pairs) => pairs.iter().map(|(name, text)| name.len() + text.len()).sum(),
            Question::Clients(words) | Question::Kill(words, _) | Question::Database(words) => words.args().bytes(),
            Question::ChangeFunctions(words) | Question::Feed(words) => words.args().bytes(),
            Question::AdoptFunctions(codes) => codes.iter().map(|code| code.len()).sum(),
        }
    }
}

/// What a core answers, or several.
#[derive(Clone, Debug, Default)]
pub(crate) struct Told {
    /// Of each core that was asked for them.
    pub facts: Vec<Facts>,
    pub text: Vec<u8>,
    /// Clients that it has ended.
    pub count: usize,
    /// How long its commands took.
    pub times: Vec<(&'static str, Figure)>,
    /// Of libraries of functions.
    pub codes: Vec<Arc<[u8]>>,
    /// The reply to FEED, or its error.
    pub feed: Option<Result<Arc<Vec<u8>>, String>>,
}

impl Told {
    pub(crate) fn add(&mut self, other: Told) {
        self.facts.extend(other.facts);
        self.text.extend(other.text);
        self.count += other.count;
        self.times.extend(other.times);
        self.codes.extend(other.codes);
        self.feed = self.feed.take().or(other.feed);
    }
}

/// What a core is asked to do for SWAPDB.
#[derive(Clone, Debug)]
pub(crate) enum SwapQuestion {
    /// Swap these databases. Only core 0 is asked.
    Swap(u8, u8),
    /// Hold your parts of a volume.
    Hold(u8),
    /// Let go of the volumes that you hold.
    LetGo,
}

/// What one core tells another.
#[derive(Clone, Debug)]
pub(crate) enum OperatorWord {
    /// Clients wait for so many milliseconds, with all commands or only with writes.
    Pause {
        ms: u64,
        is_for_all: bool,
    },
    Unpause,
    /// The sender has so many monitors.
    Monitors {
        count: usize,
    },
    /// For the monitors of the other core.
    Command(Arc<[u8]>),
    /// For the core that keeps them.
    Slow(Box<Entry>),
    Span(Span),
}

impl OperatorWord {
    /// Bytes that it takes beside its own size.
    fn bytes(&self) -> usize {
        match self {
            OperatorWord::Command(line) => line.len(),
            OperatorWord::Slow(entry) => entry.bytes(),
            _ => 0,
        }
    }
}

impl From<OperatorWord> for Word {
    fn from(word: OperatorWord) -> Word {
        Word::Operator(word)
    }
}

/// What one core asks another.
#[derive(Clone, Debug)]
pub(crate) enum OperatorQuestion {
    /// SLOWLOG or LATENCY with these words. Only a user who may read all keys gets the arguments of other users' commands.
    Log { words: Arc<OwnedArgs>, is_resp3: bool, shows_arguments: bool },
    /// How long your commands took.
    Times,
    /// Wait until all that was written is on the disk.
    Save,
    /// The same, and for a moment until so many replicas have it. The text of the answer is two bytes: those that have it, and all.
    Copies(usize),
}

/// What cores tell each other about changed keys.
#[derive(Clone, Debug)]
pub(crate) enum News {
    /// Client `by` has changed these, of which somebody keeps copies by their beginnings.
    ChangedIn { volume: u8, keys: Arc<[Vec<u8>]>, by: u64 },
    /// The same while some node runs release 0.1.15.
    Changed { keys: Arc<[Vec<u8>]>, by: u64 },
    /// Client `by` has changed a key that these clients have read, on whichever cores they are.
    Read { key: Arc<[u8]>, clients: Arc<[u64]>, by: u64 },
    /// A client of the receiver is to hear that these are void, or all.
    Void { to: u64, keys: Option<Arc<[Vec<u8>]>> },
    /// All copies of all clients are void.
    AllVoid,
    /// A client that was told in the place of others has gone.
    Gone(u64),
}

impl News {
    fn bytes(&self) -> usize {
        match self {
            News::ChangedIn { keys, .. } | News::Changed { keys, .. } | News::Void { keys: Some(keys), .. } => {
                keys.iter().map(|key| key.len() + size_of::<Vec<u8>>()).sum()
            }
            News::Read { key, clients, .. } => key.len() + size_of_val(&**clients),
            News::Void { .. } | News::AllVoid | News::Gone(_) => 0,
        }
    }
}

/// Questions that other cores have not all answered.
#[derive(Default)]
pub(crate) struct Questions {
    pub last: Cell<u64>,
    pub open: RefCell<BTreeMap<u64, (usize, Told)>>,
    pub told: Signal,
}

impl Questions {
    pub(crate) fn told(&self, ticket: u64, told: Told) {
        if let Some((left, all)) = self.open.borrow_mut().get_mut(&ticket) {
            *left -= 1;
            all.add(told);
        }
        self.told.raise();
    }
}
