//! `ringkv database mend`: corrects the counts of all collections, with `MEND-KEY`.

use super::database::scan_page;
use super::{Failure, Screen, say, write};
use ringkv_base::limits::DATABASES;
use ringkv_client::{Client, ClientError, Data, Database};

/// The types whose heads are edited in place. A scan for each costs less than a request for each string.
const TYPES: [&str; 7] = ["hash", "set", "zset", "list", "stream", "ReJSON-RL", "MBbloom--"];

#[derive(Default)]
struct Sums {
    checked: u64,
    mended: u64,
    failed: u64,
}

/// Mends one database, or all and the strict namespaces. It prints a line for each key that was wrong, and returns the sums.
pub(super) fn run(client: &mut Client, only: Option<u8>, out: &mut Screen<'_>) -> Result<String, Failure> {
    let mut sums = Sums::default();
    for number in only.map_or(0..DATABASES, |number| number..number + 1) {
        sums.mend(&mut client.database(number), &format!("database {number}"), out)?;
    }
    let policies = if only.is_none() { client.policies().map_err(say)? } else { Vec::new() };
    for name in policies.iter().filter(|policy| policy.is_strict()).map(|policy| &policy.namespace) {
        sums.mend(&mut client.with_namespace(name).map_err(say)?.types(), &format!("namespace {name}"), out)?;
    }
    let said = format!("{} collections checked, {} mended", sums.checked, sums.mended);
    if sums.failed == 0 { Ok(said) } else { Err(format!("{said}, {} not mended", sums.failed)) }
}

impl Sums {
    fn mend(&mut self, database: &mut Database<'_>, name: &str, out: &mut Screen<'_>) -> Result<(), Failure> {
        for of in TYPES {
            let mut cursor = b"0".to_vec();
            loop {
                for key in scan_page(database, &mut cursor, ("type", of.as_bytes()))? {
                    self.checked += 1;
                    let (count, verdict, why) = match database.call("mend-key", &[&key]) {
                        Ok(Data::Null) => continue,
                        Ok(Data::Bytes(fault)) => (&mut self.mended, "mended", String::from_utf8_lossy(&fault).into_owned()),
                        Ok(other) => return Err(format!("the node answers {other:?}")),
                        Err(error @ ClientError::Disconnected(_)) => return Err(say(error)),
                        Err(error) => (&mut self.failed, "not mended", say(error)),
                    };
                    *count += 1;
                    write(out.out, format!("{verdict}: {name}, key \"{}\": {why}\n", key.escape_ascii()).as_bytes())?;
                }
                if cursor == b"0" {
                    break;
                }
            }
        }
        Ok(())
    }
}
