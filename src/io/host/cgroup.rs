//! What the control groups around this process allow it: memory and CPU time. Containers and systemd's units are such groups.
//!
//! A group's limit holds for all below it, so the least one from the process's group up to the root counts. In a container the path that
//! `/proc/self/cgroup` gives may be the host's, while the mount begins at the container's own group: then only the mount's root is there,
//! and it is the right one. Version 2 has one tree (Linux's `cgroup-v2.rst`), version 1 one for each kind of limit (`cgroup-v1/`).

use std::path::{Path, PathBuf};

/// `None` where no group sets a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupLimits {
    pub memory_bytes: Option<u64>,
    /// CPU time, in thousandths of a CPU.
    pub cpu_millis: Option<u64>,
}

/// The limits of the calling process. `read` gives the text of a file, if there is one.
pub(crate) fn limits(read: &dyn Fn(&Path) -> Option<String>) -> GroupLimits {
    let mut least = GroupLimits::default();
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let has = |name: &str| controllers.is_empty() || controllers.split(',').any(|controller| controller == name);
        for folder in folders(controllers, group) {
            let number = |name: &str| read(&folder.join(name))?.trim().parse::<u64>().ok();
            if has("memory") {
                // Beyond `high` the kernel does not kill, but slows the group down until it is below again.
                for name in ["memory.max", "memory.high", "memory.limit_in_bytes"] {
                    least.memory_bytes = lesser(least.memory_bytes, number(name));
                }
            }
            if has("cpu") {
                let quota = read(&folder.join("cpu.max")).and_then(|text| share(&text));
                let old = number("cpu.cfs_quota_us").zip(number("cpu.cfs_period_us"));
                let old = old.and_then(|(quota, period)| share(&format!("{quota} {period}")));
                least.cpu_millis = lesser(lesser(least.cpu_millis, quota), old);
            }
        }
    }
    least
}

/// Where a group of these controllers, and those above it, may have their files.
fn folders(controllers: &str, group: &str) -> Vec<PathBuf> {
    let mounts = if controllers.is_empty() {
        vec![PathBuf::from("/sys/fs/cgroup"), PathBuf::from("/sys/fs/cgroup/unified")]
    } else {
        // Where several share a mount, each also has a link to it under its own name.
        controllers.split(',').map(|controller| Path::new("/sys/fs/cgroup").join(controller)).collect()
    };
    let group = Path::new(group.trim_start_matches('/'));
    mounts.iter().flat_map(|mount| group.ancestors().map(|ancestor| mount.join(ancestor))).collect()
}

/// `QUOTA PERIOD` in microseconds as thousandths of a CPU; `None` for `max`, which is no quota.
fn share(text: &str) -> Option<u64> {
    let mut words = text.split_whitespace().map(str::parse::<u64>);
    let (Some(Ok(quota)), Some(Ok(period))) = (words.next(), words.next()) else { return None };
    quota.checked_mul(1000)?.checked_div(period)
}

fn lesser(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &str)]) -> (Option<u64>, Option<u64>) {
        let read = |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned());
        let limits = limits(&read);
        (limits.memory_bytes, limits.cpu_millis)
    }

    #[test]
    fn the_least_limit_of_all_groups_above_counts() {
        let files = [
            ("/proc/self/cgroup", "0::/a.slice/b.service\n"),
            ("/sys/fs/cgroup/a.slice/b.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/a.slice/b.service/memory.high", "700\n"),
            ("/sys/fs/cgroup/a.slice/memory.max", "900\n"),
            ("/sys/fs/cgroup/a.slice/b.service/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/a.slice/cpu.max", "250000 100000\n"),
        ];
        assert_eq!(found(&files), (Some(700), Some(2500)));
        assert_eq!(found(&files[..2]), (None, None));
        assert_eq!(found(&[]), (None, None));
    }

    #[test]
    fn a_container_of_version_1_sees_its_own_group_as_the_root() {
        let files = [
            ("/proc/self/cgroup", "5:memory:/docker/77\n4:cpu,cpuacct:/docker/77\n1:name=systemd:/docker/77\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
            ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "50000\n"),
            ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
        ];
        assert_eq!(found(&files), (Some(512 << 20), Some(500)));
        let free = [files[0], ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n"), files[3]];
        assert_eq!(found(&free), (None, None));
    }

    #[test]
    fn nonsense_is_no_limit() {
        for text in ["", "0", "5 0", "x 100", "18446744073709551615 1"] {
            assert_eq!(share(text), None, "{text:?}");
        }
    }
}
