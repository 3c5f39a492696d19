//! The arguments of `ringkv region`.

use super::path;
use crate::target::{NodeFlags, Whole};
use crate::{Access, Refusal};
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// Equals `ringkv_regions::words::PARTS_MAX`; the tools assert that.
pub const PARTS_MAX: u16 = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionRun {
    pub task: RegionTask,
    /// A node of the own region.
    pub target: Whole,
    /// Some nodes of each other region. `unlink` finds the addresses itself, so it has only the login here.
    pub others: Vec<Vec<Whole>>,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum RegionTask {
    /// Link a quorum namespace of the cluster at --host to other regions, so that all take its writes
    ///
    /// Name all regions. At most one of them, or one linked group, may have keys. The namespace is created where it is missing. After a
    /// failure, run the command again.
    Link {
        /// Nodes of each other region, as in west1:7400,west2:7400
        #[arg(value_name = "OTHER", required = true)]
        others: Vec<String>,
        /// The namespace to link
        #[arg(long, value_name = "NAME")]
        namespace: String,
        /// Delete the namespace's keys in the cluster at --host, and take those of the others
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        login: OtherLogin,
    },
    /// Take a region out of the links, or drop an archive, a consumer or an unfinished restore
    ///
    /// It also tells the other regions, if they answer. A region that was unlinked can come back only with `link --replace`.
    Unlink {
        /// Its name or id, as `region status` shows them; with --namespace, also a region's number
        name: String,
        /// Only in this namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<String>,
        #[command(flatten)]
        login: OtherLogin,
    },
    /// Carry the writes of the cluster at --host to other regions, until Ctrl-C or SIGTERM
    ///
    /// Run it in each region. It keeps no state, outlasts outages, and notices new links.
    Ship {
        /// Nodes of each other region, as in west1:7400,west2:7400
        #[arg(value_name = "OTHER", required = true)]
        others: Vec<String>,
        /// Only this share of the vnodes, as in 1/4; further processes must take the other shares
        #[arg(long, value_name = "I/N", value_parser = part)]
        part: Option<(u16, u16)>,
        /// Only this namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<String>,
        #[command(flatten)]
        login: OtherLogin,
    },
    /// Print the regions, archives and consumers of each namespace, with their lag
    Status {
        /// Only this namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<String>,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Compare the linked namespaces with those of another region, key by key, while both serve
    Verify {
        /// Nodes of the other region, as in west1:7400,west2:7400
        other: String,
        /// Only this namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<String>,
        #[command(flatten)]
        login: OtherLogin,
    },
}

/// The index from 0, and the count.
fn part(text: &str) -> Result<(u16, u16), String> {
    match text.split_once('/').map(|(number, count)| (number.parse(), count.parse())) {
        Some((Ok(number @ 1..), Ok(count @ ..=PARTS_MAX))) if number <= count => Ok((number - 1, count)),
        _ => Err(format!("write 1/4 to 4/4 for four parts; there are at most {PARTS_MAX}")),
    }
}

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct OtherLogin {
    /// Log in at other regions as this user [default: as at --host]
    #[arg(long, value_name = "NAME")]
    pub(super) other_user: Option<String>,
    /// File with the secret or password for other regions [default: as at --host]
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(super) other_secret_file: Option<PathBuf>,
    /// Connect to other regions with TLS, and trust the CAs of this system
    #[arg(long)]
    pub(super) other_tls: bool,
    /// Connect to other regions with TLS, and trust this CA [default: as at --host]
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(super) other_tls_ca: Option<PathBuf>,
    /// Connect to other regions without TLS
    #[arg(long, conflicts_with_all = ["other_tls", "other_tls_ca"])]
    pub(super) other_plain: bool,
}

impl OtherLogin {
    /// The own node with this login. What is not set is as for the own cluster.
    fn over(&self, own: &Whole) -> Whole {
        let mut access = Access { user: self.other_user.clone().or_else(|| own.access.user.clone()), ..own.access.clone() };
        if self.other_tls || self.other_plain || self.other_tls_ca.is_some() {
            (access.tls, access.tls_ca) = (!self.other_plain, self.other_tls_ca.clone());
        }
        Whole { secret_file: self.other_secret_file.clone().or_else(|| own.secret_file.clone()), access, ..own.clone() }
    }

    /// The nodes in a list with commas. An error calls the cluster `what`.
    pub(super) fn nodes(&self, what: &str, list: &str, own: &Whole) -> Result<Vec<Whole>, Refusal> {
        let Whole { secret_file, access, .. } = self.over(own);
        let node = |address: &str| {
            let flags = NodeFlags { host: Some(address.to_owned()), port: None, secret_file: secret_file.clone(), access: access.clone() };
            let node = flags.resolve(|_| None).ok().filter(|_| !address.contains('/'));
            node.ok_or_else(|| Refusal::config(format!("the {what} `{address}` is no address; write 10.1.0.5 or db1:7400")))
        };
        list.split(',').map(str::trim).map(node).collect()
    }
}

#[derive(Args)]
#[command(mut_args(|arg| arg.global(true).help_heading("This region")))]
pub(super) struct RegionFlags {
    #[command(subcommand)]
    task: RegionTask,
    #[command(flatten)]
    target: NodeFlags,
}

impl RegionFlags {
    pub(super) fn resolve(self) -> Result<RegionRun, Refusal> {
        let target = super::whole(self.target)?;
        let others = match &self.task {
            RegionTask::Link { others, login, .. } | RegionTask::Ship { others, login, .. } => {
                others.iter().map(|list| login.nodes("region", list, &target)).collect::<Result<_, _>>()?
            }
            RegionTask::Verify { other, login, .. } => vec![login.nodes("region", other, &target)?],
            RegionTask::Unlink { login, .. } => vec![vec![login.over(&target)]],
            RegionTask::Status { .. } => Vec::new(),
        };
        Ok(RegionRun { task: self.task, target, others })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn parts_are_counted_from_one() {
        assert_eq!([super::part("1/4"), super::part("256/256")], [Ok((0, 4)), Ok((255, 256))]);
        for text in ["0/4", "5/4", "1/0", "1/257", "1", "/", "-1/2", "1/2/3"] {
            assert!(super::part(text).is_err(), "{text}");
        }
    }
}
