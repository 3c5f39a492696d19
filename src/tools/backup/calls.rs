//! Requests of a backup or a restore. All of them can be repeated without harm, so they are, while a cluster elects a leader or is busy.

use super::{say, show};
use ringkv_base::limits::DATABASES;
use ringkv_client::{Answer, Client, ClientError, Data};
use ringkv_io::host;
use ringkv_wire::command::{Call, Command, ErrorCode};
use std::time::Duration;

/// The pauses between so many tries add up to several seconds, which is longer than an election.
const TRIES: u32 = 10;
/// Each try may last a whole deadline. After the second one, they end when no request has ended for this long.
const PATIENCE: Duration = Duration::from_secs(20);

/// Where keys lie.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Home {
    Database(u8),
    /// The client's namespace.
    Namespace(String),
}

impl Home {
    pub(super) fn call<'a>(&self, words: &[&'a [u8]]) -> Command<'a> {
        match self {
            Home::Database(number) => Command::Call(Call { database: (*number).into(), words: words.to_vec().into() }),
            Home::Namespace(_) => Command::NamespaceCall { words: words.to_vec().into() },
        }
    }

    /// One of its keys, for a message.
    pub(super) fn name(&self, key: &[u8]) -> String {
        format!("{} of {self}", show(key))
    }
}

impl std::fmt::Display for Home {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Home::Database(number) => write!(f, "database {number}"),
            Home::Namespace(name) => write!(f, "namespace {}", show(name.as_bytes())),
        }
    }
}

/// The databases that do not stand for a namespace.
pub(crate) fn free_databases(client: &mut Client) -> Result<Vec<u8>, String> {
    let policies = client.policies().map_err(say)?;
    Ok((0..DATABASES).filter(|number| policies.iter().all(|policy| policy.redis_database != Some(*number))).collect())
}

/// Whether an error is about the state of the cluster and may pass. Other errors refuse the request itself.
pub(crate) fn is_transient(error: &ClientError) -> bool {
    use ErrorCode::{DeadlinePassed, Failed, Overloaded, ShuttingDown, Unavailable, Unknown};
    match error {
        ClientError::Failed { code: Failed, message } => {
            // A node that has stalled may believe for a moment that its clock is ahead.
            matches!(message.split(' ').next(), Some("CLUSTERDOWN" | "TRYAGAIN" | "UNKNOWN" | "BUSY" | "LOADING"))
                || message.contains("this node's clock is")
        }
        ClientError::Failed { code, .. } => matches!(code, Overloaded | Unavailable | Unknown | DeadlinePassed | ShuttingDown),
        ClientError::NotMet { .. } | ClientError::Protocol(_) => false,
        _ => true,
    }
}

/// Whether a node's refusal has these words.
pub(super) fn says(error: &ClientError, words: &str) -> bool {
    matches!(error, ClientError::Failed { message, .. } if message.contains(words))
}

/// What became of one request.
pub(super) type Outcome<T = Data> = Result<T, ClientError>;

/// Runs commands together, in any order, and repeats those with a transient error. `read` takes each answer.
///
/// Errors: no node answers any more.
pub(super) fn run<T>(client: &mut Client, commands: &[Command<'_>], read: fn(Answer) -> Outcome<T>) -> Result<Vec<Outcome<T>>, String> {
    let mut outcomes: Vec<Outcome<T>> = commands.iter().map(|_| Err(ClientError::TimedOut)).collect();
    let mut open: Vec<usize> = (0..commands.len()).collect();
    let mut advanced = host::mono();
    for attempt in 0..TRIES {
        if open.is_empty() || attempt > 1 && host::mono().since(advanced) > PATIENCE {
            break;
        }
        if attempt > 0 {
            client.wait_before_try(attempt);
        }
        let mut pipeline = client.pipeline();
        open.iter().for_each(|at| _ = pipeline.add(commands[*at].clone()));
        for (at, outcome) in open.iter().zip(pipeline.run()) {
            outcomes[*at] = outcome.and_then(read);
        }
        if open.extract_if(.., |at| !outcomes[*at].as_ref().is_err_and(is_transient)).count() > 0 {
            advanced = host::mono();
        }
    }
    if !open.is_empty() {
        client.ping().map_err(|error| format!("the cluster does not answer any more: {}", say(error)))?;
    }
    Ok(outcomes)
}

/// Reads the answer to a call. Other writes give nothing.
pub(super) fn data(answer: Answer) -> Outcome {
    if let Answer::Called(called) = answer { called.data() } else { Ok(Data::Null) }
}

/// One call, as `run` does it.
pub(super) fn ask(client: &mut Client, home: &Home, words: &[&[u8]]) -> Result<Outcome, String> {
    Ok(run(client, &[home.call(words)], data)?.remove(0))
}
