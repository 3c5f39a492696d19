//! What only the leader of a cluster's databases knows, and other nodes show: its size and load, and the lag of replicas.
//!
//! The leader appends a `Summary` to each `Status` that it sends.

use super::routing::RoutingTable;
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_cluster::raft::codec::{put_some, read_some};
use ringkv_wire::relay::Status;

/// See the module. A later version may append more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The numbers of the databases that hold anything, each with its keys if they have been counted.
    pub keys: Vec<(u8, Option<u64>)>,
    /// The other voters, each with the number of entries that it lacks.
    pub lags: Vec<(u64, u64)>,
    /// The nodes that get a copy, each with the percentage that was sent.
    pub copies: Vec<(u64, u64)>,
    /// Of the leader's tables and memtables.
    pub bytes: u64,
    /// Keys that are read or written a second.
    pub load: u64,
    /// From the first group, if it has changed since the last summary on this connection. It is empty before the first.
    pub routing: Option<RoutingTable>,
}

/// Copies are sent among the lags, with this bit in their node.
const COPY: u64 = 1 << 63;

impl Summary {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.bytes);
        put_varint(out, self.load);
        put_varint(out, self.keys.len() as u64);
        for (number, keys) in &self.keys {
            out.push(*number);
            put_some(out, *keys);
        }
        put_varint(out, (self.lags.len() + self.copies.len()) as u64);
        for (node, count) in self.lags.iter().copied().chain(self.copies.iter().map(|(node, percent)| (node | COPY, *percent))) {
            put_varint(out, node);
            put_varint(out, count);
        }
        if let Some(routing) = &self.routing {
            routing.put(out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Summary, Malformed> {
        let (bytes, load) = (reader.varint()?, reader.varint()?);
        let keys = (0..reader.varint()?).map(|_| Ok((reader.u8()?, read_some(reader)?))).collect::<Result<_, Malformed>>()?;
        let mut lags: Vec<(u64, u64)> =
            (0..reader.varint()?).map(|_| Ok((reader.varint()?, reader.varint()?))).collect::<Result<_, Malformed>>()?;
        let routing = if reader.is_empty() { None } else { Some(RoutingTable::read(reader)?) };
        let copies = lags.extract_if(.., |(node, _)| *node & COPY != 0).map(|(node, percent)| (node & !COPY, percent)).collect();
        Ok(Summary { keys, lags, copies, bytes, load, routing })
    }
}

/// Appends the body of a frame.
pub fn put_status(out: &mut Vec<u8>, status: &Status, summary: Option<&Summary>) {
    status.put(out);
    if let Some(summary) = summary {
        summary.put(out);
    }
}

/// Reads such a body. A summary that cannot be read counts as none, because clients depend on the status.
pub(crate) fn read_status(body: &[u8]) -> Result<(Status, Option<Summary>), Malformed> {
    let (status, mut encoded) = (Status::read(body)?, Vec::new());
    status.put(&mut encoded);
    Ok((status, body.get(encoded.len()..).and_then(|rest| Summary::read(&mut Reader::new(rest)).ok())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_read_the_status_and_a_cut_summary_is_none() {
        let status = Status { term: 300, last: (300, 70_000), serves: true, ..Status::default() };
        let keys = vec![(0, Some(9)), (3, None)];
        let summary = Summary { keys, lags: vec![(2, 400)], copies: vec![(4, 60)], bytes: 9_000, load: 70, routing: None };
        let (mut bare, mut whole) = (Vec::new(), Vec::new());
        put_status(&mut bare, &status, None);
        put_status(&mut whole, &status, Some(&summary));
        assert_eq!(Status::read(&whole), Ok(status.clone()));
        assert_eq!(read_status(&whole), Ok((status.clone(), Some(summary.clone()))));
        let (spread, mut longer) =
            (Summary { routing: Some(RoutingTable { groups: vec![300], ..RoutingTable::default() }), ..summary }, Vec::new());
        put_status(&mut longer, &status, Some(&spread));
        assert!(longer.starts_with(&whole), "an older node ignores the routing table");
        assert_eq!(read_status(&longer), Ok((status.clone(), Some(spread))));
        for end in bare.len()..whole.len() {
            assert_eq!(read_status(&whole[..end]), Ok((status.clone(), None)));
        }
    }
}
