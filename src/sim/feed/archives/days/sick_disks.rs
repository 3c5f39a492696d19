//! Disks fill, hang and rot while the tools work (rule T9).

use super::{Archiver, Checked, Days, GIVEN_UP, SPARE, Servers};
use crate::faults::fates::any_of;
use crate::faults::rot::flip_bits;
use std::time::Duration;

/// A tool gives up when its source has refused it for this long.
const PATIENCE: Duration = Duration::from_secs(3);
const READERS: [fn(&mut Days) -> Checked; 3] = [Days::run_archivers, Days::run_followers, Days::consume];

impl Days {
    fn write_and_read(&mut self) -> Checked {
        self.write(self.source).and_then(|()| any_of(&mut self.prng, &READERS)(self))
    }

    /// Any machines of both regions are struck, for up to three seconds.
    pub(super) fn fill_or_hang(&mut self, fills: bool) -> Checked {
        let (world, io, time) = (self.stage.world.clone(), self.stage.io.clone(), Duration::from_millis(self.prng.between(50, 3_000)));
        let machines = Vec::from_iter(self.regions[..SPARE].iter().flat_map(|region| region.machines()).filter(|_| !self.prng.one_in(3)));
        for machine in machines.iter().copied() {
            match fills {
                true => world.set_capacity(machine, world.disk_bytes(machine)),
                false => world.faults(machine, |faults| faults.disk_hangs = true),
            }
        }
        let cured = self.stage.spawn(async move {
            io.sleep(time).await;
            for machine in machines {
                world.set_capacity(machine, u64::MAX);
                world.faults(machine, |faults| faults.disk_hangs = false);
            }
        });
        for _ in 0..3 {
            // A full disk drops the feed before it refuses writes.
            self.excused[1..].iter_mut().for_each(|is_excused| *is_excused |= fills);
            self.write_and_read()?;
        }
        self.excused[1..].iter_mut().for_each(|is_excused| *is_excused |= fills);
        self.stage.run(&mut self.regions.each_mut(), async move {
            cured.await;
            Ok(())
        })
    }

    /// A cluster mends itself while the tools go on.
    pub(super) fn rot(&mut self) -> Checked {
        let Servers::Cluster(run) = &mut self.regions[self.source].servers else { return self.rot_alone() };
        run.rot_tables(self.prng.below(3) as usize);
        (0..3).try_for_each(|_| self.write_and_read())?;
        let Servers::Cluster(run) = &mut self.regions[self.source].servers else { unreachable!("the source is the same") };
        run.await_moves()
    }

    /// A lone node may refuse its readers, but must leave nothing out. Then it gets a sound copy of its disk.
    fn rot_alone(&mut self) -> Checked {
        let (source, world) = (self.source, self.stage.world.clone());
        self.write(source)?;
        let sound = self.regions[source].restart(&world, None)?;
        flip_bits(&world, self.regions[source].machines()[0], "/", &mut self.prng);
        self.patience = Some(PATIENCE);
        let readers = [|days: &mut Days| days.archive(days.source).map(drop), |days: &mut Days| days.follow_rotten(), Days::consume];
        for read in readers {
            let writer = self.archivers[source].writer;
            match read(self) {
                Err(why) if why == GIVEN_UP => {
                    *self.outcome.faults.entry(GIVEN_UP.to_owned()).or_default() += 1;
                    self.archivers[source] = Archiver::new(writer.cluster, writer.site);
                }
                other => other?,
            }
        }
        self.patience = None;
        self.regions[source].restart(&world, Some(sound))?;
        self.go_back()
    }

    fn follow_rotten(&mut self) -> Checked {
        self.follow(1 - self.source, self.source).map(drop)
    }
}
