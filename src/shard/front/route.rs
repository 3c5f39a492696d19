//! Routes native requests. Each is refused, run on this core, forwarded to the core that owns its key, or split among several cores.

use super::clustered::coordinate;
use super::execute::Progress;
use super::gather::{Gather, MultiGet, Values, Whole};
use super::leaders::intake::Intake;
use super::perform::multi_get_guess;
use super::routes::{answer_routing, is_for_routing};
use super::several;
use super::shard::Shard;
use super::stamp;
use super::strict::route::route_strict;
use super::{audit, execute, own_keys, perform};
use arrayvec::ArrayVec;
use ringkv_base::limits::{CHUNK_BYTES, KEY_BYTES_MAX, MULTI_KEYS_MAX, VALUE_BYTES_MAX};
use ringkv_base::record::{NAMESPACE_SYSTEM, NamespaceId, Token, Version, core_of, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_engine::{KeyRef, PREFETCH_MAX};
use ringkv_io::Class;
use ringkv_io::executor::signal::Signal;
use ringkv_redis::session::call::lacks_password;
use ringkv_runtime::answers::{ANSWER_BYTES_GUESS, TOO_LATE, TOO_MANY_FORWARDS, TOO_MANY_WAIT};
use ringkv_runtime::conn::Kept;
use ringkv_runtime::flow::bundle::Bundle;
use ringkv_runtime::mailbox::{Holds, RequestRow};
use ringkv_runtime::stats::DataKind;
use ringkv_runtime::ticket::{Origin, PacedWrite, Ticket};
use ringkv_wire::call;
use ringkv_wire::command::{
    Access, Call, Command, ErrorCode, ErrorReply, Level, LevelsAsked, MultiPut, Put, PutItem, Reply, Request, WriteOptions,
};
use ringkv_wire::native::{Form, WireError, decode_request, encode_request};
use std::cell::Cell;
use std::rc::Rc;

/// A decoded request, with the frame that it came in.
pub(crate) struct RequestFrame<'a> {
    pub form: Form,
    body: &'a [u8],
    pub(super) request: Result<Request<'a>, WireError>,
    /// The token of its key, or 0 if it has no key or several.
    token: Token,
}

impl<'a> RequestFrame<'a> {
    #[inline(always)]
    pub(crate) fn new(form: Form, body: &'a [u8]) -> RequestFrame<'a> {
        let request = decode_request(form, body);
        let key = request.as_ref().ok().and_then(|request| request.command.key());
        RequestFrame { form, body, token: key.map_or(0, token_of), request }
    }

    pub(super) fn body(&self) -> &[u8] {
        self.body
    }

    /// The size of the frame's body.
    pub(crate) fn body_bytes(&self) -> usize {
        self.body.len()
    }

    /// The key that will be looked up in memory, for `Engine::prefetch`.
    pub(crate) fn lookup(&self) -> Option<KeyRef<'_>> {
        match &self.request {
            Ok(Request { namespace, command: Command::Get { key } | Command::Put(Put { key, .. }), .. }) => {
                Some(KeyRef { namespace: *namespace, token: self.token, key })
            }
            _ => None,
        }
    }
}

/// Runs the requests that `core` has forwarded. Their lookups are prefetched in batches, as for a connection.
pub(crate) fn carry_out_forwarded(shard: &Rc<Shard>, core: u16, requests: &Bundle<RequestRow>) {
    let mut rows = requests.iter();
    loop {
        let mut ahead = ArrayVec::<_, PREFETCH_MAX>::new();
        ahead.extend(rows.by_ref().take(PREFETCH_MAX).map(|(row, body)| (*row, RequestFrame::new(row.form, body))));
        shard.common.engine.prefetch(ahead.iter().filter_map(|(_, asked)| asked.lookup()));
        for (row, asked) in &ahead {
            let origin = Origin::Core { core, ticket: row.ticket, room: row.room };
            shard.handle_asked(Ticket { origin, id: row.id }, asked);
        }
        if !ahead.is_full() {
            return;
        }
    }
}

