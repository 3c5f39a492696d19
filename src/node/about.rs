//! The lines of `ringkv info` that say what a node runs on. Reports of the load generator show them.

use ringkv_config::Config;
use ringkv_io::driver::Backend;
use ringkv_io::host;
use std::path::Path;

pub(super) fn lines(config: &Config, backend: Backend) -> String {
    let mounts = host::read_to_string(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let disk = disk_of(&mounts, &host::absolute(&config.data)).unwrap_or_else(|| "unknown".to_owned());
    let (release, io, disk_bytes) = (env!("CARGO_PKG_VERSION"), backend.name(), host::disk_room(&config.data).map_or(0, |(_, size)| size));
    format!("release:{release}\nio:{io}\nmemory_limit_bytes:{}\ndisk:{disk}\ndisk_size_bytes:{disk_bytes}\n", config.memory_bytes)
}

/// The file system and the device of the innermost mount that has this folder.
fn disk_of(mounts: &str, folder: &Path) -> Option<String> {
    let around = mounts.lines().filter_map(|line| {
        let (point, mut rest) = (line.split(' ').nth(4)?.replace("\\040", " "), line.split_once(" - ")?.1.split(' '));
        folder.starts_with(&point).then_some((point.len(), rest.next()?, rest.next()?))
    });
    around.max_by_key(|(depth, ..)| *depth).map(|(_, kind, device)| format!("{kind} on {device}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_and_latest_mount_has_the_data() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:9 / /srv/a\\040b rw - tmpfs none rw\n\
                      3 2 9:0 / /srv/a\\040b rw shared:1 - xfs /dev/md0 rw\n";
        let found = ["/srv/a b/data", "/srv/a bc"].map(|folder| disk_of(mounts, Path::new(folder)).unwrap());
        assert_eq!(found, ["xfs on /dev/md0", "ext4 on /dev/sda1"]);
    }
}
