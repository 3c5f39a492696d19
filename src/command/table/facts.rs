//! Typed facts about commands. The table sets them at compile time, so no caller compares a command's name with a string.

/// A property that a command has or lacks. Ask with `CommandSpec::has_flag`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flag {
    // The command flags of Redis with the same names. They follow from the text that COMMAND shows.
    Admin,
    Blocking,
    Fast,
    Loading,
    MovableKeys,
    NoMandatoryKeys,
    NoMulti,
    PubSub,
    ReadOnly,
    Write,

    // These follow from the other columns of the row.
    /// COMMAND DOCS lists it in the group `connection`.
    InConnectionGroup,
    /// COMMAND DOCS lists it in the group `pubsub`.
    InPubSubGroup,
    /// COMMAND DOCS lists it in the group `scripting`.
    InScriptingGroup,
    /// It is a subcommand, such as CLIENT KILL.
    Subcommand,
    /// Its options decide whether it reads or writes its key.
    VariableKeyAccess,

    // A row sets these with `with`. Subcommands inherit them from their command.
    /// The client's own node answers it, even if a namespace with a conflict policy stands behind the database.
    AboutNode,
    /// It counts as a keyspace hit or miss, although it writes.
    CountsHits,
    /// Clients send it while they connect. A node of a cluster answers it without the leader.
    Handshake,
    /// Its third and fourth words are the first and last index of a range.
    IndexRange,
    /// CLIENT PAUSE WRITE holds it back, because it may write or publish.
    MayWrite,
    /// It adds only what it takes from another list, so a full disk lets it through.
    MovesElement,
    /// It has no keys, and the port for Redis Cluster clients answers it as the Redis port does.
    OnClusterPort,
    /// Its options BY and GET read keys that the request does not name.
    ReadsByPattern,
    /// A session answers it from the change feed, if its key is `__feed__`.
    ReadsFeed,
    /// It is a read with a small answer, so many of them may be in flight to a namespace with a conflict policy.
    SmallRead,
    /// It can pass a large reply on in pieces: see `db::outlet`.
    Streams,
    /// ACL rules treat the word after STORE or STOREDIST as a key that it writes.
    StoreOption,
}

/// A set of flags.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flags(u32);

const _: () = assert!((Flag::StoreOption as u32) < u32::BITS, "the last flag has a bit");

impl Flags {
    pub(super) const NONE: Flags = Flags(0);

    pub(super) const fn with(self, flag: Flag, is_set: bool) -> Flags {
        Flags(self.0 | (is_set as u32) << flag as u32)
    }

    /// Adds the flags that a subcommand inherits from its command.
    pub(super) const fn inherit(self, command: Flags) -> Flags {
        Flags(self.0 | command.0 & u32::MAX << Flag::AboutNode as u32)
    }

    #[inline]
    pub(super) const fn has(self, flag: Flag) -> bool {
        self.0 & 1 << flag as u32 != 0
    }
}

/// Tells apart commands that share a handler. A row sets it with `does`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// No handler treats this command specially.
    Other,
    AclCat,
    AclDeluser,
    AclDryrun,
    AclGenpass,
    AclGetuser,
    AclList,
    AclLoad,
    AclLog,
    AclSave,
    AclSetuser,
    AclUsers,
    AclWhoami,
    Asking,
    Bitfield,
    /// BLMOVE and BRPOPLPUSH.
    Blmove,
    Blmpop,
    Blpop,
    Brpop,
    /// BZPOPMIN, BZPOPMAX and BZMPOP.
    Bzpop,
    ClientCaching,
    ClientKill,
    ClientList,
    ClientPause,
    ClientTracking,
    ClientUnblock,
    ClientUnpause,
    ClusterInfo,
    /// CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT.
    ClusterKeysInSlot,
    ClusterKeyslot,
    ClusterLinks,
    /// CLUSTER MYID and MYSHARDID.
    ClusterMyid,
    ClusterNodes,
    /// CLUSTER REPLICAS and SLAVES.
    ClusterReplicas,
    ClusterShards,
    ClusterSlots,
    CommandCount,
    CommandDocs,
    CommandGetkeys,
    CommandGetkeysandflags,
    CommandInfo,
    CommandList,
    ConfigSet,
    Copy,
    /// EVALSHA and EVALSHA_RO.
    Evalsha,
    Failover,
    /// FCALL and FCALL_RO.
    Fcall,
    JsonGet,
    LatencyHistogram,
    Move,
    Readonly,
    Readwrite,
    /// REPLICAOF and SLAVEOF.
    Replicaof,
    Set,
    /// SYNC, PSYNC and REPLCONF.
    Sync,
}
