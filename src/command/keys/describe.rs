//! DEBUG OBJECT: how a value is stored.

use crate::db::{Db, Done, NO_SUCH_KEY};
use crate::keys::dump::dump;
use crate::keys::encoding;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};

pub fn describe(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let key = &args[2];
    if !db.exists(key)? {
        return Err(NO_SUCH_KEY.into());
    }
    let name = encoding(db, key)?;
    let (mut asked, mut dumped) = (OwnedArgs::default(), Vec::new());
    [b"dump", key].into_iter().for_each(|word| asked.push(word));
    dump(db, asked.args(), &mut Answer { out: &mut dumped, is_resp3: false })?;
    // Its length and type stand in front of the value, a version and a checksum behind it.
    let head = dumped.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    let len = dumped.len().saturating_sub(head + 13);
    out.status(&format!("Value at:0x0 refcount:1 encoding:{name} serializedlength:{len} lru:0 lru_seconds_idle:0"));
    Ok(())
}