impl Shard {
    /// Routes one request from a client of this core, or from another core.
    pub(crate) fn handle_asked(self: &Rc<Shard>, ticket: Ticket, asked: &RequestFrame<'_>) {
        let &RequestFrame { form, body, ref request, token } = asked;
        if self.common.is_closing() {
            return self.common.fail(&ticket, ErrorCode::ShuttingDown, "this node is shutting down");
        }
        let request = match request {
            Ok(request) => request,
            Err(error) => return self.common.fail(&ticket, error.code, error.what),
        };
        if let Err((code, message)) = self.check(&ticket, request) {
            return match self.present_id(&ticket, request.namespace).filter(|_| code == ErrorCode::NoSuchNamespace) {
                Some(namespace) => self.handle_own(ticket, &Request { namespace, ..request.clone() }),
                None => self.common.fail(&ticket, code, message),
            };
        }
        if self.common.may_have_limit(request.namespace) && self.is_refused_for_size(&ticket, request) {
            return;
        }
        let owner = match &request.command {
            Command::Scan(_) if own_keys::hides_some(self, &ticket, request) => return own_keys::serve(self, ticket, form, body),
            command if self.common.is_strict(request.namespace) && command.row().has_keys => {
                return route_strict(Intake { shard: self, ticket, request, form, body });
            }
            command if self.common.is_merging(request.namespace) && several::has_several_keys(command) => {
                return several::serve(self, ticket, form, body);
            }
            Command::Call(call) if self.is_for_namespace(&ticket, call) => return self.call_namespace(ticket, request, call),
            Command::MultiGet { .. } | Command::MultiPut(_) => return self.take_apart(ticket, request, form, body),
            Command::Scan(scan) => core_of(scan.vnode, self.common.node.cores),
            Command::Call(call) => return Intake { shard: self, ticket, request, form, body }.call(call),
            Command::Stamp { .. } => match self.common.owner(token) {
                owner if self.cluster.is_none() && owner != self.common.core() => owner,
                _ => return stamp::serve(self, ticket, request, (form, body)),
            },
            Command::Catalog { words } if is_for_routing(words) => return answer_routing(self, ticket, words),
            command @ (Command::Catalog { .. }
            | Command::Cluster { .. }
            | Command::Snapshot { .. }
            | Command::NamespaceCreate { .. }
            | Command::NamespaceAlter { .. }
            | Command::NamespaceMake(_)
            | Command::NamespaceChange(_)) => match (audit::ticket_for(self, &ticket, command), command) {
                (Some(audited), _) => return self.handle_asked(audited, asked),
                (None, Command::Catalog { words }) => super::cells::core_for(self, words).unwrap_or(0),
                // Core 0 handles what concerns the whole node.
                (None, _) => 0,
            },
            command if command.key().is_none() => self.common.core(),
            _ => {
                let owner = self.common.owner(token);
                self.count_route(&ticket, || owner == self.common.core() && self.has_replica(request, token));
                owner
            }
        };
        if owner == self.common.core() {
            self.run_here(ticket, request, token, form, body)
        } else {
            self.pass_on(owner, ticket, form, body)
        }
    }

    /// The id under which the keys lie that a request means. The gate knows only `meant_by`, so a client may name no other former id.
    fn present_id(&self, ticket: &Ticket, id: NamespaceId) -> Option<NamespaceId> {
        let meant = self.common.namespaces().meant_by(id).map(|row| row.id);
        meant.or_else(|| self.common.successor(id).filter(|_| !matches!(ticket.origin, Origin::Connection(_))))
    }

    /// The body of a request to an emptied namespace, under the first id. Another core knows that one even if it lacks the latest table.
    fn under_first_id(&self, form: Form, body: &[u8]) -> Option<Vec<u8>> {
        let (request, mut frame) = (decode_request(form, body).ok()?, Vec::new());
        let namespace = self.common.namespaces().get(request.namespace).filter(|row| row.first_id != row.id)?.first_id;
        encode_request(&mut frame, 0, &Request { namespace, ..request });
        Some(frame.split_off(ringkv_wire::frame::HEADER_BYTES))
    }

    /// Counts a client's request to a namespace that is not strict.
    #[inline(always)]
    fn count_route(&self, ticket: &Ticket, is_direct: impl FnOnce() -> bool) {
        if matches!(ticket.origin, Origin::Connection(_)) {
            self.common.stats.routed(DataKind::Namespace, is_direct());
        }
    }

    #[inline(always)]
    fn has_replica(&self, request: &Request<'_>, token: Token) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.ring.is_owner(request.namespace, vnode_of(token, self.common.node.vnodes)))
    }

