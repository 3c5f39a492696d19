//! Reads a backup record by record, and hands each to the part that puts it back.

use super::calls::Home;
use super::evictions::{self, Info};
use super::file::{Opened, Record};
use super::loader::Loader;
use super::merging::Importer;
use super::{Extras, Job, Tally, catalog, connect, plain, say, server};
use ringkv_base::codec::Malformed;
use ringkv_client::{Client, ClientConfig, Field, NamespaceOptions, PolicyInfo};
use ringkv_command::keys::glob;
use ringkv_config::command::Selection;
use std::cmp::Ordering;
use std::io::Read;

/// Where the keys of the next record go.
enum Target {
    /// No record has named a namespace or database yet.
    None,
    /// Its namespace cannot be restored, which was said once.
    Skipped,
    Plain(Client, Home),
    Merging(Importer),
    Types(Loader),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode<'a> {
    Backup,
    /// The cluster lives in the time of the file, and evicts nothing.
    Base {
        quorum_keys: bool,
        /// See `Contents::logged`.
        logged: &'a [String],
    },
    /// A base without keys, for a cluster that has its own.
    Catalog,
    /// A namespace of a catalog, whose cells follow.
    Definition,
}

struct Restore<'a, 'j> {
    job: Job<'j>,
    mode: Mode<'a>,
    extras: Extras,
    selection: &'a Selection,
    /// Whether the file has named the selected database or namespace.
    has_selected: bool,
    /// For what belongs to no namespace.
    client: Client,
    target: Target,
    /// Of the next namespace.
    policy: Option<PolicyInfo>,
    ttl_covers_all: Vec<Vec<u8>>,
    /// The limits of size in the file, and those that are set at the end. Until then a limit would keep keys out.
    saved_max_sizes: Vec<(String, u64)>,
    due_max_sizes: Vec<(String, Option<u64>)>,
    /// The merge functions that a selection has left out, by name. A selected namespace may need one.
    functions: Vec<(String, Vec<u8>)>,
    /// These two wait for the end: a memory limit or the loss of a right would keep keys out.
    settings: Option<Vec<Field>>,
    users: Option<Vec<Vec<u8>>>,
}

/// Puts back what a backup has, over what is there. Missing namespaces are made, and what the backup does not have stays. `fail` gets a
/// sentence for each thing that cannot be restored; the rest goes on.
///
/// Errors: a sentence, if the file is damaged or the cluster is gone. What was put until then stays, and the whole can be done again.
pub fn restore(
    config: &ClientConfig,
    extras: Extras,
    now_ms: &dyn Fn() -> u64,
    from: &mut dyn Read,
    fail: &mut dyn FnMut(String),
) -> Result<Tally, String> {
    restore_some(config, (extras, &Selection::default()), now_ms, from, fail)
}

/// As `restore`. A selection leaves out the functions, too.
pub fn restore_some(
    config: &ClientConfig,
    wanted: (Extras, &Selection),
    now_ms: &dyn Fn() -> u64,
    from: &mut dyn Read,
    fail: &mut dyn FnMut(String),
) -> Result<Tally, String> {
    restore_as(Job::new(config, now_ms, fail), Mode::Backup, wanted, from)
}

pub(super) fn restore_as(
    job: Job<'_>,
    mode: Mode<'_>,
    (extras, selection): (Extras, &Selection),
    from: &mut dyn Read,
) -> Result<Tally, String> {
    selection.pattern.iter().try_for_each(|pattern| glob::check(pattern.as_encoded_bytes()))?;
    let mut file = Opened::new(from)?;
    let mut client = connect(job.config, "default")?;
    let before = Info::ask(&mut client)?;
    let mut restore = Restore {
        job,
        mode,
        extras,
        selection,
        has_selected: false,
        client,
        target: Target::None,
        policy: None,
        ttl_covers_all: Vec::new(),
        saved_max_sizes: Vec::new(),
        due_max_sizes: Vec::new(),
        functions: Vec::new(),
        settings: None,
        users: None,
    };
    let read = restore.read(&mut file);
    if let Target::Types(loader) = &mut restore.target {
        loader.abandon();
    }
    read?;
    for (name, bytes) in std::mem::take(&mut restore.due_max_sizes) {
        restore.set_max_size(&name, bytes);
    }
    restore.finish(&before)
}

pub(super) fn damaged(Malformed(what): Malformed) -> String {
    format!("the backup is damaged: {what}")
}

