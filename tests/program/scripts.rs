//! The tests that are Python or shell scripts. Each row has the command, and the programs that it needs.

use crate::common::{BINARY, Folder};
use crate::skip::{say_skipped, skip};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

/// Stands among the programs of a test that needs root.
const ROOT: &str = "root";
/// Release 0.1.15.
const LAST_RELEASE: &str = "9fc2c07f";

fn passes(line: &str, needs: &[&str]) {
    needs!("python3");
    for &need in needs {
        match need {
            ROOT if std::fs::metadata("/proc/self").unwrap().uid() != 0 => return skip("it needs root"),
            ROOT => {}
            program => needs!(program),
        }
    }
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap());
    command.args(words).env("RINGKV", BINARY).env("PYTHONDONTWRITEBYTECODE", "1");
    // Nodes elect another leader when a disk hangs for a second.
    let folder = ["tests.faults", "tests.python", "redis_diff", "--nodes"].iter().any(|name| line.contains(name)).then(Folder::in_memory);
    command.envs(folder.iter().map(|folder| ("TMPDIR", folder.path())));
    assert!(command.status().unwrap().success(), "{line}");
}

macro_rules! scripts {
    ($($name:ident: $line:literal, $needs:expr;)*) => {$(
        #[test]
        fn $name() {
            passes($line, &$needs);
        }
    )*};
}

