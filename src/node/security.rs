//! The main thread's part in TLS and logins: it reads certificates and the aclfile before anything listens, takes new certificates while
//! the node runs, and writes refused logins into the log.

use ringkv_acl::commands::row_named;
use ringkv_acl::selector::AclRequest;
use ringkv_acl::table::UserTable;
use ringkv_base::limits::USERS_BYTES_MAX;
use ringkv_base::time::Mono;
use ringkv_config::{AdminLogin, Config};
use ringkv_control::Sight;
use ringkv_io::net::tls::NodeTls;
use ringkv_io::{SocketAddr, host};
use ringkv_runtime::plan::Plan;
use ringkv_runtime::users::Users;
use ringkv_tls::node::{Credentials, Files, date};
use ringkv_wire::resp::OwnedArgs;
use std::sync::Arc;
use std::time::Duration;

/// What certificate, key and CA are called as settings, and in folders of `ringkv certs`, Kubernetes, certbot and Redis.
const NAMES: [(&str, &[&str]); 3] = [
    ("tls-cert", &["tls.crt", "fullchain.pem", "cert.pem", "redis.crt"]),
    ("tls-key", &["tls.key", "privkey.pem", "key.pem", "redis.key"]),
    ("tls-ca", &["ca.crt", "ca.pem"]),
];
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Files are replaced one by one. They are called wrong only when they have stayed so for this many looks.
const WRONG_LOOKS: u32 = 2;

/// See the module.
pub(crate) struct Guard<'a> {
    config: &'a Config,
    pub users: Arc<Users>,
    in_use: Option<Files>,
    due: Mono,
    looks: u64,
    wrong_looks: u32,
}

impl Guard<'_> {
    /// # Errors
    /// A sentence that names the file and the cause.
    pub(crate) fn new(config: &Config) -> Result<Guard<'_>, String> {
        let mut file = None;
        if let Some(path) = &config.security.aclfile {
            let text = host::read_text(path, 2 * USERS_BYTES_MAX).map_err(|why| format!("aclfile cannot be read: {why}"))?;
            UserTable::default().load(&text, false, 0).map_err(|why| format!("aclfile {}, {why}", path.display()))?;
            file = Some((path.clone(), text));
        }
        let mut guard = Guard { config, users: Arc::new(Users::new(file)), in_use: None, due: Mono::default(), looks: 0, wrong_looks: 0 };
        guard.take_certificates().map(|_| guard)
    }

    /// When the certificate ends, if it is a new one.
    fn take_certificates(&mut self) -> Result<Option<i64>, String> {
        let security = &self.config.security;
        let read = |at: usize| {
            let (setting, names) = NAMES[at];
            let in_dir = || security.dir.iter().flat_map(|dir| names.iter().map(|name| dir.join(name)));
            // Where none is there, the error names the usual one.
            let path =
                security.files[at].clone().or_else(|| in_dir().find(|path| path.exists())).or_else(|| in_dir().next().filter(|_| at < 2));
            path.map(|path| host::read_pem(setting, &path)).transpose()
        };
        let (Some(cert), Some(key), ca) = (read(0)?, read(1)?, read(2)?) else { return Ok(None) };
        let files = Files { cert, key, ca };
        if self.in_use.as_ref() == Some(&files) {
            return Ok(None);
        }
        let credentials = Credentials::new(&files, self.config.cluster.is_some(), (host::wall_ms() / 1000) as i64)?;
        let ends_s = credentials.ends_s;
        NodeTls { credentials, plain: security.plain, host: self.config.native.ip() }.install();
        self.in_use = Some(files);
        Ok(Some(ends_s))
    }

    /// Call it often.
    pub(crate) fn turn(&mut self, now: Mono, warn: &dyn Fn(&str)) {
        let is_due = now >= self.due;
        self.users.take_lines(is_due && self.looks.is_multiple_of(60)).iter().for_each(|line| warn(line));
        if !is_due {
            return;
        }
        (self.due, self.looks) = (now.plus(LOOK_EVERY), self.looks + 1);
        let taken = self.take_certificates();
        self.wrong_looks = if taken.is_ok() { 0 } else { self.wrong_looks.saturating_add(1) };
        match taken {
            Ok(Some(ends_s)) => warn(&format!("new connections get a new certificate, which ends on {}", date(ends_s))),
            Err(why) if self.wrong_looks == WRONG_LOOKS => warn(&format!("the old certificate stays in use: {why}")),
            _ => {}
        }
    }
}

/// What somebody may see at the admin port. Where a login is asked for, he must be a user who may run INFO.
pub(crate) fn admits(plan: &Plan, when: AdminLogin, from: SocketAddr, login: Option<(&[u8], &[u8])>) -> Option<Sight> {
    let users = &plan.redis.users;
    let table = users.known().table.clone();
    let is_local = from.ip().to_canonical().is_loopback() || from.ip() == plan.listen.ip();
    if when == AdminLogin::Never || when == AdminLogin::Auto && (is_local || NodeTls::current().is_none() && table.is_untouched()) {
        return Some(Sight::KeyNames);
    }
    let (name, password) = login?;
    let words: OwnedArgs = [&b"info"[..]].into_iter().collect();
    let user = users.log_in(plan.secret.as_deref(), name, password).and_then(|id| table.get(id));
    let Some(user) = user.filter(|user| user.check(AclRequest::new(row_named("info"), words.args(), None), |_| Vec::new()).is_ok()) else {
        users.note_refused_login(name, from, ("page", &format!("addr={from}")), host::wall_ms());
        return None;
    };
    Some(if user.sees_all_names() { Sight::KeyNames } else { Sight::Figures })
}
