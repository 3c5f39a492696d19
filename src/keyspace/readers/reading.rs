//! Runs a read command on the cells of an engine, without a `DatabasePart`. The cells of a strict namespace are always whole.
//! Collections of a database also need their change rows (`row_index`).
//!
//! The command runs within one turn, so it sees one moment. If it needs the disk it starts again, and uses a loaded cell only while that is
//! known to be the newest. `frozen` could run it too, but a snapshot costs several times as much as a small read.

use crate::readers::row_index::RowIndex;
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_base::prng::Prng;
use ringkv_base::record::{Body, NamespaceId, Record, Token, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::{CommandError, Content, Db, Done, Keyspace, Page, Space, Stored, Writes};
use ringkv_command::table::Server;
use ringkv_engine::{Engine, EngineError, KeyRef, Seq, Whole};
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeMap;
use std::rc::Rc;

/// A command that has loaded more is given up.
const LOADED_BYTES_MAX: usize = 4 * VALUE_BYTES_MAX;

type Name = (NamespaceId, Token, Vec<u8>);

/// Says where a row lies. None: the command may not read it.
pub(crate) type Locate<'a> = &'a dyn Fn(Space, &[u8]) -> Option<(NamespaceId, Token)>;

/// How one run of a command has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Tried {
    /// The reply was appended.
    Answered,
    /// Call `Reading::load`, and run it again.
    Missed,
    /// It needs a leader: it reads a foreign key or an uncommitted write, or takes long.
    Declined,
}

/// The change rows of what is read.
#[derive(Clone)]
pub(crate) enum Rows {
    None,
    Known(Rc<RowIndex>),
    Unknown,
    /// The last run was declined for want of them.
    Wanted,
}

/// One command, over all of its runs.
pub struct Reading<'a> {
    engine: &'a Engine,
    /// Nobody writes to these cells. So loaded ones stay right, and the command may take long.
    is_static: bool,
    /// Each with the engine's last record before it was read.
    loaded: BTreeMap<Name, (Seq, Whole)>,
    loaded_bytes: usize,
    missing: Vec<Name>,
    pub(crate) rows: Rows,
}

impl<'a> Reading<'a> {
    pub fn new(engine: &'a Engine, is_static: bool) -> Reading<'a> {
        Reading { engine, is_static, loaded: BTreeMap::new(), loaded_bytes: 0, missing: Vec::new(), rows: Rows::None }
    }

    /// Runs the command once. What it writes is dropped, as when it meets an expired key.
    pub fn run(
        &mut self,
        locate: Locate<'_>,
        (now_ms, seed): (WallMs, u64),
        answer: &mut Answer<'_>,
        command: impl FnOnce(&mut Db<'_>, &mut Answer<'_>) -> Done,
    ) -> Tried {
        let (at, mut writes) = (answer.out.len(), Writes::new(false, seed));
        writes.quota_bytes = VALUE_BYTES_MAX;
        let mut view = View { reading: self, locate, is_declined: false };
        let done = command(&mut Db::new(&mut view, &mut writes, &mut Prng::new(seed), now_ms), answer);
        let is_declined = view.is_declined || !writes.messages.is_empty() || self.loaded_bytes > LOADED_BYTES_MAX;
        if done.is_err() || is_declined {
            answer.out.truncate(at);
        }
        match done {
            Ok(()) if !is_declined => Tried::Answered,
            Err(CommandError::Retry) if !is_declined && !self.missing.is_empty() => Tried::Missed,
            Err(CommandError::Reply(text)) if self.is_static => {
                answer.error(&text);
                Tried::Answered
            }
            // The leader may know better, as with a larger quota.
            _ => Tried::Declined,
        }
    }

    /// Shows a row that says where keys lie. None: see `without_answer`.
    pub(crate) fn row(&mut self, key: KeyRef<'_>, show: &mut dyn FnMut(Option<&Record<'_>>)) -> Option<()> {
        View { reading: self, locate: &|_, _| Some((key.namespace, key.token)), is_declined: false }.cell(Space::Keys, key.key, show).ok()
    }

    pub(crate) fn without_answer(&self) -> Tried {
        if self.missing.is_empty() { Tried::Declined } else { Tried::Missed }
    }

    pub(crate) fn loaded_cells(&self) -> usize {
        self.loaded.len()
    }