impl Restore<'_, '_> {
    fn read(&mut self, file: &mut Opened<'_>) -> Result<(), String> {
        let mut rows_read = 0;
        loop {
            let record = file.read()?;
            if !matches!(record, Record::Pieces(_)) && matches!(&self.target, Target::Types(loader) if loader.is_growing()) {
                return Err(damaged(Malformed("a key lacks its last piece")));
            }
            match record {
                Record::MergeFunction { name, lua } if self.selection.namespace.is_some() => self.functions.push((name, lua)),
                Record::Policy { policy: PolicyInfo { namespace: name, .. }, .. } | Record::Namespace { name, .. }
                    if self.selection.namespace.as_ref().is_some_and(|selected| *selected != name) =>
                {
                    self.target = Target::Skipped
                }
                Record::MergeFunction { .. } | Record::PortChoice(_) | Record::Libraries(_) if *self.selection != Selection::default() => {}
                Record::Policy { .. } | Record::Namespace { .. } if self.selection.database.is_some() => self.target = Target::Skipped,
                Record::Rules(rules) => {
                    if let (Target::Types(loader), None) = (&mut self.target, &self.selection.pattern) {
                        loader.spread(&mut self.job, &rules, self.extras.settings)?;
                    }
                }
                Record::MergeFunction { name, lua } => catalog::restore_function(&mut self.job, &mut self.client, &name, &lua),
                Record::PortChoice(name) => catalog::restore_port_choice(&mut self.job, &mut self.client, &name),
                Record::Libraries(dump) => server::restore_libraries(&mut self.job, &mut self.client, &dump)?,
                Record::TtlCoversAll(names) => self.ttl_covers_all = names,
                Record::MaxSizes(limits) => self.saved_max_sizes = limits,
                Record::Users(lines) => self.users = Some(lines),
                Record::Settings(settings) => self.settings = Some(settings),
                Record::Policy { policy, lua } => self.policy(policy, lua),
                Record::Namespace { name, options } => self.target = self.namespace(name, options)?,
                Record::Database { number } => self.target = self.database(number)?,
                Record::Keys(keys) => {
                    let mut rows = keys.rows().map_err(damaged)?;
                    rows_read += rows.len() as u64;
                    rows.retain(|row| self.is_selected(row.key));
                    match &mut self.target {
                        Target::None => return Err(damaged(Malformed("keys of no namespace"))),
                        Target::Skipped => {}
                        Target::Plain(client, home) => plain::restore(&mut self.job, client, home, &rows)?,
                        Target::Merging(importer) => importer.add(&mut self.job, &rows)?,
                        Target::Types(loader) => loader.add_dumps(&mut self.job, &rows)?,
                    }
                }
                Record::Pieces(pieces) => {
                    let mut rows = pieces.rows().map_err(damaged)?;
                    rows_read += rows.len() as u64;
                    rows.retain(|(_, row)| self.is_selected(row.key));
                    match &mut self.target {
                        Target::Skipped => {}
                        Target::Types(loader) => loader.add(&mut self.job, &rows)?,
                        _ => return Err(damaged(Malformed("pieces of no database"))),
                    }
                }
                Record::Cells(_) => {
                    if !matches!(std::mem::replace(&mut self.target, Target::Skipped), Target::Skipped) {
                        self.job.fail("a quorum namespace", "the base has its cells, and the log does not say how they go on");
                    }
                }
                Record::End { rows } if rows == rows_read => return Ok(()),
                Record::End { .. } => return Err(damaged(Malformed("keys are missing"))),
            }
        }
    }

    fn policy(&mut self, policy: PolicyInfo, mut lua: Vec<u8>) {
        if let Some(name) = policy.policy.strip_prefix("merge:") {
            // A function that exists stays as it is, since other namespaces may use it.
            if let Some((_, saved)) = self.functions.iter().find(|(known, _)| known == name)
                && self.client.merge_functions().is_ok_and(|all| all.iter().all(|(known, _)| known != name.as_bytes()))
            {
                lua.clone_from(saved);
            }
            if !lua.is_empty() {
                catalog::restore_function(&mut self.job, &mut self.client, name, &lua);
            }
        }
        self.policy = Some(policy);
    }

    fn is_selected(&self, key: &[u8]) -> bool {
        self.selection.pattern.as_ref().is_none_or(|pattern| glob::fits(pattern.as_encoded_bytes(), key))
    }

    fn database(&mut self, number: u8) -> Result<Target, String> {
        if self.selection.namespace.is_some() || self.selection.database.is_some_and(|selected| selected != number) {
            return Ok(Target::Skipped);
        }
        self.has_selected = true;
        let home = Home::Database(self.selection.into.unwrap_or(number));
        Ok(Target::Types(Loader::new(connect(self.job.config, "default")?, home, self.mode != Mode::Backup)))
    }

