//! `ringkv region link`. It looks at all clusters, and carries out what `ringkv_regions::link::plan` decides.

use super::{Region, refused};
use crate::backup::{quorum_keys, with_all_nodes};
use crate::cells::Caller;
use crate::feed::link::Failure;
use crate::local::Screen;
use ringkv_client::{NamespaceOptions, PolicyInfo};
use ringkv_io::host;
use ringkv_regions::link::{Candidate, plan};
use ringkv_regions::ties::Change;
use ringkv_regions::words::{Ask, Description};
use std::time::Duration;

/// A new namespace reaches all nodes of its cluster within so many looks.
const LOOKS_MAX: u32 = 150;
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What a namespace is created with.
struct Model {
    options: NamespaceOptions,
    policy: Option<PolicyInfo>,
    /// The name and the text of its merge function, unless that is built in.
    function: Option<(String, Vec<u8>)>,
}

struct Side {
    region: Region,
    caller: Caller,
    map: Option<Description>,
}

impl Side {
    fn look(region: Region, name: &str) -> Result<Side, Failure> {
        let mut caller = region.cluster.caller();
        let map = region.describe(&mut caller, name)?;
        Ok(Side { region, caller, map })
    }

    /// Other regions cannot reach this one at a loopback address, so its node's own address is the better name.
    fn name_itself(&mut self) -> Result<(), Failure> {
        if ["localhost:", "127.", "[::1]:"].iter().any(|loopback| self.region.name.starts_with(loopback)) {
            let server = self.caller.with_client(|client| Ok(client.server().clone()))?;
            if let Some(node) = server.nodes.iter().find(|node| node.id == server.node_id) {
                self.region.name = crate::cells::address_of(node);
            }
        }
        Ok(())
    }

    /// The number of vnodes. It refuses a node that is in no cluster.
    fn vnodes(&mut self) -> Result<usize, Failure> {
        match self.region.describe(&mut self.caller, "default")? {
            Some(map) if map.epoch > 0 => Ok(map.vnodes.len()),
            _ => refused(format!("{} is in no cluster; a region needs one, even of a single node: see --founders", self.region.name)),
        }
    }

    fn function(&mut self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        let all = self.caller.with_client(|client| client.merge_functions()).map_err(|failure| self.region.blame(failure))?;
        Ok(all.into_iter().find(|(known, _)| known == name.as_bytes()).map(|(_, lua)| lua))
    }

    fn model(&mut self, name: &str) -> Result<Model, Failure> {
        let listed = self.caller.with_client(|client| Ok((client.namespaces()?, client.policies()?)));
        let (rows, policies) = listed.map_err(|failure| self.region.blame(failure))?;
        let Some(row) = rows.into_iter().find(|row| row.name == name) else { return refused("the namespace was removed meanwhile") };
        let policy = policies.into_iter().find(|policy| policy.namespace == name);
        let function = match policy.as_ref().and_then(|policy| policy.policy.strip_prefix("merge:")) {
            Some(function) => self.function(function)?.map(|lua| (function.to_owned(), lua)),
            None => None,
        };
        let (default_ttl, durability, compression, levels) = (row.default_ttl, row.durability, row.compression, row.levels);
        Ok(Model {
            options: NamespaceOptions { default_ttl, durability, compression, levels, replicas: Some(row.replicas) },
            policy,
            function,
        })
    }

    /// Regions would never become equal if they merged in different ways.
    fn share_function(&mut self, (name, lua): &(String, Vec<u8>)) -> Result<(), Failure> {
        match self.function(name)? {
            Some(own) if own == *lua => Ok(()),
            Some(_) => refused(format!("the merge function {name} differs at {}; see `ringkv merge store`", self.region.name)),
            None => self.caller.with_client(|client| client.set_merge_function(name, Some(lua))).map_err(|why| self.region.blame(why)),
        }
    }

    fn create(&mut self, name: &str, model: &Model) -> Result<(), Failure> {
        let created = self.caller.with_client(|client| {
            let replicas = model.options.replicas.filter(|count| usize::from(*count) <= client.server().nodes.len());
            let options = NamespaceOptions { replicas, ..model.options };
            match &model.policy {
                // The answer to an earlier try may have been lost.
                _ if client.namespaces()?.iter().any(|row| row.name == name) => Ok(()),
                Some(policy) => client.namespace_create_merging(policy, options),
                None => client.namespace_create_with(name, options).map(drop),
            }
        });
        created.map_err(|failure| self.region.blame(failure))?;
        for _ in 0..LOOKS_MAX {
            self.map = self.region.describe(&mut self.caller, name)?;
            if self.map.is_some() {
                return Ok(());
            }
            host::sleep(LOOK_EVERY);
        }
        refused(format!("{name} is no quorum namespace at {}", self.region.name))
    }

