//! Finds the keys of the node that the source does not have. `--delete` deletes them. Without it they are counted.

use super::address::Source;
use super::rights::{FORBIDDEN, forbids};
use super::temporary::PREFIX;
use super::{Import, SCAN_KEYS, facts};
use ringkv_base::limits::{DATABASES, KEY_BYTES_MAX};
use ringkv_wire::reply::{Batch, Reply};

impl Import<'_> {
    /// Looks at each copied database. One that the source lacks, or that its user may not select, is not copied.
    pub(super) fn find_surplus(&mut self, source: &Source, deletes: bool) -> Result<(), String> {
        for number in source.database.map_or(0..DATABASES, |number| number..number + 1) {
            // A node's port for Redis Cluster has only one database, too.
            for link in [&mut self.source, &mut self.node] {
                let selected = link.one(&[b"SELECT", number.to_string().as_bytes()])?;
                if number > 0 && (forbids(&selected) || matches!(&selected, Reply::Error(why) if why.starts_with(b"ERR"))) {
                    return Ok(());
                }
            }
            self.select(number)?;
            let mut cursor = b"0".to_vec();
            loop {
                self.go_on()?;
                let keys;
                self.node.bytes_max = KEY_BYTES_MAX;
                (cursor, keys) = facts::scanned(self.node.must(&[b"SCAN", &cursor, b"COUNT", SCAN_KEYS])?)?;
                // Another import may be at work.
                let is_copied = |key: &Vec<u8>| !key.starts_with(PREFIX.as_bytes()) && self.slots.is_none_or(|slots| slots.have(key));
                let keys: Vec<Vec<u8>> = facts::names(keys).filter(is_copied).collect();
                self.settle_surplus(&keys, deletes)?;
                if cursor == b"0" {
                    break;
                }
            }
        }
        Ok(())
    }

    fn settle_surplus(&mut self, keys: &[Vec<u8>], deletes: bool) -> Result<(), String> {
        let (mut questions, mut orders) = (Batch::default(), Batch::default());
        keys.iter().for_each(|key| questions.add(&[b"TYPE", key]));
        for (key, answer) in keys.iter().zip(self.source.ask(&questions)?) {
            match answer {
                // EXISTS leaves out keys that have just expired at both ends.
                Reply::Status(name) if name == b"none" => orders.add(&[if deletes { b"UNLINK" } else { b"EXISTS" }, key]),
                answer if forbids(&answer) => self.tally.skip(key, FORBIDDEN),
                // A single node of a cluster does not answer for the keys of others.
                Reply::Error(why) if !deletes && self.slots.is_none() && (self.is_of_cluster || why.starts_with(b"MOVED")) => {}
                Reply::Error(why) => return Err(self.source.refused(&why)),
                _ => self.tally.is_second_pass = true,
            }
        }
        if orders.count == 0 {
            return Ok(());
        }
        self.check_source()?;
        for answer in self.node.ask(&orders)? {
            match answer {
                Reply::Error(why) => return Err(self.node.refused(&why)),
                Reply::Int(1) if deletes => self.tally.deleted += 1,
                Reply::Int(1) => self.tally.surplus += 1,
                _ => {}
            }
        }
        Ok(())
    }
}
