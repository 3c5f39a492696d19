//! Native requests about one key or one vnode. A replica turns them into commands. Any other node passes them to a replica.

use super::Merging;
use super::failure::Failure;
use super::run::Ran;
use crate::cluster::Cluster;
use crate::serving::shares::Refusers;
use crate::store::refusal_by_damage;
use ringkv_base::limits::{CHUNK_BYTES, FRAME_BYTES_MAX};
use ringkv_base::record::{Version, core_of, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::BEHIND_RETRY;
use ringkv_conflict::commands::needs_order;
use ringkv_io::Class;
use ringkv_runtime::answers::{ANSWER_BYTES_GUESS, TOO_MANY_WAIT};
use ringkv_runtime::errand::{DECIDES_NAMESPACES, Errand};
use ringkv_runtime::flow::budget::Reservation;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::Mail;
use ringkv_runtime::replies::remaining;
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::call::{Item, encode_called, items};
use ringkv_wire::command::{Command, Condition, ErrorCode, Level, Reply, Request, TTL_NEVER, Value};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::{Form, decode_request, encode_reply, encode_request};
use ringkv_wire::peer::{Head, Message, Refusal};
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;

/// The frames of an answer, and what a large one holds until it is sent.
type Frames = (Vec<u8>, Option<Reservation>);

/// A request in the words of a command.
fn words_of(command: &Command<'_>) -> Result<OwnedArgs, Failure> {
    let of = |words: &[&[u8]]| Ok(words.iter().copied().collect());
    let ms = |ttl_ms: u64| ttl_ms.min(1 << 62).to_string().into_bytes();
    match command {
        Command::NamespaceCall { words } => of(words),
        Command::Get { key } => of(&[b"get", key]),
        Command::Ttl { key } => of(&[b"pttl", key]),
        Command::Put(put) if put.condition == Condition::Always => match put.ttl_ms {
            0 => of(&[b"set", put.key, put.value]),
            TTL_NEVER => of(&[b"set", put.key, put.value, b"persist"]),
            ttl_ms => of(&[b"set", put.key, put.value, b"px", &ms(ttl_ms)]),
        },
        Command::Delete(delete) if delete.condition == Condition::Always => of(&[b"del", delete.key]),
        Command::Persist { key, .. } | Command::Expire { key, ttl_ms: 0, .. } => of(&[b"persist", key]),
        Command::Expire { key, ttl_ms, .. } => of(&[b"pexpire", key, &ms(*ttl_ms)]),
        _ => Err(needs_order(b"a condition").into()),
    }
}

impl Merging {
    /// Carries out a request of a vnode that belongs to this core, in a task.
    pub fn serve(self: &Rc<Merging>, ticket: Ticket, request: &Request<'_>, (form, body): (Form, &[u8])) {
        let (began, ahead, deadline) = (self.io.now(), self.admit.waiting(), self.deadline(request.deadline_ms));
        if self.cluster.as_ref().is_some_and(|cluster| cluster.refuses(&ticket, request, deadline)) {
            return;
        }
        if !self.admit.begin() {
            return self.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
        }
        let (namespace, vnode) = (request.namespace, self.vnode_asked(request));
        let (merging, body, kept) = (self.clone(), body.to_vec(), self.keep(&ticket, body.len() + ANSWER_BYTES_GUESS));
        drop(self.io.spawn(Class::Foreground, async move {
            let _kept = kept;
            if let Err(failure) = merging.answer_request(&ticket, (form, &body), deadline).await {
                failure.tell(&merging, &ticket);
            }
            if let Some(cluster) = &merging.cluster {
                let roster = cluster.ring.roster(namespace, merging.first_token(vnode));
                cluster.learn(&cluster.requests.reading, (began, ahead), deadline, roster.nodes());
            }
            merging.admit.end();
        }));
    }

    async fn answer_request(&self, ticket: &Ticket, (form, body): (Form, &[u8]), deadline: Mono) -> Result<(), Failure> {
        let mut request = decode_request(form, body).expect("decoded once before");
        let mut listed = self.under_way.list(request.namespace);
        let (frames, _reservation) = loop {
            request.namespace = listed.await_turn(self).await;
            match self.frames_for(&request, ticket.id, deadline).await {
                // What this try has written is gone with the old id, so the next one does not write twice.
                Err(_) if self.successor(request.namespace).is_some() => {}
                frames => break frames?,
            }
        };
        drop(listed);
        // A write such as a pop has happened, so it is neither run again nor refused.
        let has_written = || request.command.may_write();
        match ticket.origin {
            Origin::Core { room, .. } if frames.len() > room && has_written() => self.answer_frame(ticket, frames, true),
            Origin::Core { core, ticket, room } if frames.len() > room => {
                self.mailbox.send(core.into(), Mail::NeedsRoom { ticket, bytes: frames.len() + CHUNK_BYTES, form, body: body.to_vec() });
            }
            _ if frames.len() > ANSWER_BYTES_GUESS => {
                let room = Box::pin(self.room_for(ticket, frames.len(), deadline)).await;
                let _room = room.map_err(|(code, why)| Failure::new(if has_written() { ErrorCode::Unknown } else { code }, why))?;
                self.answer_frame(ticket, frames, true);
            }
            _ => self.answer_frame(ticket, frames, true),
        }
        Ok(())
    }

    /// One try of a request: here, or at another replica if this node has no sound copy.
    async fn frames_for(&self, request: &Request<'_>, id: u64, deadline: Mono) -> Result<Frames, Failure> {
        let (vnode, refusers) = (self.vnode_asked(request), Refusers::default());
        loop {
            if self.cluster.as_ref().is_none_or(|cluster| cluster.store.gives_dots(request.namespace, vnode)) {
                let done = self.carry_out(request, id, deadline).await;
                let Some((cluster, why)) = self.cluster.as_ref().zip(self.damage_in(&done)) else { return done };
                refusers.note(cluster.me, Some(why));
            }
            let cluster = self.cluster.as_ref().expect("a lone node has its answer");
            if let Some(frames) = Box::pin(self.forward(cluster, (request, id), &refusers, deadline)).await? {
                return Ok((frames, None));
            }
        }
    }

    /// The refusal of a replica whose try has failed for damage that it knows of.
    fn damage_in(&self, done: &Result<Frames, Failure>) -> Option<Refusal> {
        (done.as_ref().is_err_and(|failure| failure.is_damage) && self.engine.has_damage()).then(|| refusal_by_damage(&self.engine))
    }

    fn vnode_asked(&self, request: &Request<'_>) -> u32 {
        match &request.command {
            Command::Scan(scan) => scan.vnode,
            command => vnode_of(token_of(command.key().unwrap_or_default()), self.node.vnodes),
        }
    }

    /// Asks the other owners, until one takes the request. A write is not asked twice where it may have happened. None: try again.
    async fn forward(
        &self,
        cluster: &Rc<Cluster>,
        (request, id): (&Request<'_>, u64),
        refusers: &Refusers,
        deadline: Mono,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let (vnode, mut frame) = (self.vnode_asked(request), Vec::new());
        encode_request(&mut frame, id, request);
        let errand = Errand::Forward { form: Form::from(request), id, body: &frame[HEADER_BYTES..] };
        self.check_not_emptied(request.namespace)?;
        let roster = cluster.ring.roster(request.namespace, self.first_token(vnode));
        for node in refusers.others(cluster, &roster, Level::One).map_err(Failure::of_read)?.into_iter().filter(|node| *node != cluster.me)
        {
            match cluster.errand(node, vnode, errand, deadline).await {
                Ok(frames) => return Ok(Some(frames)),
                Err(None) if request.command.may_write() => return Err(Failure::unknown()),
                Err(why) => _ = refusers.note(node, why),
            }
        }
        if self.io.now() >= deadline {
            return Err(Failure::late());
        }
        self.io.sleep(BEHIND_RETRY).await;
        Ok(None)
    }

    /// Answers another node's question about a key.
    pub fn on_errand(self: &Rc<Merging>, ticket: Ticket, head: Head, bytes: &[u8]) {
        let Some(cluster) = self.cluster.clone().filter(|_| self.admit.begin()) else {
            return self.refuse_peer(&ticket, Refusal::Overloaded);
        };
        let (merging, bytes) = (self.clone(), bytes.to_vec());
        drop(self.io.spawn(Class::Replication, async move {
            let answer = match Errand::decode(&bytes) {
                Ok(Errand::Probe) => Ok(vec![DECIDES_NAMESPACES]),
                Ok(Errand::Compare { namespace, key, above, knows_link, question }) => {
                    merging.answer_compare(&cluster, head, merging.key(namespace, key), (above, knows_link, question)).await
                }
                Ok(Errand::Forward { form, id, body }) => Box::pin(merging.answer_forward(&cluster, head, (form, id), body)).await,
                _ => Err(Refusal::NotReplica),
            };
            match answer {
                Ok(bytes) => merging.answer_peer(&ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &bytes }),
                Err(why) => merging.refuse_peer(&ticket, why),
            }
            merging.admit.end();
        }));
    }

    async fn answer_forward(&self, cluster: &Cluster, head: Head, (form, id): (Form, u64), body: &[u8]) -> Result<Vec<u8>, Refusal> {
        let request = decode_request(form, body).map_err(|_| Refusal::NotReplica)?;
        let (namespace, vnode) = (request.namespace, self.vnode_asked(&request));
        let is_here = vnode < self.node.vnodes && core_of(vnode, self.node.cores) == self.core();
        if !is_here || !self.is_merging(namespace) || !cluster.store.gives_dots(namespace, vnode) || self.is_closing() {
            return Err(Refusal::NotReplica);
        }
        let done = self.carry_out(&request, id, self.deadline(head.deadline_ms)).await;
        self.damage_in(&done).map_or(Ok(()), Err)?;
        let failure = match done {
            Ok((frames, _)) if frames.len() <= FRAME_BYTES_MAX => return Ok(frames),
            Ok(_) => Failure::new(ErrorCode::TooLarge, "the answer is over 16 MiB; use SSCAN or HSCAN"),
            // The sender begins again under the new id. If this node did so, both might.
            Err(_) if self.successor(namespace).is_some() => return Err(Refusal::NotReplica),
            Err(failure) => failure,
        };
        let mut frames = Vec::new();
        encode_reply(&mut frames, id, &failure.reply());
        Ok(frames)
    }

    /// As a replica.
    async fn carry_out(&self, request: &Request<'_>, id: u64, deadline: Mono) -> Result<Frames, Failure> {
        if let Command::Scan(scan) = &request.command {
            return Ok((Box::pin(self.scan(request, scan, id, deadline)).await?, None));
        }
        let (words, key) = (words_of(&request.command)?, self.key(request.namespace, request.command.key().unwrap_or_default()));
        let Ran { answer, found, version, reservation, .. } = self.run(key, words.args(), self.levels(request), deadline).await?;
        let (items, mut frames) = (items(&answer).map_err(|error| error.what)?, Vec::with_capacity(answer.len() + 64));
        let reply = match (&request.command, items[0]) {
            (Command::NamespaceCall { .. }, _) => {
                encode_called(&mut frames, id, &items);
                return Ok((frames, reservation));
            }
            (Command::Get { .. }, Item::Bytes(value)) => Reply::Value(Value {
                version: Version::put(found.dot, 0),
                remaining_ms: remaining(found.deadline_ms, self.now_ms()),
                value,
            }),
            (Command::Ttl { .. }, Item::Number(ms @ -1..)) => Reply::Ttl { remaining_ms: ms.try_into().ok() },
            (Command::Put(_) | Command::Delete(_), _) => Reply::Done { version },
            (Command::Expire { .. } | Command::Persist { .. }, _) if found.dot != 0 => Reply::Done { version },
            _ => Reply::Absent,
        };
        encode_reply(&mut frames, id, &reply);
        Ok((frames, reservation))
    }
}
