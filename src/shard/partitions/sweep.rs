//! A leader removes what is due in its partition: the nodes of large collections that were deleted or have expired, and fields of hashes
//! that have. Nobody sees these any more; here they give their room back. Each removal is a job, so it goes through the log.

use super::Partitions;
use super::job::{Job, Program, Style, carrier};
use super::replica::Replica;
use super::row::part_of;
use super::run::Verdict;
use super::steps::LISTS;
use crate::keyspace::places::time_of;
use ringkv_base::record::NamespaceId;
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_wire::command::{LevelsAsked, Request};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::{Form, encode_request};
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Rows of a list that are read at a time, and how many of them one job takes.
const PAGE: usize = 256;
const AT_ONCE: usize = 8;
/// Nodes stay so long after their deadline: a next leader's clock may be behind.
const NODES_STAY_MS: u64 = 5_000;

impl Partitions {
    pub(super) async fn keep_sweeping(self: Rc<Partitions>) {
        while !self.is_ending() {
            self.io.sleep(LOOK_EVERY).await;
            let is_list = |namespace: &NamespaceId| part_of(*namespace).is_some_and(|(_, space)| LISTS.iter().any(|list| list.0 == space));
            let lists: Vec<NamespaceId> = self.engine.namespaces().into_iter().filter(is_list).collect();
            for replica in if lists.is_empty() { Vec::new() } else { self.all_replicas() } {
                let now_ms = self.now_ms();
                {
                    let state = &mut *replica.state.borrow_mut();
                    let is_calm = state.serves();
                    let Some(lead) = state.lead.as_mut().filter(|lead| is_calm && lead.sweep_ms <= now_ms) else { continue };
                    // Rows of batches that are not applied yet are not seen in this round.
                    lead.sweep_ms = if lead.applied < lead.newest() { now_ms } else { WallMs::MAX };
                }
                let mut next_ms = WallMs::MAX;
                for namespace in &lists {
                    // A disk that fails is told by those who ask for data.
                    next_ms = next_ms.min(self.sweep(&replica, *namespace, now_ms).await.unwrap_or(0));
                }
                replica.state.borrow_mut().lead.iter_mut().for_each(|lead| lead.sweep_ms = lead.sweep_ms.min(next_ms));
            }
        }
    }

    /// Goes through one list. Gives the time at which more of it is due.
    async fn sweep(self: &Rc<Partitions>, replica: &Replica, list: NamespaceId, now_ms: WallMs) -> Option<WallMs> {
        let (namespace, space) = part_of(list)?;
        let (name, mut from, mut next_ms) = (LISTS.iter().find(|list| list.0 == space)?.1, Some(0), WallMs::MAX);
        while let Some(token) = from.filter(|_| !self.is_ending()) {
            let rows;
            (rows, from) = self.engine.scan_heads(list, replica.token_range.vnode, token, PAGE, 0).await.ok()?;
            let mut steps: Vec<OwnedArgs> = Vec::new();
            for row in rows {
                let (at_ms, stay_ms) = (time_of(&row.key), if space == Space::Ends { NODES_STAY_MS } else { 0 });
                let key = if space == Space::Remains { &row.key } else { row.key.get(size_of::<WallMs>()..)? };
                if space == Space::Remains || at_ms.saturating_add(stay_ms) <= now_ms {
                    steps.push([name, key, at_ms.to_string().as_bytes()].into_iter().collect());
                } else {
                    next_ms = next_ms.min(at_ms.saturating_add(stay_ms));
                }
            }
            // A job may leave a part of its work.
            next_ms = if steps.is_empty() { next_ms } else { 0 };
            for some in steps.chunks(AT_ONCE) {
                self.run_own(replica, namespace, some.to_vec()).await?;
                self.work.swept.update(|swept| swept + some.len() as u64);
            }
        }
        Some(next_ms)
    }

    async fn run_own(self: &Rc<Partitions>, replica: &Replica, namespace: NamespaceId, steps: Vec<OwnedArgs>) -> Option<()> {
        let (program, mut frame) = (Program { style: Style::Resp2, steps, ..Program::default() }.encode(), Vec::new());
        let request = Request { deadline_ms: 0, namespace, levels: LevelsAsked::default(), command: carrier(b"", &program) };
        encode_request(&mut frame, 0, &request);
        let (vnode, form, body) = (replica.token_range.vnode, Form::from(&request), frame.split_off(HEADER_BYTES));
        let job = Job { namespace, vnode, slot: None, id: 0, form, body, reads_anywhere: false, identity: None };
        matches!(self.run(&Rc::new(job), self.deadline(0)).await, Verdict::Answer { .. }).then_some(())
    }
}
