//! One core's part of an export: its databases as they were at one moment, as a part of an RDB file.
//!
//! The session of the client (`ringkv_redis::session::export`) takes all cores through the steps of `Step`, in their order. Writers wait
//! only between `Hold` and `Freeze`. The file is made piece by piece, as fast as the client reads it.

use super::database::DatabasePart;
use super::databases::Databases;
use super::frozen::FrozenDatabase;
use super::run::storage_error;
use super::turns::{Held, OLDEST};
use super::yielder::Yielder;
use ringkv_base::time::WallMs;
use ringkv_command::db::{CommandError, Db, Done};
use ringkv_command::rdb::snapshot::{Contents, put_database, survey};
use ringkv_command::rdb::write::{FieldDeadlines, Sink};
use ringkv_engine::Frozen;
use ringkv_io::Class;
use ringkv_io::signal::Signal;
use ringkv_runtime::flow::receipt::Receipt;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The file is passed on in pieces of this size.
pub const PIECE_BYTES: usize = 256 * 1024;
/// How long a core waits for a long command to end. Writers of other databases wait meanwhile.
const HOLD_MAX: Duration = Duration::from_millis(100);
const GIVEN_UP: &str = "ERR the export was given up";

/// What a core is asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start a new export. Core 0 is asked first, and refuses if it has one already.
    Begin,
    /// Flush the memtables, so that the export holds little memory.
    Flush,
    /// Keep writers out of all databases. It fails if a long command runs.
    Hold,
    /// Let the writers go on without `Freeze`.
    LetGo,
    /// Keep the data of this moment, and let the writers go on. It fails if flushes are behind.
    Freeze,
    /// Answer with the `Contents`, once the data is durable.
    Survey,
    /// Begin to write the databases.
    Write(FieldDeadlines),
    /// Answer with the next piece. An empty one is the end.
    Next,
    /// Release everything. This may come at any time.
    End,
}

/// The databases of a core at one moment.
struct Moment {
    frozen: Frozen,
    now_ms: WallMs,
    receipt: Receipt,
    /// Each with the number that it had then.
    databases: Vec<(u8, Rc<DatabasePart>)>,
}

impl Moment {
    fn of<'a>(&'a self, database: &'a DatabasePart) -> FrozenDatabase<'a> {
        FrozenDatabase { database, frozen: &self.frozen, now_ms: self.now_ms }
    }
}

#[derive(Default)]
struct Export {
    id: u64,
    held: RefCell<Vec<Held>>,
    moment: RefCell<Option<Rc<Moment>>>,
    /// Of each database of the moment.
    contents: OnceCell<Vec<Contents>>,
    pieces: RefCell<VecDeque<Vec<u8>>>,
    /// Set when all pieces are made.
    outcome: OnceCell<Done>,
    is_ended: Cell<bool>,
    changed: Signal,
}

/// The export that a core takes part in. A node runs one at a time.
#[derive(Default)]
pub struct Exports {
    current: RefCell<Option<Rc<Export>>>,
}

impl Exports {
    /// Carries out one step of the export `id`.
    ///
    /// # Errors
    /// An error reply for the client.
    pub async fn step(&self, databases: &Databases, id: u64, step: Step) -> Result<Vec<u8>, CommandError> {
        let common = &databases.shared.common;
        if step == Step::Begin {
            let current = self.current.borrow().as_ref().map(|export| export.id);
            match current {
                Some(_) if common.core() == 0 => return Err("ERR another export is running; try again when it has ended".into()),
                Some(earlier) => self.end(earlier),
                None => {}
            }
            self.current.replace(Some(Rc::new(Export { id, ..Export::default() })));
        }
        let export = self.current.borrow().clone().filter(|export| export.id == id).ok_or(GIVEN_UP)?;
        match step {
            Step::Begin => {}
            // A full disk must not prevent an export.
            Step::Flush => drop(common.engine.flush().await),
            Step::Hold => export.hold(databases).await?,
            Step::LetGo => drop(export.held.take()),
            Step::Freeze => export.freeze(databases)?,
            Step::Survey => return export.survey(databases).await.map(Contents::encode),
            Step::Write(field_deadlines) => drop(common.io.spawn(Class::Foreground, async move {
                let outcome = export.write(field_deadlines).await;
                export.outcome.get_or_init(|| outcome);
                export.changed.raise();
            })),
            Step::Next => return export.next().await,
            Step::End => self.end(id),
        }
        Ok(Vec::new())
    }

