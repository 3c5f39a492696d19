//! The load and health that a node reports to other nodes, so that the page of each shows the whole cluster.

use crate::upkeep::Upkeep;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::metrics::Buckets;

/// What a node did between its last two samples.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Load {
    /// Of its own clients, so the rates of all nodes add up.
    pub requests_per_s: f64,
    pub errors_per_s: f64,
    /// The share of their time that its cores worked, from 0 to 1: the mean and the highest.
    pub busy: f64,
    pub busiest_core: f64,
    pub latencies: Buckets,
    pub longest_s: f64,
}

/// The reply to `Errand::Vitals`. A later release may append more.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Vitals {
    /// What is wrong with the node itself, such as a full disk.
    pub ailment: Option<String>,
    /// None: the node has just started.
    pub load: Option<Load>,
    /// None: the node has refused the question.
    pub upkeep: Option<Upkeep>,
}

impl Vitals {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, self.ailment.as_deref().unwrap_or_default().as_bytes());
        out.push(self.load.is_some().into());
        if let Some(load) = &self.load {
            for number in [load.requests_per_s, load.errors_per_s, load.busy, load.busiest_core, load.longest_s, load.latencies.sum] {
                out.extend(number.to_le_bytes());
            }
            put_varint(&mut out, load.latencies.counts.len() as u64);
            for (bound, count) in &load.latencies.counts {
                out.extend(bound.to_le_bytes());
                // With 32 bits each, sums over nodes cannot overflow.
                out.extend(u32::try_from(*count).unwrap_or(u32::MAX).to_le_bytes());
            }
        }
        self.upkeep.iter().for_each(|upkeep| upkeep.put(&mut out));
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Vitals, Malformed> {
        let reader = &mut Reader::new(bytes);
        let ailment = Some(String::from_utf8_lossy(reader.bytes()?).into_owned()).filter(|why| !why.is_empty());
        let upkeep = |reader: &mut Reader<'_>| (!reader.is_empty()).then(|| Upkeep::read(reader)).transpose();
        if reader.u8()? == 0 {
            return Ok(Vitals { ailment, load: None, upkeep: upkeep(reader)? });
        }
        let number = |reader: &mut Reader<'_>| reader.array().map(f64::from_le_bytes);
        let load = Load {
            requests_per_s: number(reader)?,
            errors_per_s: number(reader)?,
            busy: number(reader)?,
            busiest_core: number(reader)?,
            longest_s: number(reader)?,
            latencies: Buckets {
                sum: number(reader)?,
                counts: (0..reader.varint()?).map(|_| Ok((number(reader)?, reader.u32()?.into()))).collect::<Result<_, Malformed>>()?,
            },
        };
        Ok(Vitals { ailment, load: Some(load), upkeep: upkeep(reader)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vitals_may_grow_and_cut_ones_are_refused() {
        let latencies = Buckets { counts: vec![(0.001, 7), (f64::INFINITY, 1)], sum: 6.5 };
        let load = Load { requests_per_s: 1.0, errors_per_s: 2.0, busy: 0.3, busiest_core: 0.4, latencies, longest_s: 6.0 };
        let mut upkeep = Upkeep { refuses_writes: true, obstacle: Some("no".to_owned()), scrub_percent: Some(7), ..Upkeep::default() };
        upkeep.arrears.owed.insert(3, 9);
        for older in [Vitals::default(), Vitals { ailment: Some("why".to_owned()), load: Some(load), upkeep: None }] {
            let old = Vitals { upkeep: Some(upkeep.clone()), ..older.clone() };
            let vitals = Vitals { upkeep: Some(Upkeep { learners: [4].into(), ..upkeep.clone() }), ..older.clone() };
            let bytes = vitals.encode();
            assert_eq!(Vitals::decode(&[&bytes[..], b"more"].concat()), Ok(vitals));
            assert_eq!(Vec::from_iter((0..bytes.len()).flat_map(|end| Vitals::decode(&bytes[..end]))), [older, old]);
        }
    }
}
