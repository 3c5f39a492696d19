//! The one gate for rights. Every port, script and tool asks a `Grant`, and so does everything that shows the name of a key.

use crate::Common;
use ringkv_acl::UserId;
use ringkv_acl::audit::Deed;
use ringkv_acl::log::Refused;
use ringkv_acl::rights::Places;
use ringkv_acl::selector::{AclRequest, Denial};
use ringkv_acl::user::User;
use ringkv_base::limits::DATABASES;
use ringkv_io::SocketAddr;
use std::sync::Arc;

/// What one user may do now. A deleted user may do nothing.
#[derive(Clone, Copy)]
pub struct Grant<'a> {
    common: &'a Common,
    user: UserId,
}

/// Where a refused request came from.
#[derive(Clone, Copy)]
pub struct Asker<'a> {
    /// `toplevel`, `multi`, `lua` or `native`.
    pub context: &'static str,
    /// As in CLIENT LIST.
    pub client: &'a str,
    /// None: a script, which may run on another node than its client.
    pub from: Option<SocketAddr>,
    /// Its name for the audit log, if it only counts as the command that was checked.
    pub operation: Option<&'a str>,
}

/// A name for the audit log.
pub fn shown(name: &[u8]) -> String {
    name[..name.len().min(256)].escape_ascii().to_string()
}

impl Common {
    #[inline]
    pub fn grant(&self, user: UserId) -> Grant<'_> {
        Grant { common: self, user }
    }

    /// The namespace that clients reach under the number of a database or of a strict volume. A removed one has an empty name.
    #[inline]
    pub fn namespace_at(&self, number: u8) -> Option<String> {
        if number < DATABASES && self.node.redis().is_merging(number) {
            return Some(self.namespaces().behind(number).map(|row| row.name.clone()).unwrap_or_default());
        }
        self.node.redis().strict.name_of(number)
    }

    fn strict_names(&self, places: Places) -> Vec<String> {
        let strict = &self.node.redis().strict;
        let removed = (places == Places::History && !strict.removed_volumes().is_empty()).then(String::new);
        strict.volumes().into_iter().filter_map(|volume| strict.name_of(volume)).chain(removed).collect()
    }
}

impl Grant<'_> {
    /// The usual case: nothing has to be checked.
    #[inline]
    pub fn is_unbounded(self) -> bool {
        self.common.users.is_unbounded(self.user)
    }

    #[inline]
    pub fn check(self, request: AclRequest<'_>) -> Result<(), Denial> {
        self.common
            .users
            .with(self.user, |user| user.check(request, |places| self.common.strict_names(places)))
            .unwrap_or(Err(Denial::Command))
    }

    /// Records a refusal, and returns its sentence.
    pub fn deny(self, request: AclRequest<'_>, denial: Denial, Asker { context, client, from, operation }: Asker<'_>) -> String {
        let ((reason, object), user) = (denial.object(request), &self.common.users.name(self.user));
        let name = operation.unwrap_or(request.row.name);
        let what = match (reason, request.namespace) {
            ("key", namespace) => format!("{name} of the key {} in {}", shown(object), namespace.unwrap_or("the databases")),
            ("command", _) => name.to_owned(),
            ("namespace", _) if object == b"databases" && request.namespace != Some("databases") => format!("{name} in the databases"),
            _ => format!("{name} in the {reason} {}", shown(object)),
        };
        let inside = if context == "lua" { "a script" } else { "the cluster" };
        let deed = Deed { user: shown(user), from: from.map_or(inside.to_owned(), |from| from.ip().to_string()), what };
        self.common.users.refuse(&Refused { reason, context, object, user, client }, deed, self.common.io.wall_ms());
        denial.sentence(user, request, false)
    }

    /// Writes a change that the user has made into the audit log.
    pub fn audit(self, from: SocketAddr, what: String) {
        let deed = Deed { user: shown(&self.common.users.name(self.user)), from: from.ip().to_string(), what };
        self.common.users.audit(deed, self.common.io.wall_ms());
    }

    /// Whether this core has room for the user's new connection, which it has counted already.
    pub fn may_connect(self) -> bool {
        // Each connection of a user with limits holds his meter, and so does each core.
        let (connections, meter) = (&self.common.connections, self.common.users.meter(self.user));
        let is_crowded = connections.is_in_reserve() || meter.is_some_and(|meter| connections.are_too_many(Arc::strong_count(&meter)));
        !is_crowded || self.has(User::is_administrator)
    }

    /// Whether the user exists and meets a condition.
    pub fn has(self, is_met: impl FnOnce(&User) -> bool) -> bool {
        self.common.users.with(self.user, is_met).unwrap_or(false)
    }

    /// See `User::sees`.
    #[inline]
    pub fn sees(self, namespace: Option<&str>, key: Option<&[u8]>) -> bool {
        self.is_unbounded() || self.has(|user| user.sees(namespace, key))
    }
}
