//! Keys that have fields and no head, as those of namespaces with a conflict policy: reading one whole, listing them, and hearing of each
//! field that is stored.

use crate::format::{behind_key, parse_cell, parse_place, put_key_prefix, unescape};
use crate::store::Core;
use crate::store::repair::{ListMax, TokenRange};
use crate::store::scan::{Copied, Source, Walk};
use crate::table::filter::prefix_hash;
use crate::table::iter::TableIter;
use crate::{Batch, Cause, Engine, EngineError, KeyRef, Seq};
use ringkv_base::record::{Body, Kind, NAMESPACE_SYSTEM, NamespaceId, Record, Token, vnode_of};

/// Bytes of places that one page of keys looks at.
const PAGE_BYTES: usize = 32 * 1024;

/// Is told the key, element, cell and log sequence of each field that is stored.
pub(crate) type FieldHook = Box<dyn Fn(KeyRef<'_>, &[u8], &Record<'_>, Seq)>;

/// Changes whenever a node drops what it has of a vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenure {
    pub incarnation: u64,
    drop_seq: Seq,
}

impl Core {
    pub(crate) fn tell_fields(&self, batch: &Batch, seq: Seq) {
        let (Some(hook), mut cells) = (self.on_field.get(), batch.cells()) else { return };
        while let Some(stored) = cells.next_cell().expect("a batch that was encoded here") {
            if let Some(place) = parse_place(stored.place).ok().filter(|place| place.kind == Kind::Field) {
                let key = KeyRef { namespace: place.namespace, token: place.token, key: &unescape(place.escaped_key) };
                hook(key, place.element, &stored.cell, seq);
            }
        }
    }
}

impl Engine {
    /// Only the first hook counts.
    pub fn on_field(&self, hook: FieldHook) {
        let _ = self.core.on_field.set(hook);
    }

    pub fn tenure(&self, namespace: NamespaceId, vnode: u32) -> Tenure {
        let state = self.core.tables.manifest().state();
        Tenure { incarnation: state.vnodes.get(NAMESPACE_SYSTEM, vnode).incarnation, drop_seq: state.vnodes.get(namespace, vnode).drop_seq }
    }

    /// Shows every field of a key as it is at the call. Gives the log sequence that must be durable before anybody else sees them.
    ///
    /// # Errors
    /// `Corrupt` naming file and offset; of the disk.
    pub async fn read_fields(&self, key: KeyRef<'_>, mut show: impl FnMut(&[u8], &Record<'_>)) -> Result<Seq, EngineError> {
        let (core, vnode, mut from) = (&self.core, self.vnode_of(key), Vec::new());
        put_key_prefix(&mut from, key.namespace, key.token, key.key);
        let to = behind_key(&from).expect("a key's prefix is one");
        let (drop_seq, mut sources, mut settled) = (self.tenure(key.namespace, vnode).drop_seq, Vec::new(), 0);
        {
            let mems = core.mems.borrow();
            for table in mems.sealed.iter().map(|sealed| &*sealed.table).chain([&mems.active]) {
                let found = table.entries_between(key.namespace, vnode, &from, Some(&to)).filter(|(.., seq)| *seq >= drop_seq);
                let mut entries = Copied::default();
                for (place, cell, seq) in found {
                    entries.push(place, cell);
                    settled = settled.max(seq);
                }
                sources.push(Source::Memory { entries, at: 0 });
            }
        }
        core.tables.tree().lost.check_between(&from, &to)?;
        let as_lookup = |iter: TableIter| iter.because(Cause::Lookup);
        core.scan_tables(
            key.namespace,
            vnode,
            (&from, &to),
            (crate::store::scan::Wanted::Key(prefix_hash(&from)), as_lookup),
            &mut sources,
        )
        .await?;
        let (mut walk, damaged) = (Walk::new(sources), |what| EngineError::corrupt("a table", 0, what));
        while walk.next().await? {
            show(parse_place(walk.place()).map_err(damaged)?.element, &parse_cell(walk.cell()).map_err(damaged)?);
            if core.io.slice_is_over() {
                core.io.yield_now().await;
            }
        }
        Ok(settled)
    }

    /// Some keys that may have fields, from a token on within its vnode; and the token to go on at. Keys of one token come together.
    ///
    /// # Errors
    /// As `list_cells`.
    pub async fn keys_with_fields(&self, namespace: NamespaceId, first: Token) -> Result<(Vec<Vec<u8>>, Option<Token>), EngineError> {
        let vnodes = self.core.store.vnodes();
        let mut range = TokenRange { namespace, first, last: first | Token::MAX >> vnodes.trailing_zeros() };
        let (mut keys, mut after, damaged) = (Vec::new(), None, |what| EngineError::corrupt("a table", 0, what));
        loop {
            let list = self.list_cells(range, after.as_deref(), ListMax { cause: Cause::Scan, ..ListMax::of(PAGE_BYTES) }, 0).await?;
            let places = list.cells.iter().filter(|listed| listed.cell.body != Body::Tombstone).map(|listed| &listed.place);
            for place in places.chain(&list.stopped_at) {
                keys.push(unescape(parse_place(place).map_err(damaged)?.escaped_key));
            }
            let Some(place) = list.stopped_at else { break };
            // The rest of the last key is skipped.
            (range.last, after) = (parse_place(&place).map_err(damaged)?.token, Some(behind_key(&place).map_err(damaged)?));
        }
        keys.dedup();
        Ok((keys, range.last.checked_add(1).filter(|next| vnode_of(*next, vnodes) == vnode_of(first, vnodes))))
    }
}
