//! Which volume each database has.
//!
//! A volume is where the keys of a database lie: its namespaces, its vnode, and so its core. Clients name databases by numbers. At first,
//! database 3 has volume 3. SWAPDB exchanges the volumes of two databases, and moves no key. Everything on disk, and all that a core keeps
//! by database, goes by volumes; only what clients say and see goes by numbers.

use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{DATABASES, VOLUMES};
use ringkv_base::record::NAMESPACE_SYSTEM;
use ringkv_engine::KeyRef;

/// The first number of the stored form.
const FORMAT: u64 = 1;

/// Where the table lies: token 0 belongs to core 0 whatever the number of cores.
pub const VOLUMES_KEY: KeyRef<'static> = KeyRef { namespace: NAMESPACE_SYSTEM, token: 0, key: b"databases" };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volumes {
    /// By database. Each volume stands here once.
    by_number: [u8; DATABASES as usize],
    /// How many SWAPDB there have been.
    swaps: u64,
}

impl Default for Volumes {
    fn default() -> Volumes {
        Volumes { by_number: std::array::from_fn(|number| number as u8), swaps: 0 }
    }
}

impl Volumes {
    /// The volume of a database or a strict namespace; none: there is no such database.
    pub fn of(&self, number: u8) -> Option<u8> {
        self.by_number.get(usize::from(number)).copied().or((number < VOLUMES).then_some(number))
    }

    /// The database that has a volume.
    pub fn number_of(&self, volume: u8) -> u8 {
        let found = self.by_number.iter().position(|known| *known == volume);
        found.map_or(volume, |number| number as u8)
    }

    pub fn swaps(&self) -> u64 {
        self.swaps
    }

    /// The same after SWAPDB of two databases, which exist.
    pub fn swapped(mut self, one: u8, other: u8) -> Volumes {
        self.by_number.swap(usize::from(one), usize::from(other));
        debug_assert!((0..DATABASES).all(|volume| self.by_number.contains(&volume)), "each volume belongs to one database");
        self.swaps += 1;
        self
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, FORMAT);
        put_varint(&mut out, self.swaps);
        put_bytes(&mut out, &self.by_number);
        out
    }

    /// # Errors
    /// Another format, or not each volume once.
    pub fn decode(bytes: &[u8]) -> Result<Volumes, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.varint()? != FORMAT {
            return Err(Malformed("unknown format of the databases' volumes"));
        }
        let (swaps, stored) = (reader.varint()?, reader.bytes()?);
        let by_number = stored.try_into().map_err(|_| Malformed("volumes of another number of databases"))?;
        let volumes = Volumes { by_number, swaps };
        if (0..DATABASES).all(|volume| by_number.contains(&volume)) { Ok(volumes) } else { Err(Malformed("a volume that no database has")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swap_exchanges_two_and_a_second_one_undoes_it() {
        let volumes = Volumes::default().swapped(0, 5).swapped(5, 7);
        assert_eq!([0, 5, 7, 1].map(|number| volumes.of(number)), [Some(5), Some(7), Some(0), Some(1)]);
        assert!((0..DATABASES).all(|number| volumes.of(number).map(|volume| volumes.number_of(volume)) == Some(number)));
        let back = volumes.swapped(7, 5).swapped(5, 0);
        assert_eq!((back.by_number, back.swaps()), (Volumes::default().by_number, 4));
        assert_eq!(volumes.swapped(3, 3).by_number, volumes.by_number);
        assert_eq!(volumes.of(DATABASES), Some(DATABASES), "a strict namespace is never swapped");
    }

    #[test]
    fn the_bytes_of_volumes_stay_readable_and_nonsense_is_refused() {
        let volumes = Volumes::default().swapped(0, 1);
        let bytes = volumes.encode();
        assert_eq!(bytes, b"\x01\x01\x10\x01\x00\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b\x0c\x0d\x0e\x0f", "as released versions read it");
        assert_eq!(Volumes::decode(&bytes), Ok(volumes));
        for at in 0..bytes.len() {
            assert!(Volumes::decode(&bytes[..at]).is_err());
        }
        let twice = [&bytes[..3], &[0; 16]].concat();
        assert!(Volumes::decode(&twice).is_err() && Volumes::decode(b"\x02\x00\x00").is_err());
    }
}
