//! Who a client is, where its keys are, and which commands it may run on them.

use super::output::{End, Output};
use crate::Redis;
use crate::client::rights::may_stay_as;
use crate::client::{About, Client, Port};
use crate::server::clients::line_of;
use ringkv_acl::UserId;
use ringkv_acl::selector::{AclRequest, Denial};
use ringkv_command::db::Done;
use ringkv_command::table::CommandSpec;
use ringkv_command::table::words::row_of;
use ringkv_runtime::grant::{Asker, Grant};
use ringkv_wire::resp::Args;
use std::rc::Rc;

pub(super) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

/// The part of a session that authenticates the client and checks its commands against the ACL.
pub(crate) struct Access {
    redis: Rc<Redis>,
    client: Rc<Client>,
    /// The client came through the port for Redis Cluster clients, and that shows it no database.
    pub shows_slots: bool,
    /// See `Port::Slots`.
    pub slots_node: Option<u64>,
    pub is_at_replica_port: bool,
    /// The client came through the Sentinel port.
    pub is_sentinel: bool,
    /// See `Redis::has_databases_elsewhere`.
    pub has_databases_elsewhere: bool,
    /// See `Session::is_admitted`.
    pub is_admitted: bool,
}

impl Access {
    pub(crate) fn new(redis: &Rc<Redis>, client: Rc<Client>) -> Access {
        let About { port, is_at_replica_port, .. } = *client.about.borrow();
        let (shows_slots, is_sentinel) = (port == Port::Cluster, port == Port::Sentinel);
        let (slots_node, has_databases_elsewhere) = (port.slots_node(), redis.has_databases_elsewhere());
        Access {
            redis: redis.clone(),
            client,
            shows_slots,
            slots_node,
            is_at_replica_port,
            is_sentinel,
            has_databases_elsewhere,
            is_admitted: false,
        }
    }

    /// Whether a namespace with a conflict policy stands behind the client's database.
    #[inline]
    pub(super) fn is_merging(&self) -> bool {
        self.redis.common.node.redis().has_merging()
            && self.redis.common.node.redis().is_merging(self.client.about.borrow().database)
            && !self.shows_slots
            && !self.is_sentinel
    }

    /// Whether the client's keys are somewhere else than in a database of this core.
    #[inline]
    pub(super) fn is_elsewhere(&self) -> bool {
        self.has_databases_elsewhere || self.is_merging() || self.shows_slots || self.is_sentinel
    }

    /// Whether some of the client's commands may have to go to a namespace or to another node.
    #[inline]
    pub(super) fn may_be_elsewhere(&self) -> bool {
        self.redis.common.node.redis().has_merging() || self.has_databases_elsewhere || self.shows_slots
    }

    /// Whether the client has logged in, or is at a Sentinel port that asks for no login.
    pub(super) fn may_ask(&self) -> bool {
        self.client.about.borrow().is_known || self.is_sentinel && self.redis.common.node.redis().sentinel.is_open
    }

    /// See `Redis::needs_session`.
    #[inline(always)]
    pub(super) fn needs_session(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        self.redis.needs_session(row, args)
    }

    pub(super) fn user(&self) -> UserId {
        self.client.about.borrow().user
    }

    #[inline]
    fn grant(&self) -> Grant<'_> {
        self.redis.common.grant(self.user())
    }

    /// Calls `look` with the request as the ACL sees it, including the namespace behind the client's database.
    #[inline]
    pub(super) fn with_acl_request<R>(&self, row: &CommandSpec, args: Args<'_>, look: impl FnOnce(AclRequest<'_>) -> R) -> R {
        let namespace = self.redis.common.namespace_at(self.client.about.borrow().database);
        look(AclRequest::new(row, args, namespace.as_deref()))
    }

    #[inline(always)]
    pub(crate) fn has_rights(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        self.grant().is_unbounded() || self.passes_rules(row, args)
    }

    #[inline(never)]
    fn passes_rules(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        self.with_acl_request(row, args, |acl_request| self.grant().check(acl_request).is_ok())
    }

    /// Describes the client for ACL LOG. It also passes the current `acllog-max-len` to the log.
    fn line_for_log(&self) -> String {
        self.redis.common.users.known().log.entries_max = self.redis.settings.text_of("acllog-max-len").parse().unwrap_or(usize::MAX);
        line_of(&self.client, &self.redis)
    }

    /// Records a denied command in ACL LOG, and returns the error for the client.
    pub(super) fn denial(&self, row: &CommandSpec, args: Args<'_>, is_in_transaction: bool) -> String {
        // A memcached request that needs no data travels as a PING, and gets its answer all the same.
        if row.name == "ping" && matches!(self.client.about.borrow().port, Port::Memcached { .. }) {
            return "NOPERM".to_owned();
        }
        let context = if is_in_transaction { "multi" } else { "toplevel" };
        self.with_acl_request(row, args, |acl_request| {
            let denial = self.grant().check(acl_request).err().unwrap_or(Denial::Command);
            let from = self.client.job.is_none().then_some(self.client.about.borrow().address);
            let why = self.grant().deny(acl_request, denial, Asker { context, client: &self.line_for_log(), from, operation: None });
            format!("{} {why}", if matches!(denial, Denial::AnyKey(_)) { "ERR" } else { "NOPERM" })
        })
    }

    /// `denial` that also ends the connection of a deleted user.
    pub(crate) fn deny(&self, output: &mut Output, row: &CommandSpec, args: Args<'_>, is_in_transaction: bool) -> String {
        if self.redis.common.users.table().get(self.user()).is_none() {
            output.end = Some(End::Broken);
        }
        self.denial(row, args, is_in_transaction)
    }

    /// Returns the user with this name and password. A failure is recorded in ACL LOG.
    pub(super) fn log_in(&self, name: &[u8], password: &[u8]) -> Result<UserId, &'static str> {
        // A memcached client whose settings carry a login also works with a server that asks for none.
        let is_memcached = matches!(self.client.about.borrow().port, Port::Memcached { .. });
        if is_memcached && self.is_open() && self.redis.common.users.table().named(name).is_none() {
            return Ok(ringkv_acl::DEFAULT);
        }
        // Hashes are compared in constant time.
        let by_file = self.password().map(|wanted| blake3::hash(password) == wanted);
        let user = self.redis.common.users.table().log_in(name, password, by_file).ok_or_else(|| {
            let from = self.client.about.borrow().address;
            self.redis.common.users.note_refused_login(name, from, ("toplevel", &self.line_for_log()), self.redis.common.io.wall_ms());
            "WRONGPASS invalid username-password pair or user is disabled."
        })?;
        if !may_stay_as(&self.redis, &self.client, user) {
            return Err("NOPERM this connection monitors, or has subscribed to, what that user may not see; send RESET first");
        }
        if self.redis.common.grant(user).may_connect() { Ok(user) } else { Err(TOO_MANY_CLIENTS) }
    }

    /// Whether a new client is logged in as `default` without a password.
    pub(super) fn is_open(&self) -> bool {
        self.password().is_none() && self.redis.common.users.table().is_open()
    }

    /// The hash of the password that this node asks for.
    pub(super) fn password(&self) -> Option<[u8; 32]> {
        self.redis.common.node.redis().password_hash()
    }

    /// Checks a command again outside a transaction, because the user may have lost a right since it arrived.
    pub(super) fn check_rights(&self, args: Args<'_>) -> Done {
        match row_of(args) {
            Some(row) if !self.has_rights(row, args) => Err(self.denial(row, args, false).into()),
            _ => Ok(()),
        }
    }
}
