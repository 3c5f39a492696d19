//! One share as a consumer of the feed sees it. It tells what has changed; only a read of the key gives the merged value.

use super::share::{Payload, Share};
use super::state::{ItemName, Sort};
use ringkv_base::codec::Malformed;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described<'a> {
    /// `value`, `deadline`, `member`, `field` or `element`.
    pub item: &'static str,
    /// Of a member or a field.
    pub name: Option<Vec<u8>>,
    pub replica: u64,
    /// The newest one that this replica has written and not replaced. A member has an empty one.
    pub value: Option<&'a [u8]>,
    /// The sum of this replica's increments.
    pub count: Option<i128>,
}

/// `bytes` are empty for a tombstone.
pub fn describe<'a>(element: &[u8], bytes: &'a [u8]) -> Result<Described<'a>, Malformed> {
    let ((name, replica), mut share) = (ItemName::of_element(element)?, Share::decode(bytes)?);
    let item = ["deadline", "value", "member", "field", "element"][name.sort as usize];
    let name = matches!(name.sort, Sort::Member | Sort::Field).then(|| name.bytes.into());
    let mut described = Described { item, name, replica, value: None, count: None };
    share.entries.sort_by_key(|entry| entry.order());
    for entry in share.entries {
        match entry.payload {
            Payload::Value { bytes, .. } => described.value = Some(bytes),
            Payload::Count { total, .. } => described.count = Some(total),
            Payload::Deadline { .. } => {}
        }
    }
    Ok(described)
}
