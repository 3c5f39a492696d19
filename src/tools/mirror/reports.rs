//! Tells both clusters how far the mirror is. Each has a thread, so that a lost source does not delay the reports to the mirror.

use super::pair::Clusters;
use crate::feed::link::{Failure, Link};
use crate::feed::service::News;
use ringkv_base::time::WallMs;
use ringkv_client::ClientConfig;
use ringkv_feed::state::Role;
use ringkv_io::host;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const EVERY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub(super) successor: u64,
    pub(super) complete_ms: WallMs,
    /// Of the base.
    pub(super) percent: u64,
}

#[derive(Clone)]
pub(super) struct Reports {
    name: String,
    progress: Arc<Mutex<Option<Progress>>>,
}

impl Reports {
    pub(super) fn new(name: String) -> Reports {
        Reports { name, progress: Arc::default() }
    }

    pub(super) fn set(&self, progress: Progress) {
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner) = Some(progress);
    }

    /// The threads end with the process.
    pub(super) fn start(&self, clusters: &Clusters) -> std::io::Result<()> {
        for (config, is_mirror) in [(clusters.own.clone(), true), (clusters.other.clone(), false)] {
            let (reports, warn) = (self.clone(), clusters.screen.warn);
            host::spawn_thread("reports", move || {
                let (mut link, mut has_reported, mut news) = (None, false, News::default());
                loop {
                    if let Err(Failure::Refused(why)) = reports.send((&config, &mut link), is_mirror, &mut has_reported) {
                        news.print(warn, &format!("the lag cannot be reported: {why}"));
                    }
                    host::sleep(EVERY);
                }
            })?;
        }
        Ok(())
    }

    fn send(&self, (config, link): (&ClientConfig, &mut Option<Link>), is_mirror: bool, has_reported: &mut bool) -> Result<(), Failure> {
        let link = match link {
            Some(link) => link,
            None => link.insert(Link::connect(config)?),
        };
        let progress = || self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        if is_mirror && let Some(Progress { successor, .. }) = { *progress() } {
            let state = link.status()?.state;
            if state.successor != successor || !matches!(state.role, Role::Loading | Role::Mirror) {
                progress().take_if(|progress| progress.successor == successor);
            }
        }
        let current = *progress();
        if let Some(Progress { complete_ms, percent, .. }) = current {
            *has_reported = true;
            link.report("mirror", &self.name, &[("complete_ms", complete_ms), ("progress_percent", percent)])?;
        } else if *has_reported {
            // The last report may have arrived after a promotion, and would raise an alert.
            link.forget("mirror", &self.name)?;
            *has_reported = false;
        }
        Ok(())
    }
}
