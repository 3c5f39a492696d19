//! What a server tells about itself: its databases in the answer to INFO, pages of keys in the answer to SCAN. Pure.

use ringkv_wire::reply::Reply;

/// A database that has keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Database {
    pub number: u64,
    pub keys: u64,
    /// Hashes of which single fields expire, which Redis has since 7.4 and Valkey since 9; none: the server does not tell.
    pub hashes_with_deadlines: Option<u64>,
}

/// From lines such as `db0:keys=12,expires=3,avg_ttl=0,subexpiry=0`. Valkey has another name for the last one.
pub(crate) fn databases(info: &str) -> Vec<Database> {
    let read = |line: &str| {
        let (number, rest) = line.strip_prefix("db")?.split_once(':')?;
        let field = |name: &str| rest.trim_end().split(',').find_map(|part| part.strip_prefix(name)?.parse().ok());
        let hashes_with_deadlines = field("subexpiry=").or_else(|| field("keys_with_volatile_items="));
        Some(Database { number: number.parse().ok()?, keys: field("keys=")?, hashes_with_deadlines })
    };
    info.lines().filter_map(read).collect()
}

/// Whether the server is one of a Redis Cluster.
pub(crate) fn is_of_cluster(info: &str) -> bool {
    field(info, "cluster_enabled") == Some("1")
}

/// The value in a line such as `master_repl_offset:42`.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.trim_end().strip_prefix(name)?.strip_prefix(':'))
}

/// The cursor of the next page, and the keys of this one.
///
/// # Errors
/// It is no such answer.
pub(crate) fn scanned(reply: Reply) -> Result<(Vec<u8>, Vec<Reply>), String> {
    if let Reply::Array(parts) = reply
        && let Ok([Reply::Bulk(cursor), Reply::Array(keys)]) = <[Reply; 2]>::try_from(parts)
    {
        return Ok((cursor, keys));
    }
    Err("a server does not answer SCAN with keys".to_owned())
}

/// The keys of a node's page. None of them is too long to be read.
pub(crate) fn names(keys: Vec<Reply>) -> impl Iterator<Item = Vec<u8>> {
    keys.into_iter().filter_map(|key| if let Reply::Bulk(key) = key { Some(key) } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_read_from_info() {
        let info = "# Cluster\r\ncluster_enabled:0\r\n\r\n# Keyspace\r\ndb0:keys=12,expires=3,avg_ttl=0\r\n\
                    db17:keys=1,expires=0,avg_ttl=0,subexpiry=4\r\ndbx:no\r\n";
        let row = |number, keys, hashes_with_deadlines| Database { number, keys, hashes_with_deadlines };
        assert_eq!(databases(info), [row(0, 12, None), row(17, 1, Some(4))]);
        assert!(!is_of_cluster(info) && is_of_cluster("cluster_enabled:1\r\n") && databases("").is_empty());
    }

    #[test]
    fn a_page_of_a_scan_has_a_cursor_and_keys() {
        let page = Reply::Array(vec![Reply::Bulk(b"7".into()), Reply::Array(vec![Reply::Bulk(b"k".into())])]);
        assert_eq!(scanned(page), Ok((b"7".to_vec(), vec![Reply::Bulk(b"k".into())])));
        assert!(scanned(Reply::Null).is_err() && scanned(Reply::Array(vec![Reply::Null])).is_err());
    }
}
