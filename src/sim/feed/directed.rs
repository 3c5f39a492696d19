//! A source for directed tests of the feed. No fault happens unless the test causes it.

use super::image::Image;
use super::link::{Link, Ports};
use super::mirror;
use super::region::{Region, Stage};
use super::stretch::{Stretch, line_of};
use crate::cluster::FaultSet;
use crate::databases::REDIS_PORT;
use crate::stress::reply::Reply;
use ringkv_feed::Planted;
use ringkv_feed::state::{Point, Status};
use ringkv_io::SocketAddr;
use ringkv_io::sim::{MachineId, World};
use std::rc::Rc;
use std::time::Duration;

pub(super) type Verdict = Result<(), String>;

/// Enough keys that each partition has one.
pub(super) fn keys() -> impl Iterator<Item = String> {
    (0..40).map(|number| format!("k{number}"))
}

/// A cluster whose nodes have one core. 0 nodes are a lone node with three.
pub(super) fn calm_region(stage: &Stage, nodes: usize) -> Result<Region, String> {
    if nodes == 0 { stage.lone(Some(3)) } else { stage.cluster(stage.plan(nodes, Some(1), FaultSet::NONE)) }
}

impl Link {
    /// Returns when no key moves any more.
    pub(super) async fn move_keys(&mut self, line: &str) -> Verdict {
        self.say(line).await?;
        while String::from_utf8_lossy(super::link::bytes_of(&self.say("info spread").await?)?).contains("moving") {
            self.ports.pause(4).await;
        }
        Ok(())
    }
}

pub(super) struct Source {
    pub stage: Stage,
    pub region: Region,
    pub begin: Point,
    pub bases: Vec<Image>,
}

impl Source {
    /// Database 0 is spread, the feed is on, and the first base is taken.
    pub(super) fn new(seed: u64, nodes: usize, planted: Option<Planted>) -> Result<Source, String> {
        let stage = Stage::new(seed);
        stage.world.plant(planted);
        let mut region = calm_region(&stage, nodes)?;
        let base = stage.talk(&mut region, async |link| {
            link.move_keys("database spread 0").await?;
            link.say("feed on").await?;
            // By then all nodes send commands to the partitions of their keys.
            link.ports.io.sleep(Duration::from_secs(2)).await;
            Image::base(link).await
        })?;
        Ok(Source { stage, region, begin: base.point, bases: vec![base] })
    }

    pub(super) fn talk<T: 'static>(&mut self, talk: impl AsyncFnOnce(&mut Link) -> Result<T, String> + 'static) -> Result<T, String> {
        self.stage.talk(&mut self.region, talk)
    }

    pub(super) fn link_to(&self, node: MachineId) -> Link {
        let port = SocketAddr::new(World::ip(node), REDIS_PORT);
        Ports::new(self.stage.io.clone(), Rc::new(move || vec![port]), self.region.ports.is_cluster).link()
    }

    pub(super) fn say(&mut self, line: &str) -> Result<Reply, String> {
        let line = line.to_owned();
        self.talk(async move |link| link.say(&line).await)
    }

    /// Runs a command for each key, which stands for its `#`.
    pub(super) fn say_for_keys(&mut self, line: &str) -> Verdict {
        keys().try_for_each(|key| self.say(&line.replace('#', &key)).map(drop))
    }

    pub(super) fn pass(&mut self, ms: u64) -> Verdict {
        self.talk(async move |link| {
            link.ports.io.sleep(Duration::from_millis(ms)).await;
            Ok(())
        })
    }

    pub(super) fn status(&mut self) -> Result<Status, String> {
        self.talk(async |link| link.status().await)
    }

    pub(super) fn take_base(&mut self) -> Verdict {
        let base = self.talk(async |link| Image::base(link).await)?;
        self.bases.push(base);
        Ok(())
    }

    /// All acknowledged changes behind a point.
    pub(super) fn read(&mut self, after: Point) -> Result<Stretch, String> {
        let (mut stretch, last) = (Stretch::at(after), self.status()?.last);
        self.talk(async move |link| stretch.read_to(link, last).await.map(|()| stretch))
    }

    pub(super) fn lines(&mut self) -> Result<Vec<String>, String> {
        Ok(self.read(self.begin)?.changes().map(|(_, change)| line_of(change)).collect())
    }

    /// The whole feed with its bases, and one more at its end.
    pub(super) fn recording(&mut self) -> Result<Rc<Stretch>, String> {
        self.take_base()?;
        self.say("set last 1")?;
        let mut stretch = self.read(self.begin)?;
        stretch.bases = std::mem::take(&mut self.bases);
        Ok(Rc::new(stretch))
    }

    /// A new mirror of so many nodes must match each base.
    pub(super) fn replay_into(&mut self, nodes: usize) -> Verdict {
        let stretch = self.recording()?;
        mirror::replay(&self.stage, &mut calm_region(&self.stage, nodes)?, &stretch, false)
    }
}