    /// Whether a client calls a database behind which a namespace stands.
    fn is_for_namespace(&self, ticket: &Ticket, call: &Call<'_>) -> bool {
        // A call that lacks the password takes the route of the other databases, and is refused there.
        let is_refused = || match &ticket.origin {
            Origin::Connection(conn) => conn.login.get().is_some_and(|(user, _)| lacks_password(&self.redis, user)),
            _ => false,
        };
        !ticket.is_from_within()
            && u8::try_from(call.database).is_ok_and(|number| self.common.node.redis().is_merging(number))
            && !is_refused()
    }

    fn call_namespace(self: &Rc<Shard>, ticket: Ticket, request: &Request<'_>, call: &Call<'_>) {
        let namespace = self.common.namespaces().behind(call.database as u8).map_or(NAMESPACE_SYSTEM, |row| row.id);
        let command = Command::NamespaceCall { words: call.words.clone() };
        self.handle_own(ticket, &Request { namespace, command, ..*request });
    }

    /// Routes a request that the node itself has made.
    pub(crate) fn handle_own(self: &Rc<Shard>, ticket: Ticket, request: &Request<'_>) {
        let mut frame = Vec::new();
        encode_request(&mut frame, 0, request);
        self.handle_asked(ticket, &RequestFrame::new(Form::from(request), &frame[ringkv_wire::frame::HEADER_BYTES..]));
    }

    /// Validates a request, whichever core will run it.
    fn check(&self, ticket: &Ticket, request: &Request<'_>) -> Result<(), (ErrorCode, &'static str)> {
        if matches!(request.command, Command::Hello(_)) {
            return Err((ErrorCode::BadRequest, "a second hello"));
        }
        if request.command.row().has_keys && (request.namespace == NAMESPACE_SYSTEM || !self.common.has_namespace(request.namespace)) {
            return Err((ErrorCode::NoSuchNamespace, "no namespace of that number"));
        }
        let is_plain = || !self.common.is_merging(request.namespace) && !self.common.is_strict(request.namespace);
        match request.command {
            Command::NamespaceCall { .. } if is_plain() => {
                let why = "this namespace has no conflict policy and is not strict; `ringkv namespace create` makes both kinds";
                return Err((ErrorCode::Failed, why));
            }
            // On a lone node, only the cores ask each other for stamps.
            Command::Stamp { .. } if !is_plain() || self.cluster.is_none() && matches!(ticket.origin, Origin::Connection(_)) => {
                return Err((ErrorCode::Failed, "only a plain namespace of a cluster gives a version before the write"));
            }
            _ => {}
        }
        let key_fits = |key: &[u8]| key.len() <= KEY_BYTES_MAX;
        let value_fits = |value: &[u8]| value.len() <= VALUE_BYTES_MAX;
        let fits = match &request.command {
            Command::Put(put) => key_fits(put.key) && value_fits(put.value),
            Command::MultiGet { keys } => keys.len() <= MULTI_KEYS_MAX && keys.iter().all(|key| key_fits(key)),
            Command::MultiPut(put) => {
                put.items.len() <= MULTI_KEYS_MAX && put.items.iter().all(|item| key_fits(item.key) && value_fits(item.value))
            }
            Command::Stamp { keys } if keys.len() > MULTI_KEYS_MAX => false,
            command => command.key().is_none_or(key_fits),
        };
        if !fits {
            return Err((ErrorCode::TooLarge, "a key, a value or the number of keys is over its limit"));
        }
        if let Command::Scan(scan) = &request.command
            && scan.vnode >= self.common.node.vnodes
        {
            return Err((ErrorCode::BadRequest, "no vnode of that number"));
        }
        Ok(())
    }

    fn run_here(self: &Rc<Shard>, ticket: Ticket, request: &Request<'_>, token: Token, form: Form, body: &[u8]) {
        if self.common.is_merging(request.namespace) {
            return self.merging.serve(ticket, request, (form, body));
        }
        if let Some(cluster) = &self.cluster
            && request.command.row().has_keys
        {
            return coordinate(self, cluster, ticket, request, token, (form, body));
        }
        if let Some(need) = self.too_high(request) {
            self.common.stats.error(ErrorCode::Unavailable);
            let error =
                ErrorReply { need, alive: 1, ..ErrorReply::new(ErrorCode::Unavailable, "this node is alone, so there is one replica") };
            return self.common.answer(&ticket, &Reply::Error(error));
        }
        let deadline = self.common.deadline(request.deadline_ms);
        match execute::execute(self, &ticket, request, token) {
            Progress::Done => {}
            Progress::Wait => perform::spawn(self, ticket, form, body, deadline),
            Progress::WaitTurn { bytes } => self.wait_turn(ticket, (form, body), token, deadline, bytes),
        }
    }

