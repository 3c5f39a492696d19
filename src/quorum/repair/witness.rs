//! What a replica tells another that mends a lost range (`mend`): its list of the range, and cells. Both include what is left where it has
//! lost the range itself.

use crate::cluster::Cluster;
use crate::store::refusal_of;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{REPAIR_PAGE_BYTES, VALUE_BYTES_MAX};
use ringkv_base::record::{Token, Version, vnode_of};
use ringkv_cluster::repair::mend::Witness;
use ringkv_engine::format::{parse_cell, put_cell};
use ringkv_engine::store::repair::{ListMax, TokenRange};
use ringkv_engine::{Cause, EngineError};
use ringkv_io::Class;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::{Head, Message, Refusal};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The body of `Errand::Mend`.
pub(super) struct Question {
    pub tokens: TokenRange,
    /// The vnode's, as the asker knows it.
    pub epoch: u64,
    /// A list goes on behind this place; it is empty for the first page.
    pub after: Vec<u8>,
    /// Without any, the answer is a `Page`. Else it has the cells of the first of them, each behind its length; 0 is none.
    pub places: Vec<Vec<u8>>,
}

fn read_place(reader: &mut Reader<'_>, tokens: TokenRange) -> Result<Vec<u8>, Malformed> {
    let place = reader.bytes()?;
    if tokens.has(place) { Ok(place.to_vec()) } else { Err(Malformed("a place outside the range")) }
}

impl Question {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.tokens.put(&mut out);
        put_varint(&mut out, self.epoch);
        [&self.after].into_iter().chain(&self.places).for_each(|place| put_bytes(&mut out, place));
        out
    }

    fn decode(bytes: &[u8]) -> Result<Question, Malformed> {
        let reader = &mut Reader::new(bytes);
        let (tokens, epoch, mut places) = (TokenRange::read(reader)?, reader.varint()?, Vec::new());
        let after = read_optional_place(reader, tokens)?.unwrap_or_default();
        while !reader.is_empty() {
            places.push(read_place(reader, tokens)?);
        }
        Ok(Question { tokens, epoch, after, places })
    }
}

fn read_optional_place(reader: &mut Reader<'_>, tokens: TokenRange) -> Result<Option<Vec<u8>>, Malformed> {
    if reader.rest().first() == Some(&0) { reader.u8().map(|_| None) } else { read_place(reader, tokens).map(Some) }
}

/// A part of a replica's list.
pub(super) struct Page {
    pub witness: Witness,
    /// The list ends with this token, because the replica is sound either up to it or behind it.
    pub last: Token,
    /// Set if the page ends earlier: its last place.
    pub stopped_at: Option<Vec<u8>>,
    /// Encoded cells without their payloads, by place.
    pub cells: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Page {
    fn encode(&self) -> Vec<u8> {
        let mut out = [&self.witness.floor.to_bytes()[..], &[self.witness.is_sound.into()], &self.last.to_le_bytes()].concat();
        put_bytes(&mut out, self.stopped_at.as_deref().unwrap_or_default());
        self.cells.iter().flat_map(|(place, cell)| [place, cell]).for_each(|bytes| put_bytes(&mut out, bytes));
        out
    }

    pub(super) fn decode(bytes: &[u8], asked: &Question) -> Result<Page, Malformed> {
        let reader = &mut Reader::new(bytes);
        let (witness, last) = (Witness { floor: Version::from_bytes(reader.array()?), is_sound: reader.u8()? == 1 }, reader.u64()?);
        let mut page = Page { witness, last, stopped_at: read_optional_place(reader, asked.tokens)?, cells: BTreeMap::new() };
        while !reader.is_empty() {
            let (place, cell) = (read_place(reader, asked.tokens)?, reader.bytes()?);
            parse_cell(cell)?;
            page.cells.insert(place, cell.to_vec());
        }
        let goes_on = page.stopped_at.as_ref().is_none_or(|place| *place > asked.after) && last >= asked.tokens.first;
        if goes_on { Ok(page) } else { Err(Malformed("a list that does not go on")) }
    }
}

pub(super) async fn list_remains(cluster: &Cluster, Question { tokens, after, .. }: &Question) -> Result<Page, EngineError> {
    // These and the list show one instant.
    let floor = cluster.engine.marks(tokens.namespace, vnode_of(tokens.first, cluster.node.vnodes)).floor;
    let (is_sound, last) = match cluster.engine.first_lost_in(*tokens).map(|lost| lost.tokens) {
        None => (true, tokens.last),
        Some(lost) if lost.first > tokens.first => (true, lost.first - 1),
        Some(lost) => (false, lost.last.min(tokens.last)),
    };
    let (max, after) = (ListMax { cause: Cause::Mend, ..ListMax::of(REPAIR_PAGE_BYTES) }, Some(&after[..]).filter(|it| !it.is_empty()));
    let list = cluster.engine.list_cells(*tokens, after, max, cluster.io.wall_ms()).await?;
    let mut cells = BTreeMap::new();
    list.cells.into_iter().for_each(|listed| put_cell(cells.entry(listed.place).or_default(), &listed.cell));
    Ok(Page { witness: Witness { floor, is_sound }, last, stopped_at: list.stopped_at, cells })
}

async fn testify(cluster: &Cluster, question: &Question) -> Result<Vec<u8>, EngineError> {
    if question.places.is_empty() {
        return Ok(list_remains(cluster, question).await?.encode());
    }
    let mut out = Vec::new();
    for place in &question.places {
        let large = cluster.engine.large_at(place).await.unwrap_or(Some(VALUE_BYTES_MAX));
        let _permit = cluster.admit.read(large.unwrap_or(REPAIR_PAGE_BYTES)).await;
        let cell = cluster.engine.read_remains(place).await?.unwrap_or_default();
        if !out.is_empty() && out.len() + cell.len() > REPAIR_PAGE_BYTES {
            break;
        }
        put_bytes(&mut out, &cell);
    }
    Ok(out)
}

/// Answers `Errand::Mend`.
pub fn give_remains(cluster: &Rc<Cluster>, ticket: Ticket, head: Head, question: &[u8]) {
    let is_ours = |ours: &Cluster, Question { tokens, epoch, .. }: &Question| {
        let vnode = vnode_of(tokens.first, ours.node.vnodes);
        let is_here = vnode_of(tokens.last, ours.node.vnodes) == vnode && ours.owner(tokens.first) == ours.core();
        let is_known = ours.namespaces().get(tokens.namespace).is_some() && ours.topology().epoch_of(vnode) == *epoch;
        is_here && is_known && ours.ring.has_copy(tokens.namespace, vnode)
    };
    let Some(question) = Question::decode(question).ok().filter(|question| is_ours(cluster, question)) else {
        return cluster.refuse_peer(&ticket, Refusal::NotReplica);
    };
    if !cluster.admit.begin() {
        return cluster.refuse_peer(&ticket, Refusal::Overloaded);
    }
    let (ours, deadline) = (cluster.clone(), cluster.deadline(head.deadline_ms));
    drop(cluster.io.spawn(Class::Replication, async move {
        match testify(&ours, &question).await {
            Ok(_) if !is_ours(&ours, &question) => ours.refuse_peer(&ticket, Refusal::NotReplica),
            Ok(bytes) => ours.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Errand { bytes: &bytes }),
            Err(error) => ours.refuse_peer(&ticket, refusal_of(&ours.engine, &error)),
        }
        ours.admit.end();
    }));
}