    /// Reads what the last run has missed.
    pub async fn load(&mut self) -> Result<(), EngineError> {
        for (namespace, token, key) in std::mem::take(&mut self.missing) {
            let before = self.engine.last();
            let whole = self.engine.read_whole(KeyRef { namespace, token, key: &key }).await?;
            if let Some(Body::Bytes(bytes) | Body::Collection { context: bytes, .. }) = whole.cell().map(|cell| cell.body) {
                self.loaded_bytes += bytes.len();
            }
            self.loaded.insert((namespace, token, key), (before, whole));
            if self.loaded_bytes > LOADED_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }
}

struct View<'v, 'a> {
    reading: &'v mut Reading<'a>,
    locate: Locate<'v>,
    is_declined: bool,
}

impl View<'_, '_> {
    fn decline<T>(&mut self) -> Result<T, CommandError> {
        self.is_declined = true;
        Err(CommandError::Retry)
    }

    fn cell(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<&Record<'_>>)) -> Done {
        let Some((namespace, token)) = (self.locate)(space, key) else { return self.decline() };
        let (engine, is_static) = (self.reading.engine, self.reading.is_static);
        let is_committed = |settled: Seq| is_static || settled <= engine.synced();
        // The version of a long string, whose pieces lie elsewhere.
        let mut chunked = None;
        let peeked = engine.peek(KeyRef { namespace, token, key }, |cell, settled| {
            match cell {
                Some(Record { body: Body::Chunked { .. }, version, .. }) => chunked = Some(*version),
                _ if is_committed(settled) => show(cell),
                _ => {}
            }
            settled
        });
        match peeked {
            Ok(settled) if !is_committed(settled) => return self.decline(),
            Ok(_) if chunked.is_none() => return Ok(()),
            _ => {}
        }
        let name = (namespace, token, key.to_vec());
        let is_newest = |(before, whole): &&(Seq, Whole)| {
            is_static || *before == engine.last() || chunked.is_some() && chunked == whole.cell().map(|cell| cell.version)
        };
        match self.reading.loaded.get(&name).filter(is_newest) {
            Some((_, whole)) if !is_committed(whole.settled()) => return self.decline(),
            Some((_, whole)) => show(whole.cell().as_ref()),
            None => {
                self.reading.missing.push(name);
                return Err(CommandError::Retry);
            }
        }
        Ok(())
    }
}

impl Keyspace for View<'_, '_> {
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        let (rows, mut lacks_rows) = (self.reading.rows.clone(), false);
        self.cell(space, key, &mut |cell| {
            let (cell, of, bytes) = match cell.map(|cell| (cell, cell.body)) {
                Some((cell, Body::Bytes(bytes))) => (cell, None, bytes),
                Some((cell, Body::Collection { of, context, .. })) => (cell, Some(of), context),
                _ => return show(None),
            };
            let bytes = match if of.is_some() || space == Space::Nodes { &rows } else { &Rows::None } {
                Rows::None => Some(bytes.into()),
                Rows::Known(index) => index.changed((space, key), cell.version, bytes),
                Rows::Unknown | Rows::Wanted => None,
            };
            let Some(bytes) = bytes.as_deref() else { return lacks_rows = true };
            let content = of.map_or(Content::String(bytes), |of| Content::Collection { of, bytes });
            show(Some(Stored { content, deadline_ms: cell.expiry.deadline_ms }));
        })?;
        if lacks_rows && matches!(rows, Rows::Unknown) {
            self.reading.rows = Rows::Wanted;
        }
        if lacks_rows { self.decline() } else { Ok(()) }
    }

    /// Only the leader has the order of a busy sorted set.
    fn need_index(&mut self, _: u64) -> Done {
        self.decline()
    }

    fn version_of(&mut self, key: &[u8]) -> Result<Version, CommandError> {
        let mut version = Version::ZERO;
        self.cell(Space::Keys, key, &mut |cell| version = cell.map_or(Version::ZERO, |cell| cell.version)).map(|()| version)
    }

    fn new_id(&mut self) -> u64 {
        self.is_declined = true;
        0
    }

    fn has_nodes(&self) -> bool {
        true
    }

    fn has_times(&self) -> bool {
        true
    }

    fn pause(&mut self) -> Result<u32, CommandError> {
        if self.reading.is_static { Ok(u32::MAX) } else { self.decline() }
    }

    fn page(&mut self, _: u64, _: usize) -> Result<Page, CommandError> {
        self.decline()
    }

    fn ask(&mut self, _: Server, _: Args<'_>, _: &mut Answer<'_>) -> Done {
        self.decline()
    }
}