    /// Queues a write until flushes and compactions have caught up.
    fn wait_turn(self: &Rc<Shard>, ticket: Ticket, (form, body): (Form, &[u8]), token: Token, deadline: Mono, bytes: usize) {
        let Some(guard) = self.common.locks.share(token) else {
            return perform::spawn(self, ticket, form, body, deadline);
        };
        if !self.common.admit.begin() {
            return self.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
        }
        let kept = self.common.keep(&ticket, body.len());
        self.common.pace.defer(PacedWrite { ticket, form, body: body.to_vec(), token, deadline, bytes, kept, guard });
    }

    /// Runs a queued write when its turn has come, or fails it if its deadline has passed.
    pub(crate) fn write_now(&self, later: PacedWrite) {
        let PacedWrite { ticket, form, body, token, deadline, kept, guard, .. } = later;
        self.common.admit.end();
        if self.common.io.now() >= deadline {
            self.common.fail(&ticket, ErrorCode::DeadlinePassed, TOO_LATE);
        } else {
            let request = decode_request(form, &body).expect("decoded once before");
            execute::write_blindly(self, &ticket, &request, token, deadline);
        }
        drop((kept, guard));
    }

    /// The number of replicas that the request's consistency level needs, if that is more than the one of a single node.
    fn too_high(&self, request: &Request<'_>) -> Option<u16> {
        let LevelsAsked { read, write } = request.levels;
        let level = match request.command.row().access {
            Access::Read => read,
            Access::Write => write,
            _ => None,
        };
        match level.map(Level::local) {
            Some(Level::Exactly(count)) if count > 1 => Some(u16::from(count)),
            _ => None,
        }
    }

