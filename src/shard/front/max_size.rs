//! The catalog's words about limits of size: `max-size NAME BYTES`, where 0 removes the limit, and `max-sizes`.

use super::shard::Shard;
use ringkv_base::limits::TENANTS_VERSION;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::namespaces::{NamespaceError, NamespaceTable};
use ringkv_wire::command::ErrorCode;
use ringkv_wire::resp::Answer;

/// The change of the table that gives a namespace this limit.
pub(super) fn change(
    shard: &Shard,
    name: &str,
    max_bytes: u64,
) -> Result<impl Fn(&NamespaceTable) -> Result<NamespaceTable, NamespaceError> + use<>, Failure> {
    if i64::try_from(max_bytes).is_err() {
        return Err(Failure::new(ErrorCode::BadRequest, "a size limit is below 2^63 bytes"));
    }
    if max_bytes > 0 && !shard.common.node.has_version(TENANTS_VERSION) {
        return Err("a size limit needs release 0.1.16 on all nodes; finish the upgrade first".into());
    }
    let name = name.to_owned();
    Ok(move |table: &NamespaceTable| table.with_max_bytes(&name, max_bytes))
}

/// Writes a map from the names of the namespaces that have a limit to its bytes.
pub(super) fn list(table: &NamespaceTable, out: &mut Answer<'_>) {
    let limits = Vec::from_iter(table.rows().iter().filter_map(|row| Some((&row.name, table.max_bytes(row.id)?))));
    out.map(limits.len());
    for (name, max_bytes) in limits {
        out.bulk(name.as_bytes());
        out.int(max_bytes as i64);
    }
}
