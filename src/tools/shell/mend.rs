//! `ringkv database mend`: corrects the counts of all collections, with `MEND-KEY`.

use super::database::scan_page;
use super::{Failure, Screen, say, write};
use ringkv_base::limits::DATABASES;
use ringkv_client::{Client, ClientError, Data};

/// The types whose heads are edited in place. A scan for each costs less than a request for each string.
const TYPES: [&str; 7] = ["hash", "set", "zset", "list", "stream", "ReJSON-RL", "MBbloom--"];

/// Mends one database or all, and prints a line for each key that was wrong. Returns the sums.
pub(super) fn run(client: &mut Client, only: Option<u8>, out: &mut Screen<'_>) -> Result<String, Failure> {
    let (mut checked, mut mended, mut failed) = (0_u64, 0_u64, 0_u64);
    for (number, of) in only.map_or(0..DATABASES, |number| number..number + 1).flat_map(|number| TYPES.map(|of| (number, of))) {
        let (mut database, mut cursor) = (client.database(number), b"0".to_vec());
        loop {
            for key in scan_page(&mut database, &mut cursor, ("type", of.as_bytes()))? {
                checked += 1;
                let (count, verdict, why) = match database.call("mend-key", &[&key]) {
                    Ok(Data::Null) => continue,
                    Ok(Data::Bytes(fault)) => (&mut mended, "mended", String::from_utf8_lossy(&fault).into_owned()),
                    Ok(other) => return Err(format!("the node answers {other:?}")),
                    Err(error @ ClientError::Disconnected(_)) => return Err(say(error)),
                    Err(error) => (&mut failed, "not mended", say(error)),
                };
                *count += 1;
                write(out.out, format!("{verdict}: database {number}, key \"{}\": {why}\n", key.escape_ascii()).as_bytes())?;
            }
            if cursor == b"0" {
                break;
            }
        }
    }
    let sums = format!("{checked} collections checked, {mended} mended");
    if failed == 0 { Ok(sums) } else { Err(format!("{sums}, {failed} not mended")) }
}