    pub(super) fn pass_on(self: &Rc<Shard>, owner: u16, ticket: Ticket, form: Form, body: &[u8]) {
        self.common.stats.forwarded();
        let renamed = if self.common.has_emptied() { self.under_first_id(form, body) } else { None };
        let body = renamed.as_deref().unwrap_or(body);
        let room = match &ticket.origin {
            Origin::Connection(conn) => conn.try_promise(CHUNK_BYTES),
            _ => None,
        };
        let bytes = match ticket.origin {
            Origin::Part(_) => ticket.room(),
            _ if room.is_some() => CHUNK_BYTES,
            // This is small enough that the maximum number of forwarded requests does no harm.
            _ => ANSWER_BYTES_GUESS,
        };
        let held = Holds { kept: self.common.keep(&ticket, body.len()), room, bytes };
        if let Err(ticket) = self.common.mailbox.forward(usize::from(owner), ticket, held, form, body) {
            self.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_FORWARDS);
        }
    }

    /// Called when the owning core reports that an answer exceeds the room reserved for it. Repeats the request once the client's
    /// connection has enough room. Otherwise clients that read nothing could make the other cores fill this core's memory.
    pub(crate) fn ask_again(self: &Rc<Shard>, owner: usize, ticket: Ticket, bytes: usize, form: Form, body: Vec<u8>) {
        if let Origin::Part(gather) = &ticket.origin {
            return gather.needs_room(ticket.id as usize, bytes);
        }
        // A call has already taken effect, even if its answer cannot be sent.
        let refuse = move |shard: &Shard, ticket: &Ticket, code, why| match form.kind {
            call::KIND => shard.common.unknown(ticket, Version::ZERO, why),
            _ => shard.common.fail(ticket, code, why),
        };
        if !self.common.admit.begin() {
            return refuse(self, &ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
        }
        let shard = self.clone();
        drop(self.common.io.spawn(Class::Foreground, async move {
            let kept = shard.common.keep(&ticket, body.len());
            let deadline = shard.common.deadline(decode_request(form, &body).map_or(0, |request| request.deadline_ms));
            match shard.common.room_for(&ticket, bytes, deadline).await {
                Err((code, why)) => refuse(&shard, &ticket, code, why),
                Ok(room) => {
                    let held = Holds { kept, room, bytes };
                    if let Err(ticket) = shard.common.mailbox.forward(owner, ticket, held, form, &body) {
                        refuse(&shard, &ticket, ErrorCode::Overloaded, TOO_MANY_FORWARDS);
                    }
                }
            }
            shard.common.admit.end();
        }));
    }

    /// Runs one part of a split request, on this core or another.
    fn run_part(self: &Rc<Shard>, core: u16, gather: &Rc<Gather>, part: usize, request: &Request<'_>) {
        let ticket = Ticket { origin: Origin::Part(gather.clone()), id: part as u64 };
        let mut frame = Vec::new();
        encode_request(&mut frame, part as u64, request);
        let body = &frame[ringkv_wire::frame::HEADER_BYTES..];
        let form = Form::from(request);
        if core == self.common.core() { self.run_here(ticket, request, 0, form, body) } else { self.pass_on(core, ticket, form, body) }
    }

    /// Sends a request about the whole node to every core. `Gather::wait` returns when all have answered.
    pub(crate) fn ask_all(self: &Rc<Shard>, ticket: &Ticket, request: &Request<'_>) -> Rc<Gather> {
        assert!(self.common.core() == 0, "what the node has one of is core 0's");
        let gather = Rc::new(Gather::new(
            &self.common,
            ticket.clone(),
            usize::from(self.common.node.cores),
            Whole::Awaited(Signal::default()),
            None,
        ));
        for core in 0..self.common.node.cores {
            self.run_part(core, &gather, usize::from(core), request);
        }
        gather
    }

    /// Returns the cores that own the keys, and for each of them the indexes of its keys.
    fn split(&self, keys: &[&[u8]]) -> (Vec<u16>, Vec<Vec<u32>>) {
        let mut places: Vec<Vec<u32>> = vec![Vec::new(); usize::from(self.common.node.cores)];
        for (place, key) in keys.iter().enumerate() {
            places[usize::from(self.common.owner(token_of(key)))].push(place as u32);
        }
        let owners = (0..self.common.node.cores).filter(|&core| !places[usize::from(core)].is_empty()).collect();
        places.retain(|places| !places.is_empty());
        (owners, places)
    }

    /// Routes a request with many keys. If one core owns all of them, it gets the whole request. Otherwise each owner gets its part.
    fn take_apart(self: &Rc<Shard>, ticket: Ticket, request: &Request<'_>, form: Form, body: &[u8]) {
        let keys: Vec<&[u8]> = match &request.command {
            Command::MultiGet { keys } => keys.to_vec(),
            Command::MultiPut(put) => put.items.iter().map(|item| item.key).collect(),
            _ => unreachable!("only requests of many keys are taken apart"),
        };
        if let Command::MultiPut(MultiPut { write: WriteOptions { version: Some(version), .. }, .. }) = request.command
            && !ticket.is_from_within()
            && !execute::may_have_given(self, version)
        {
            return execute::refuse_version(self, &ticket);
        }
        let (owners, places) = self.split(&keys);
        self.count_route(&ticket, || owners == [self.common.core()] && keys.iter().all(|key| self.has_replica(request, token_of(key))));
        match owners[..] {
            [] => return self.run_here(ticket, request, 0, form, body),
            [owner] if owner == self.common.core() => return self.run_here(ticket, request, 0, form, body),
            [owner] => return self.pass_on(owner, ticket, form, body),
            _ => {}
        }
        match &request.command {
            Command::MultiPut(put) => match put.write.version.filter(|_| !put.write.announce) {
                Some(version) => self.split_puts(ticket, request, put, version, &owners, &places),
                None => self.announce_and_split(ticket, form, body.to_vec(), owners, places),
            },
            _ => self.split_gets(ticket, &keys, request, body, &owners, places),
        }
    }

    /// Splits a multi-get: at once if the connection has room for small values, else when it has.
    fn split_gets(
        self: &Rc<Shard>,
        ticket: Ticket,
        keys: &[&[u8]],
        request: &Request<'_>,
        body: &[u8],
        owners: &[u16],
        places: Vec<Vec<u32>>,
    ) {
        let rooms: Vec<usize> = places.iter().map(|places| multi_get_guess(places.len())).collect();
        let bytes = rooms.iter().sum();
        let asked = MultiGet {
            form: Form::from(request),
            body: body.to_vec(),
            deadline: self.common.deadline(request.deadline_ms),
            round: 0,
            rooms,
        };
        let kept = self.common.keep(&ticket, body.len());
        let room = match &ticket.origin {
            Origin::Connection(conn) => conn.try_promise(bytes),
            _ => unreachable!("what another core sends has one owner"),
        };
        match room {
            Some(room) => self.scatter(ticket, keys, request, owners, Values::new(self, asked, places, keys.len(), room), kept),
            None => self.gather_later(ticket, asked, kept),
        }
    }

    /// Runs a multi-get over several cores once there is room for its answer.
    pub(crate) fn gather_later(self: &Rc<Shard>, ticket: Ticket, asked: MultiGet, kept: Option<Kept>) {
        if !self.common.admit.begin() {
            return self.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
        }
        let shard = self.clone();
        drop(self.common.io.spawn(Class::Foreground, async move {
            match shard.common.room_for(&ticket, asked.rooms.iter().sum(), asked.deadline).await {
                Err((code, why)) => shard.common.fail(&ticket, code, why),
                Ok(None) => unreachable!("only a connection's request is taken apart"),
                Ok(Some(room)) => {
                    let body = asked.body.clone();
                    let mut request = decode_request(asked.form, &body).expect("decoded once before");
                    let left_ms = asked.deadline.since(shard.common.io.now()).as_millis().max(1);
                    request.deadline_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
                    let Command::MultiGet { keys } = &request.command else { unreachable!("a multi-get") };
                    let keys = keys.to_vec();
                    let (owners, places) = shard.split(&keys);
                    let values = Values::new(&shard, asked, places, keys.len(), room);
                    shard.scatter(ticket, &keys, &request, &owners, values, kept);
                }
            }
            shard.common.admit.end();
        }));
    }

    /// Sends the parts of a multi-get to their cores.
    fn scatter(
        self: &Rc<Shard>,
        ticket: Ticket,
        keys: &[&[u8]],
        request: &Request<'_>,
        owners: &[u16],
        values: Values,
        kept: Option<Kept>,
    ) {
        let part = |places: &Vec<u32>| places.iter().map(|&place| keys[place as usize]).collect();
        let parts: Vec<Vec<&[u8]>> = values.places.iter().map(part).collect();
        let gather = Rc::new(Gather::new(&self.common, ticket, owners.len(), Whole::Values(Box::new(values)), kept));
        for (part, (&core, keys)) in owners.iter().zip(parts).enumerate() {
            self.run_part(core, &gather, part, &Request { command: Command::MultiGet { keys: keys.into() }, ..*request });
        }
    }

    /// Chooses the version of a multi-put, announces it if the client asked for that, and then sends the parts. The parts do not announce
    /// it.
    fn announce_and_split(self: &Rc<Shard>, ticket: Ticket, form: Form, body: Vec<u8>, owners: Vec<u16>, places: Vec<Vec<u32>>) {
        if !self.common.admit.begin() {
            return self.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
        }
        let shard = self.clone();
        let kept = self.common.keep(&ticket, body.len());
        drop(self.common.io.spawn(Class::Foreground, async move {
            let _kept = kept;
            let request = decode_request(form, &body).expect("decoded once before");
            let Command::MultiPut(put) = &request.command else { unreachable!("only these are announced here") };
            if let Some(version) = shard.version_of_all(&ticket, &request, put).await {
                if put.write.announce {
                    shard.common.announce(&ticket, version);
                }
                shard.split_puts(ticket, &request, put, version, &owners, &places);
            }
            shard.common.admit.end();
        }));
    }

    /// The version for a multi-put. Returns `None`, after answering with the error, if it cannot get one.
    async fn version_of_all(self: &Rc<Shard>, ticket: &Ticket, request: &Request<'_>, put: &MultiPut<'_>) -> Option<Version> {
        if put.write.version.is_some() {
            return put.write.version;
        }
        stamp::version_for(self, ticket, request, &Vec::from_iter(put.items.iter().map(|item| item.key))).await
    }

    /// Sends the parts of a multi-put. They share one version, so a retry of the whole request is the same write on every core.
    fn split_puts(
        self: &Rc<Shard>,
        ticket: Ticket,
        request: &Request<'_>,
        put: &MultiPut<'_>,
        version: Version,
        owners: &[u16],
        places: &[Vec<u32>],
    ) {
        let write = WriteOptions { version: Some(version), announce: false };
        let parts = places.iter().map(|part| part.iter().map(|&place| put.items[place as usize]).collect::<Vec<PutItem<'_>>>());
        let parts: Vec<_> = parts.map(|items| Command::MultiPut(MultiPut { items: items.into(), write })).collect();
        let kept = self.common.keep(&ticket, put.items.iter().map(|item| item.key.len() + item.value.len()).sum());
        let gather = Rc::new(Gather::new(&self.common, ticket, owners.len(), Whole::Put { version, stored: Cell::new(false) }, kept));
        for (part, (&core, command)) in owners.iter().zip(parts).enumerate() {
            self.run_part(core, &gather, part, &Request { command, ..*request });
        }
    }
}
