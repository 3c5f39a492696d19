//! The masters of a Redis Cluster, from its answer to CLUSTER NODES. Pure.

use ringkv_base::record::{SLOT_BITS, slot_of};

pub(crate) const MOVED: &str = "slots of the source are moving or have moved; import it with --delete when they rest";

/// The first and last slot of each run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slots(pub Vec<(u16, u16)>);

impl Slots {
    pub(crate) fn have(&self, key: &[u8]) -> bool {
        let slot = slot_of(key);
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }
}

/// A node of the cluster. A replica has no slots.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    pub slots: Slots,
    pub id: String,
    /// None: the node that was asked, which may not know its own address.
    pub address: Option<(String, u16)>,
}

/// All nodes that have an address.
///
/// # Errors
/// `MOVED` if a slot is moving to or from the node that was asked. It does not know that of the others.
pub(crate) fn members(nodes: &str) -> Result<Vec<Member>, String> {
    let mut members = Vec::new();
    for line in nodes.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (Some(&[id, address, flags]), Some(slots)) = (fields.first_chunk(), fields.get(8..)) else { continue };
        if slots.iter().any(|slot| slot.starts_with('[')) {
            return Err(MOVED.to_owned());
        }
        let is_asked = flags.split(',').any(|flag| flag == "myself");
        let member = slots.iter().map(|run| run_of(run)).collect::<Option<_>>().zip(address_of(address));
        let (slots, address) = member.ok_or("the source's answer to CLUSTER NODES makes no sense")?;
        if is_asked || !address.0.is_empty() {
            members.push(Member { slots: Slots(slots), id: id.to_owned(), address: (!is_asked).then_some(address) });
        }
    }
    Ok(members)
}

/// The masters, in the order of their slots.
///
/// # Errors
/// A copy of these masters would miss keys.
pub(crate) fn masters(nodes: &str) -> Result<Vec<Member>, String> {
    let mut masters = members(nodes)?;
    masters.retain(|member| !member.slots.0.is_empty());
    let served: u64 = masters.iter().flat_map(|master| &master.slots.0).map(|(first, last)| u64::from(last - first) + 1).sum();
    if served != 1 << SLOT_BITS {
        return Err(format!("the masters of the source serve {served} of {} slots", 1 << SLOT_BITS));
    }
    masters.sort();
    Ok(masters)
}

/// Whether the node that was asked has these slots. False: it has none, as after a failover.
///
/// # Errors
/// `MOVED` if it has others.
pub(crate) fn serves(nodes: &str, slots: &Slots) -> Result<bool, String> {
    match members(nodes)?.iter().find(|member| member.address.is_none() && !member.slots.0.is_empty()) {
        Some(own) if own.slots != *slots => Err(MOVED.to_owned()),
        own => Ok(own.is_some()),
    }
}

fn run_of(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some((first.parse().ok()?, last.parse().ok()?)).filter(|(first, last)| first <= last && *last < 1 << SLOT_BITS)
}

/// From `IP:PORT@BUS[,NAME]`. Certificates have the name, so it is preferred.
fn address_of(text: &str) -> Option<(String, u16)> {
    let mut parts = text.split(',');
    let (ip, port) = parts.next()?.split('@').next()?.rsplit_once(':')?;
    Some((parts.next().filter(|name| !name.is_empty()).unwrap_or(ip).to_owned(), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "b ::1:7001@17001,,tls-port=0 master - 0 1 2 connected 5461-10922 16383\r\n\
                         d 10.0.0.4:7003@17003 slave b 0 1 2 connected\n\
                         c 10.0.0.3:7002@17002,third master - 0 1 3 connected 10923-16382\n\
                         a :7000@17000 myself,master - 0 0 1 connected 0-5460\n";

    #[test]
    fn masters_with_slots_are_found_by_name_or_address() {
        let found: Vec<_> = masters(NODES).expect("it is whole").into_iter().map(|master| master.address).collect();
        assert_eq!(found, [None, Some(("::1".to_owned(), 7001)), Some(("third".to_owned(), 7002))]);
    }

    #[test]
    fn a_cluster_that_is_not_whole_or_not_at_rest_is_refused() {
        for (old, new, why) in [(" 16383", "", "16383 of 16384"), ("0-5460", "0-5460 [7->-b]", "moving"), ("0-5460", "9-3", "no sense")] {
            assert!(masters(&NODES.replace(old, new)).is_err_and(|said| said.contains(why)), "{why}");
        }
    }
}
