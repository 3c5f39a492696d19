//! Tells the planner where the keys of this mirror lie, and which changes it cannot run.

use crate::crossing::commands::number_of;
use crate::databases::Databases;
use ringkv_feed::change::{Effect, Target};
use ringkv_feed::id::Id;
use ringkv_feed::window::Shape;

/// The strict namespaces of a window, with their volumes. They go with its batches, since other nodes may not know a new one yet.
pub(super) type Names = Vec<(Vec<u8>, u8)>;

/// The number by which commands select a target.
pub(super) fn number_in(names: &Names, target: Target<'_>) -> Option<u8> {
    match target {
        Target::Database(number) => Some(number),
        Target::Namespace(name) => names.iter().find(|(known, _)| known == name).map(|(_, volume)| *volume),
    }
}

pub(super) struct Layout<'a> {
    databases: &'a Databases,
    pub names: Names,
}

impl Layout<'_> {
    pub(super) fn new(databases: &Databases) -> Layout<'_> {
        Layout { databases, names: Names::new() }
    }

    fn find_namespace(&mut self, name: &[u8]) -> Result<u8, String> {
        let (strict, shown) = (&self.databases.shared.common.node.redis().strict, name.escape_ascii());
        let is_named = |volume: &u8| strict.name_of(*volume).is_some_and(|known| known.as_bytes() == name);
        let volume = strict.volumes().into_iter().find(is_named).ok_or_else(|| format!("NONAMESPACE {shown}"))?;
        if self.databases.map(volume).epoch == 0 {
            return Err(format!("TRYAGAIN the namespace {shown} has no partitions yet"));
        }
        self.names.push((name.to_vec(), volume));
        Ok(volume)
    }

    fn check_swap(&self, id: Id, effect: &Effect<'_>) -> Result<(), String> {
        let numbers: Vec<u8> = effect.words().skip(1).filter_map(|word| number_of(word).ok()).collect();
        let is_spread = |number: &u8| self.databases.volumes().of(*number).is_some_and(|volume| !self.databases.map(volume).is_plain());
        match numbers.iter().copied().find(is_spread) {
            Some(number) if numbers.first() != numbers.last() => Err(format!(
                "ERR the change {id} is a SWAPDB, and a cluster cannot swap a spread database. \
                 Run `ringkv database gather {number}` on this cluster, and then repeat the command"
            )),
            _ => Ok(()),
        }
    }
}

impl Shape for Layout<'_> {
    type Error = String;

    fn volume_of(&mut self, id: Id, effect: &Effect<'_>) -> Result<u8, String> {
        if self.databases.spans_nodes() && effect.words().next().is_some_and(|name| name.eq_ignore_ascii_case(b"SWAPDB")) {
            self.check_swap(id, effect)?;
        }
        match effect.target {
            Target::Database(number) => Ok(self.databases.volumes().of(number).expect("`Effect::read` checks the number")),
            Target::Namespace(name) => number_in(&self.names, effect.target).map_or_else(|| self.find_namespace(name), Ok),
        }
    }

    fn partition_of(&self, volume: u8, key: &[u8]) -> u16 {
        self.databases.map(volume).owner(key)
    }
}
