//! Questions between nodes that are about more than one cell. They travel in `peer::Message::Errand`, and so do their answers.

use ringkv_base::codec::{Malformed, Reader, put_bytes};
use ringkv_base::record::NamespaceId;
use ringkv_wire::native::Form;

/// The answer to `Errand::Probe`.
pub const DECIDES_NAMESPACES: u8 = 1;

/// The first byte of `Errand::Partitions`, before the vnodes that it asks about.
pub const HOLDINGS: u8 = 6;

/// In the clock value of `Errand::Compare`.
const KNOWS_LINK: u64 = 1 << 63;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub enum Errand<'a> {
    /// Does the node answer?
    Probe,
    /// Compare the shares of a key (`conflict::compare`), and stamp above `above` from now on (C5).
    /// `knows_link`: the asker knows that the namespace is linked. One that does not would tidy and merge as if its region were alone (S9).
    Compare { namespace: NamespaceId, key: &'a [u8], above: u64, knows_link: bool, question: &'a [u8] },
    /// Carry out a client's request as a replica of its key. The answer is the client's frames.
    Forward { form: Form, id: u64, body: &'a [u8] },
    /// Take in these users, if there are any. The answer is the hash of all that the node has on disk.
    Users { table: &'a [u8] },
    /// Tell the node's users. The answer is empty if they have this hash.
    FetchUsers { hash: u64 },
    /// About the strict namespaces of an earlier release: see `front::strict::convert`.
    Partitions { bytes: &'a [u8] },
    /// A proposer's question about the next table of namespaces: see `replica::namespace_changes`.
    DecideNamespaces { bytes: &'a [u8] },
    /// Tell when this core last copied data for a move, and what is wrong with its disk (`replica::stalls`).
    Progress,
    /// Tell how clients reach the node (`replica::announce`).
    Announcement,
    /// If the node leads the databases, let another one lead (SENTINEL FAILOVER).
    HandOver,
    /// List a page of a vnode's keys for a scan (`ringkv_quorum::scan`).
    List { question: &'a [u8] },
    /// Report the node's load and health (`vitals`).
    Vitals,
    /// List or read a range that the asker has lost to damage (`ringkv_quorum::repair::witness`).
    Mend { question: &'a [u8] },
    /// A `ringkv_regions::words::Errand`.
    Cells { question: &'a [u8] },
    /// Charge what users with limits have used at the sender (`ringkv_quorum::metadata::usage`).
    Usage { report: &'a [u8] },
    /// Take this `sizes::SizeReport`, and reply with the node's own. It is sent from `TENANTS_VERSION` on.
    Sizes { report: &'a [u8] },
    /// Hear these lives (`ringkv_cluster::standing`). Store them soon if a log of the sender `has_grown`. It is sent from
    /// `STANDING_VERSION` on.
    Lives { has_grown: bool, lives: &'a [u8] },
    /// Confirm that the node has stored the removal of this id, and that no core serves it any more. It is sent from `EMPTYING_VERSION` on.
    ConfirmRemoval { namespace: NamespaceId },
}

impl Errand<'_> {
    pub fn encode(&self) -> Vec<u8> {
        match *self {
            Errand::Probe => vec![0],
            Errand::Users { table } => [&[3], table].concat(),
            Errand::FetchUsers { hash } => [&[5][..], &hash.to_le_bytes()].concat(),
            Errand::Partitions { bytes } => [&[4], bytes].concat(),
            Errand::DecideNamespaces { bytes } => [&[7], bytes].concat(),
            Errand::Progress => vec![6],
            Errand::Announcement => vec![8],
            Errand::HandOver => vec![9],
            Errand::Vitals => vec![11],
            Errand::Mend { question } => [&[12], question].concat(),
            Errand::Cells { question } => [&[13], question].concat(),
            Errand::Usage { report } => [&[14], report].concat(),
            Errand::Sizes { report } => [&[15], report].concat(),
            Errand::Lives { has_grown, lives } => [&[16, u8::from(has_grown)], lives].concat(),
            Errand::ConfirmRemoval { namespace } => [&[17][..], &namespace.to_le_bytes()].concat(),
            Errand::List { question } => [&[10], question].concat(),
            Errand::Compare { namespace, key, above, knows_link, question } => {
                let above = above | if knows_link { KNOWS_LINK } else { 0 };
                let mut out = [&[1][..], &namespace.to_le_bytes(), &above.to_le_bytes()].concat();
                put_bytes(&mut out, key);
                out.extend_from_slice(question);
                out
            }
            Errand::Forward { form, id, body } => {
                [&[2][..], &form.kind.to_le_bytes(), &form.flags.to_le_bytes(), &id.to_le_bytes(), body].concat()
            }
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Errand<'_>, Malformed> {
        let mut reader = Reader::new(bytes);
        Ok(match reader.u8()? {
            0 => Errand::Probe,
            3 => Errand::Users { table: reader.rest() },
            4 => Errand::Partitions { bytes: reader.rest() },
            5 => Errand::FetchUsers { hash: reader.u64()? },
            7 => Errand::DecideNamespaces { bytes: reader.rest() },
            6 => Errand::Progress,
            8 => Errand::Announcement,
            9 => Errand::HandOver,
            10 => Errand::List { question: reader.rest() },
            11 => Errand::Vitals,
            12 => Errand::Mend { question: reader.rest() },
            13 => Errand::Cells { question: reader.rest() },
            14 => Errand::Usage { report: reader.rest() },
            15 => Errand::Sizes { report: reader.rest() },
            16 => Errand::Lives { has_grown: reader.u8()? != 0, lives: reader.rest() },
            17 => Errand::ConfirmRemoval { namespace: reader.u32()? },
            1 => {
                let (namespace, above, key) = (reader.u32()?, reader.u64()?, reader.bytes()?);
                Errand::Compare { namespace, key, above: above & !KNOWS_LINK, knows_link: above >= KNOWS_LINK, question: reader.rest() }
            }
            2 => Errand::Forward { form: Form { kind: reader.u16()?, flags: reader.u16()? }, id: reader.u64()?, body: reader.rest() },
            _ => return Err(Malformed("an unknown errand")),
        })
    }
}
