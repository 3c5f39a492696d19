//! What a namespace does with concurrent writes of a key.

use std::fmt;

/// See the module. It stays for the namespace's life.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// The last write wins.
    #[default]
    Newest,
    /// All values are kept.
    Siblings,
    /// The function of this name merges them.
    Merge(String),
    /// Counters, sets, hashes and strings merge by themselves.
    Crdt,
    /// No writes are concurrent: each key has one leader.
    Strict,
}

impl std::str::FromStr for Policy {
    type Err = String;

    fn from_str(text: &str) -> Result<Policy, String> {
        let (word, name) = text.split_once(':').unwrap_or((text, ""));
        match (word.trim().to_ascii_lowercase().as_str(), name.trim()) {
            ("newest", "") => Ok(Policy::Newest),
            ("siblings", "") => Ok(Policy::Siblings),
            ("crdt", "") => Ok(Policy::Crdt),
            ("strict", "") => Ok(Policy::Strict),
            ("merge", name) if !name.is_empty() => Ok(Policy::Merge(name.to_owned())),
            _ => Err("a policy is newest, siblings, crdt or merge:NAME, as in merge:max".to_owned()),
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Policy::Newest => f.write_str("newest"),
            Policy::Siblings => f.write_str("siblings"),
            Policy::Merge(name) => write!(f, "merge:{name}"),
            Policy::Strict => f.write_str("strict"),
            Policy::Crdt => f.write_str("crdt"),
        }
    }
}