scripts! {
    history_checker: "python3 -m doctest tests/faults/history_check.py", [];
    python_client: "python3 -m tests.harness python3 tests/ringkv_client.py HOST PORT", [];
    python_package: "python3 -m tests.python", ["stubtest"];
    python_routes: "python3 -m tests.harness python3 tests/ringkv_client.py --routing HOST PORT", [];
    python_routes_on_nodes: "python3 -m tests.harness --nodes 4 python3 tests/ringkv_client.py --routing HOST PORT", [];
    redis_clients: "python3 -m tests.compat.redis_clients", ["npm"];
    redis_replies: "python3 -m tests.compat.redis_diff --seeds 1-35 --resp both", ["redis-server"];
    redis_replies_on_cores: "python3 -m tests.compat.redis_diff --seeds 1-35 --resp both --spread cores", ["redis-server"];
    redis_replies_on_nodes: "python3 -m tests.compat.redis_diff --seeds 1-10 --resp both --spread nodes", ["redis-server"];
    stress_replies: "python3 -m tests.compat.redis_diff --seeds 1-11 --commands 1500 --stress 1", ["redis-server"];
    stress_replies_on_cores: "python3 -m tests.compat.redis_diff --seeds 1-11 --commands 1500 --stress 2 --spread cores", ["redis-server"];
    stress_feed: "python3 -m tests.compat.redis_diff --seeds 1-11 --commands 500 --stress 3 --feed", ["redis-server"];
    lua_libraries: "python3 -m tests.compat.lua_diff --seeds 4", ["redis-server"];
    memcached_replies: "python3 -m tests.compat.memcached_diff", ["memcached"];
    memcached_clients: "python3 -m tests.compat.memcached_clients", ["memccapable"];
    systemd_units: "tests/packaging/units.sh", ["systemd-analyze"];
    packages_under_systemd: "tests/packaging/service.sh", [ROOT, "systemd-nspawn", "dpkg-deb"];
    fleet_rules: "python3 -m unittest tests.packaging.fleet_rules", [];
    fleet_playbooks: "python3 -m tests.packaging.fleet quick", [ROOT, "systemd-nspawn", "ip", "sshd", "sudo", "ansible-playbook"];
    cheated_proofs: "python3 -m tests.faults.verdict", [];
    feed_consumer: "python3 -m tests.faults.feed_consumer", [];
    stored_by_earlier_releases: "python3 -m tests.faults.stored node cluster regions backup archive", [];
    stored_cluster_loses_a_node: "python3 -m tests.faults.stored replaced removed", [];
    archive_in_a_folder: "python3 -m tests.faults.archive folder released damage deadlines gap switch runbook", [];
    archived_namespaces: "python3 -m tests.faults.archive young_namespace full_tenant", [];
    archive_in_s3: "python3 -m tests.faults.archive s3", ["weed"];
    archives_on_bad_days: "python3 -m tests.faults.bad_days set_back rehearsals switches goals differences", [];
    base_through_failures: "python3 -m tests.faults.bad_days store", ["weed"];
    archive_of_transfers: "python3 -m tests.faults.archive_transfers --moments 4 --kills 1", [];
    history_of_namespaces: "python3 -m tests.faults.namespace_history moments sample --moments 5", [];
    pruned_history_in_s3: "python3 -m tests.faults.namespace_history pruned", ["weed"];
    uses_of_namespace_history: "python3 -m tests.faults.namespace_history policies runbook consumer", [];
    move_to_tls: "python3 -m tests.faults.secured", [ROOT, "ip", "redis-server"];
    mirror_data: "python3 -m tests.faults.mirrors data", [];
    mirror_refusals: "python3 -m tests.faults.mirrors refusals", [];
    mirror_users: "python3 -m tests.faults.mirrors users", [];
    mirror_of_an_import: "python3 -m tests.faults.mirrors imported", ["redis-server"];
    feed_copies: "python3 -m tests.faults.mirrors copies", [];
    region_switches: "python3 -m tests.faults.regions switches --count 2 --nodes 3 3", [ROOT, "ip", "nsenter"];
    lose_a_region: "python3 -m tests.faults.regions runbook", [ROOT, "ip", "nsenter", "redis-cli"];
    links_under_faults: "python3 -m tests.faults.links faults --rounds 50", [ROOT, "ip", "nsenter"];
    lose_a_linked_region: "python3 -m tests.faults.links runbook", [ROOT, "ip", "nsenter"];
    link_refusals: "python3 -m tests.faults.links refusals", [];
    link_users: "python3 -m tests.faults.links users", [];
    links_of_a_region_that_is_set_back: "python3 -m tests.faults.links set_back", [];
    links_of_a_mirror: "python3 -m tests.faults.links mirror", [];
    late_names: "python3 -m tests.faults.names", [ROOT, "ip", "nsenter"];
    kills_under_load: "python3 -m tests.faults.crash 4 --seed 1", [];
    native_failover: "python3 -m tests.faults.failover --short --rate 500", [];
    redis_failover: "python3 -m tests.faults.failover_redis --short", [];
    failover_of_a_crowd: "python3 -m tests.faults.failover_clients --short", [];
    failover_of_slots: "python3 -m tests.faults.failover_slots --short", [];
    failover_of_sentinel_clients: "python3 -m tests.faults.failover_sentinel --short", ["npm"];
    histories_under_faults: "python3 -m tests.faults.histories --short", [ROOT, "ip", "faketime"];
    flipped_bits: "python3 -m tests.faults.heal", [];
    rights_at_a_lone_node: "python3 -m tests.faults.rights alone", [];
    rights_in_a_cluster: "python3 -m tests.faults.rights cluster", [];
    limits_of_users: "python3 -m tests.faults.tenants rates rates_in_a_cluster debts impatience reserve few_files", ["prlimit"];
    sizes_alone: "python3 -m tests.faults.sizes counts alone sampled backups", [];
    sizes_in_a_cluster: "python3 -m tests.faults.sizes replicas", [];
    audit_log: "python3 -m tests.faults.tenants audit", [];
    parts_of_a_folder: "python3 -m tests.faults.folders", [];
    figures_and_logs: "python3 -m tests.faults.truth", [];
    remedies_for_a_namespace: "python3 -m tests.faults.remedies", [];
    catch_up_after_a_return: "python3 -m tests.faults.catch_up return --short --rate 500", [];
}

#[test]
fn data_volume() {
    if std::path::Path::new("/dev/loop-control").exists() {
        passes("python3 -m tests.packaging.volume", &[ROOT, "losetup", "mkfs.xfs"]);
    } else {
        say_skipped("this machine has no loop devices");
    }
}

#[test]
fn upgrade_from_the_last_release() {
    let known = Command::new("git").args(["cat-file", "-e", &format!("{LAST_RELEASE}^{{commit}}")]).output();
    if known.is_ok_and(|git| git.status.success()) {
        passes(&format!("python3 -m tests.faults.upgrade {LAST_RELEASE} --short"), &[]);
    } else {
        say_skipped("this copy has no git history, so the last release cannot be built");
    }
}