    fn namespace(&mut self, name: String, options: NamespaceOptions) -> Result<Target, String> {
        let (config, home) = (self.job.config, Home::Namespace(name.clone()));
        self.has_selected = true;
        let policy = self.policy.take().filter(|policy| policy.namespace == name);
        let is_strict = policy.as_ref().is_some_and(PolicyInfo::is_strict);
        let has_keys = match self.mode {
            Mode::Backup | Mode::Definition => true,
            Mode::Base { quorum_keys, logged } => is_strict || quorum_keys && !logged.contains(&name),
            Mode::Catalog => is_strict,
        };
        let covers_all = self.ttl_covers_all.iter().any(|known| known == name.as_bytes());
        let wanted = (&*name, policy.as_ref().map_or("newest", |it| &it.policy));
        let freed = match self.mode {
            Mode::Backup => Ok(()),
            // All strict namespaces were emptied for the base.
            Mode::Base { .. } => catalog::make_way(config, &mut self.client, wanted, |has| has == "strict"),
            Mode::Catalog => catalog::make_way(config, &mut self.client, wanted, |_| false),
            Mode::Definition => catalog::make_way(config, &mut self.client, wanted, |_| true),
        };
        let is_new = self.client.namespaces().map_err(say)?.iter().all(|row| row.name != name);
        let made = freed.and_then(|()| catalog::make_namespace(&mut self.client, &name, options, policy.as_ref(), covers_all));
        let client = match made.and_then(|()| connect(config, &name)) {
            Ok(client) => client,
            Err(why) => {
                self.client.ping().map_err(say)?;
                if has_keys {
                    self.job.fail(&format!("{home}, with all its keys,"), why);
                }
                return Ok(Target::Skipped);
            }
        };
        self.job.tally.namespaces += 1;
        let takes_options = self.extras.settings || self.mode == Mode::Definition || is_strict && self.mode != Mode::Backup;
        if takes_options {
            catalog::restore_options(&mut self.job, &mut self.client, &name, options);
        }
        self.restore_max_size(&name, is_new || takes_options)?;
        Ok(match policy {
            _ if is_strict => Target::Types(Loader::new(client, home, self.mode != Mode::Backup)),
            _ if !has_keys => Target::Skipped,
            None => Target::Plain(client, home),
            Some(_) => Target::Merging(Importer::new(client, home)),
        })
    }

    /// Gives a namespace the limit of size of the file, if it `takes_saved`. A limit rises at once, and falls at the end.
    fn restore_max_size(&mut self, name: &str, takes_saved: bool) -> Result<(), String> {
        let present = self.client.max_sizes().map_err(say)?.remove(name);
        let saved = self.saved_max_sizes.iter().find(|(known, _)| known == name).map(|(_, bytes)| *bytes);
        match saved.unwrap_or(u64::MAX).cmp(&present.unwrap_or(u64::MAX)) {
            _ if !takes_saved => self.job.tally.limits_not_asked += u64::from(saved.is_some() && present.is_none()),
            Ordering::Greater => self.set_max_size(name, saved),
            Ordering::Less => self.due_max_sizes.push((name.to_owned(), saved)),
            Ordering::Equal => {}
        }
        Ok(())
    }

    fn set_max_size(&mut self, name: &str, bytes: Option<u64>) {
        if let Err(why) = self.client.set_max_size(name, bytes).map_err(say) {
            self.job.fail(&format!("the size limit of namespace {name}"), why);
        }
    }

    fn finish(mut self, before: &Info) -> Result<Tally, String> {
        if let Some(number) = self.selection.database.filter(|_| !self.has_selected) {
            return Err(format!("the backup has no database {number}; `ringkv verify` lists what it has"));
        }
        if let Some(name) = self.selection.namespace.as_ref().filter(|_| !self.has_selected) {
            return Err(format!("the backup has no namespace {}; `ringkv verify` lists what it has", name.escape_debug()));
        }
        match (self.extras.settings, &self.settings) {
            (true, Some(settings)) => server::restore_settings(&mut self.job, &mut self.client, settings)?,
            (true, None) => (self.job.miss)("the backup has no settings".to_owned()),
            (false, _) => {}
        }
        if self.mode == Mode::Backup {
            evictions::check(&mut self.job, &mut self.client, before)?;
        }
        match (self.extras.users, &self.users) {
            (true, Some(lines)) => server::restore_users(&mut self.job, &mut self.client, lines)?,
            (true, None) => (self.job.miss)("the backup has no users".to_owned()),
            (false, lines) => self.job.tally.users_not_asked = lines.as_deref().map_or(0, server::count_named),
        }
        Ok(self.job.tally)
    }
}
