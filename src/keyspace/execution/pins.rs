//! Values that a command has had to wait for, because only the disk had them. A pin holds as long as nobody writes to its key.

use crate::collections::kept::Name;
use crate::database::DatabasePart;
use crate::execution::watchers::Touched;
use ringkv_base::record::{Body, Record, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::{New, Page, Space};
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::all;
use ringkv_runtime::flow::receipt::Receipt;
use std::collections::BTreeMap;

/// What a pin takes beside key and value: its place in the map, and its flag among the watchers.
const PIN_BYTES: usize = 256;

/// A value in memory of its own.
#[derive(Debug)]
pub struct Owned {
    pub new: New,
    pub deadline_ms: WallMs,
    /// Of its record. It is zero for a node that is kept in memory.
    pub version: Version,
    pub receipt: Receipt,
}

/// A key that was loaded for a command.
pub struct Pin {
    space: Space,
    key: Vec<u8>,
    value: Owned,
    touched: Touched,
}

/// The values and pages that were loaded for one command. A value is ignored once its key has been written.
#[derive(Default)]
pub struct Pins {
    /// By the number of their space, and by their key.
    pins: BTreeMap<u8, BTreeMap<Vec<u8>, Pin>>,
    /// By their names, see `Space::Pages`.
    pages: BTreeMap<Vec<u8>, Page>,
    bytes: usize,
}

impl Pin {
    fn bytes(&self) -> usize {
        let value = match &self.value.new {
            New::String(bytes) | New::Collection(_, bytes) => bytes.len(),
            New::Absent | New::Deadline | New::Parts => 0,
        };
        PIN_BYTES + 2 * self.key.len() + value
    }
}

impl Pins {
    pub fn find(&self, space: Space, key: &[u8]) -> Option<&Owned> {
        self.pins.get(&(space as u8))?.get(key).filter(|pin| !pin.touched.get()).map(|pin| &pin.value)
    }

    pub fn add(&mut self, pin: Pin) {
        self.bytes += pin.bytes();
        let replaced = self.pins.entry(pin.space as u8).or_default().insert(pin.key.clone(), pin);
        self.bytes -= replaced.map_or(0, |pin| pin.bytes());
    }

    pub(crate) fn add_page(&mut self, name: Vec<u8>, page: Page) {
        self.pages.insert(name, page);
    }

    pub(crate) fn take_page(&mut self, name: &[u8]) -> Option<Page> {
        self.pages.remove(name)
    }

    pub fn clear(&mut self) {
        debug_assert_eq!(
            self.bytes,
            self.pins.values().flat_map(BTreeMap::values).map(Pin::bytes).sum::<usize>(),
            "the bytes of the pins add up"
        );
        self.pins.clear();
        self.pages.clear();
        self.bytes = 0;
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl DatabasePart {
    /// A part that somebody else has taken up meanwhile: the engine may lack its last changes.
    fn kept_part(&self, space: Space, key: &[u8]) -> Option<Owned> {
        let kept = self.shared.kept.borrow();
        if space == Space::Keys {
            let (head, seq) = kept.head(self.index, key)?;
            let new = New::Collection(head.of, head.bytes.to_vec());
            return Some(Owned { new, deadline_ms: head.deadline_ms, version: Version::ZERO, receipt: Receipt::of(seq.get()) });
        }
        let id = key.try_into().ok().filter(|_| space == Space::Nodes).map(u64::from_be_bytes)?;
        let (bytes, seq) = kept.node(Name::node(self.index, id))?;
        Some(Owned { new: New::String(bytes.to_vec()), deadline_ms: 0, version: Version::ZERO, receipt: Receipt::of(seq.get()) })
    }
}

/// A string that was not loaded, since it is long.
pub(crate) struct Large {
    space: Space,
    key: Vec<u8>,
    pub len: usize,
}

impl DatabasePart {
    /// Reads for a command. If that meets damage, the next leader gets the command instead: see `Engine::await_successor`.
    ///
    /// # Errors
    /// Of the disk, or damage that no other replica makes up for.
    pub(crate) async fn read_or_hand_over<T, F: Future<Output = Result<T, EngineError>>>(
        &self,
        read: impl Fn() -> F,
    ) -> Result<T, EngineError> {
        loop {
            match read().await {
                Err(error) if self.engine().await_successor(&error).await => {}
                read => return read,
            }
        }
    }

    /// Loads keys together, but for long strings: those come back, with their length.
    ///
    /// # Errors
    /// Of the disk.
    pub(crate) async fn load(&self, missing: Vec<(Space, Vec<u8>)>) -> Result<(Vec<Pin>, Vec<Large>), EngineError> {
        let read = |(space, key): (Space, Vec<u8>)| {
            let touched = self.watchers.watch(space, &key);
            async move {
                if let Some(mut value) = self.kept_part(space, &key) {
                    if space == Space::Keys {
                        // Only the cell has the version that clients see.
                        let stored = self.read_or_hand_over(|| self.engine().read(self.key(space, &key))).await?;
                        value.version = stored.cell().map_or(Version::ZERO, |cell| cell.version);
                    }
                    return Ok(Ok(Pin { space, value, key, touched }));
                }
                let head = self.read_or_hand_over(|| self.engine().read(self.key(space, &key))).await?;
                Ok::<_, EngineError>(match head.cell().map(|cell| cell.body) {
                    Some(Body::Chunked { len }) => Err(Large { space, key, len: len as usize }),
                    _ => Ok(Pin { space, value: own(head.cell().as_ref(), Receipt::of(head.settled)), key, touched }),
                })
            }
        };
        let (mut pins, mut large) = (Vec::new(), Vec::new());
        for found in all(missing.into_iter().map(read).collect()).await {
            match found? {
                Ok(pin) => pins.push(pin),
                Err(string) => large.push(string),
            }
        }
        Ok((pins, large))
    }

    /// Loads a long string.
    ///
    /// # Errors
    /// Of the disk.
    pub(crate) async fn load_large(&self, Large { space, key, .. }: Large) -> Result<Pin, EngineError> {
        let touched = self.watchers.watch(space, &key);
        let mut whole = self.read_or_hand_over(|| self.engine().read_whole(self.key(space, &key))).await?;
        let (chunks, head) = (whole.take_chunks(), own(whole.cell().as_ref(), Receipt::of(whole.settled())));
        Ok(Pin { space, value: Owned { new: chunks.map_or(head.new, New::String), ..head }, key, touched })
    }
}

fn own(cell: Option<&Record<'_>>, receipt: Receipt) -> Owned {
    let new = match cell.map(|cell| cell.body) {
        Some(Body::Bytes(bytes)) => New::String(bytes.to_vec()),
        Some(Body::Collection { of, context, .. }) => New::Collection(of, context.to_vec()),
        _ => New::Absent,
    };
    Owned {
        new,
        deadline_ms: cell.map_or(0, |cell| cell.expiry.deadline_ms),
        version: cell.map_or(Version::ZERO, |cell| cell.version),
        receipt,
    }
}