    pub fn end(&self, id: u64) {
        if let Some(export) = self.current.borrow_mut().take_if(|export| export.id == id) {
            export.is_ended.set(true);
            export.held.take();
            export.changed.raise();
        }
    }
}

impl Export {
    async fn hold(&self, databases: &Databases) -> Done {
        // In the order of volumes, as all who lock several databases.
        let take_all = async {
            let mut held = Vec::new();
            for database in databases.numbered() {
                held.push(database.turns.take_writes(OLDEST).await.map_err(|error| storage_error(&error))?);
            }
            Ok::<_, String>(held)
        };
        let held = databases.shared.common.io.within(HOLD_MAX, take_all).await.ok_or("BUSY a long command or script keeps running")??;
        self.held.replace(held);
        Ok(())
    }

    fn freeze(&self, databases: &Databases) -> Done {
        let (common, _held) = (&databases.shared.common, self.held.take());
        self.moment.replace(Some(Rc::new(Moment {
            frozen: common.engine.freeze().ok_or("BUSY the disk does not keep up with the writes, or is full")?,
            now_ms: common.io.wall_ms(),
            receipt: Receipt::of_all(&common.engine),
            databases: databases.numbered().map(|database| (database.number.get(), database.clone())).collect(),
        })));
        Ok(())
    }

    async fn survey(&self, databases: &Databases) -> Result<Contents, CommandError> {
        let moment = self.moment.borrow().clone().ok_or(GIVEN_UP)?;
        moment.receipt.fulfilled(&databases.shared.common.engine).await.map_err(|error| storage_error(&error))?;
        let (mut each, mut sum) = (Vec::new(), Contents::default());
        for (_, database) in &moment.databases {
            let contents = moment.of(database).read(|db, _| survey(db), async || !self.is_ended.get()).await?;
            sum.add(contents);
            each.push(contents);
        }
        self.contents.get_or_init(|| each);
        Ok(sum)
    }

    async fn write(self: &Rc<Export>, field_deadlines: FieldDeadlines) -> Done {
        // The moment is released as soon as this core is through.
        let (moment, contents) = self.moment.take().zip(self.contents.get()).ok_or(GIVEN_UP)?;
        let has_room = async || {
            self.changed.until(|| self.pieces.borrow().is_empty() || self.is_ended.get()).await;
            !self.is_ended.get()
        };
        for ((number, database), contents) in moment.databases.iter().zip(contents).filter(|(_, contents)| contents.keys > 0) {
            let (export, about) = (self.clone(), (*number, *contents));
            let write = move |db: &mut Db<'_>, yielder: &Yielder<'_>| {
                let mut sink = Pieces { export: &export, yielder, bytes: Vec::new() };
                put_database(db, about, field_deadlines, &mut sink)?;
                sink.pass_on()
            };
            moment.of(database).read(write, &has_room).await?;
        }
        Ok(())
    }

    async fn next(&self) -> Result<Vec<u8>, CommandError> {
        self.changed.until(|| !self.pieces.borrow().is_empty() || self.outcome.get().is_some()).await;
        let piece = self.pieces.borrow_mut().pop_front();
        self.changed.raise();
        match (piece, self.outcome.get()) {
            (Some(piece), _) => Ok(piece),
            (None, Some(Err(error))) => Err(error.clone()),
            (None, _) => Ok(Vec::new()),
        }
    }
}

/// Cuts what is written into pieces, and suspends the writer until they are taken.
struct Pieces<'a> {
    export: &'a Export,
    yielder: &'a Yielder<'a>,
    bytes: Vec<u8>,
}

impl Pieces<'_> {
    fn pass_on(&mut self) -> Done {
        self.export.pieces.borrow_mut().extend(self.bytes.chunks(PIECE_BYTES).map(<[u8]>::to_vec));
        self.bytes.clear();
        self.bytes.shrink_to(2 * PIECE_BYTES);
        self.export.changed.raise();
        self.yielder.pause().map(drop)
    }
}

impl Sink for Pieces<'_> {
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    fn drain(&mut self) -> Done {
        if self.bytes.len() >= PIECE_BYTES / 2 { self.pass_on() } else { Ok(()) }
    }
}