    fn has_keys(&mut self, name: &str) -> Result<bool, Failure> {
        let config = self.caller.with_client(|client| Ok(with_all_nodes(&self.region.config, client)));
        let found = config.and_then(|config| quorum_keys(&config, 1).map_err(Failure::Unavailable));
        match found.map_err(|failure| self.region.blame(failure))?.into_iter().find(|(known, _)| known == name) {
            Some((_, None)) => refused(format!("{name} cannot be scanned at {}, so it may have keys; are its nodes up?", self.region.name)),
            found => Ok(found.is_some()),
        }
    }
}

/// Creates the namespace where it is missing. With `replaces`, the first side is no model for the others.
fn prepare(sides: &mut [Side], name: &str, replaces: bool, screen: Screen) -> Result<(), Failure> {
    let vnodes = sides.iter_mut().map(Side::vnodes).collect::<Result<Vec<_>, _>>()?;
    if let Some(at) = vnodes.iter().position(|count| *count != vnodes[0]) {
        let counts = format!("{} has {} vnodes, and {} has {}", sides[0].region.name, vnodes[0], sides[at].region.name, vnodes[at]);
        return refused(format!("{counts}; regions need the same number"));
    }
    let Some(first) = sides.iter_mut().skip(replaces.into()).find(|side| side.map.is_some()) else {
        let whose = if replaces { "no other region" } else { "no region" };
        return refused(format!("{whose} has a quorum namespace {}; nothing was changed", name.escape_debug()));
    };
    let model = first.model(name)?;
    for side in sides {
        model.function.iter().try_for_each(|function| side.share_function(function))?;
        if side.map.is_none() {
            side.create(name, &model)?;
            (screen.say)(&format!("{name} is created at {}", side.region.name));
        }
    }
    Ok(())
}

fn changes(sides: &mut [Side], name: &str, replaces: bool) -> Result<Vec<(usize, Change)>, Failure> {
    let candidate = |(at, side): (usize, &Side)| {
        let (map, must_join) = (side.map.clone().unwrap_or_default(), replaces && at == 0);
        Candidate { name: side.region.name.clone(), map, may_be_replaced: must_join, must_join }
    };
    let mut all = Vec::from_iter(sides.iter().enumerate().map(candidate));
    // Regions that are linked already need no scan.
    if plan(&all, host::random_u64).is_ok_and(|changes| changes.is_empty()) {
        return Ok(Vec::new());
    }
    for (side, candidate) in sides.iter_mut().zip(&mut all).filter(|(_, candidate)| !candidate.must_join) {
        candidate.may_be_replaced = !side.has_keys(name)?;
    }
    if replaces && all.iter().all(|candidate| candidate.may_be_replaced) && sides[0].has_keys(name)? {
        return refused(format!("only this region has keys of {name}, so --replace would delete the last copy; nothing was changed"));
    }
    plan(&all, host::random_u64).map_err(Failure::Refused)
}

pub(super) fn run(own: Region, others: &[Region], name: &str, replaces: bool, screen: Screen) -> Result<(), Failure> {
    let regions = std::iter::once(own).chain(others.iter().cloned());
    let mut sides = regions.map(|region| Side::look(region, name)).collect::<Result<Vec<_>, _>>()?;
    sides[0].name_itself()?;
    prepare(&mut sides, name, replaces, screen)?;
    let changes = changes(&mut sides, name, replaces)?;
    let names = Vec::from_iter(sides.iter().map(|side| side.region.name.clone())).join(", ");
    if changes.is_empty() {
        (screen.say)(&format!("{name} is linked already: {names}"));
        return Ok(());
    }
    for (at, change) in changes {
        let Side { region, caller, .. } = &mut sides[at];
        let done = if matches!(change, Change::Join { .. }) { "has joined, and gets all keys of the others" } else { "keeps its keys" };
        if let Err(failure) = caller.ask::<Description>(None, &Ask::Change { name: name.to_owned(), change }) {
            return refused(format!("{}; the link is not complete, so run this command again", region.blame(failure)));
        }
        (screen.say)(&format!("{} {done}", region.name));
    }
    (screen.say)(&format!("{name} is linked: {names}; each region needs a running `ringkv region ship`"));
    Ok(())
}
