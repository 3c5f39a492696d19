//! The interface from one part of a database to all its parts. `crossing` implements it.

use super::places::Part;
use crate::capacity::counts::Size;
use ringkv_base::eviction::Policy;
use ringkv_cluster::groups::GroupId;
use ringkv_command::db::Writes;
use ringkv_engine::EngineError;
use ringkv_engine::store::scan::Head;
use ringkv_io::Boxed;
use ringkv_runtime::flow::receipt::Receipt;
use std::ops::Range;
use std::rc::Rc;

pub(crate) type Asked<T> = Boxed<'static, Result<T, EngineError>>;

#[derive(Debug, Default)]
pub struct Evicted {
    pub freed: u64,
}

pub struct Committed {
    pub receipt: Receipt,
    /// Set for a commit in parcels. It ends when they are stored, and keeps readers out until then.
    pub storing: Option<Boxed<'static, ()>>,
}

pub trait Parts {
    /// About `limit` keys from the first of these places on, and the place where the next ones begin. Keys of later places may be missing.
    fn page(self: Rc<Self>, volume: u8, places: Range<u64>, limit: usize) -> Asked<(Vec<Head>, Option<u64>)>;

    /// Commits writes of one part that a log record cannot hold, and takes their rows and nodes. The caller keeps other writers out
    /// until they are stored.
    fn commit_in_parcels<'a>(self: Rc<Self>, part: Part, writes: &'a mut Writes) -> Boxed<'a, Result<Committed, EngineError>>;

    /// See `DatabasePart::size`.
    fn size(self: Rc<Self>, volume: u8, only: Option<Vec<GroupId>>) -> Asked<Option<Size>>;

    /// The bytes of each part. Unless the look `is_locked`, a key that moves meanwhile may count twice or not at all.
    fn bytes_of_parts(self: Rc<Self>, volume: u8, is_locked: bool) -> Asked<Vec<(Part, Result<u64, EngineError>)>>;

    /// Has a part free `wanted` of its `taken` bytes.
    fn evict(self: Rc<Self>, part: Part, policy: Policy, wanted: u64, taken: u64) -> Asked<Evicted>;

    /// Has the home of a database make room: see `DatabasePart::make_room`. Returns whether there is room, and the size of all parts.
    fn make_room(self: Rc<Self>, volume: u8, written: u64) -> Asked<(bool, u64)>;
}
