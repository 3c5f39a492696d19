//! Whole seeds of each kind of simulation, the same ones each time. A failing seed prints the command that repeats it.

use crate::common::BINARY;
use std::process::Command;

macro_rules! runs {
    ($($name:ident: $flags:literal,)*) => {$(
        #[test]
        fn $name() {
            let simulator = std::path::Path::new(BINARY).with_file_name("ringkv-sim");
            assert!(simulator.exists(), "the simulator is not built; run `cargo build`, or `scripts/check.sh seeds::`");
            assert!(Command::new(simulator).args(["--jobs", "1"]).args($flags.split(' ')).status().unwrap().success());
        }
    )*};
}

runs! {
    lone_node: "--seeds 50",
    quorums: "--cluster --seeds 40",
    upgrades: "--cluster --upgrades --seeds 20",
    databases: "--databases --seeds 20",
    spread_databases: "--spread --seeds 10",
    conflict_policies: "--conflicts --seeds 10",
    strict_namespaces: "--strict --seeds 15",
    all_commands: "--stress --seeds 40",
    slow_clients: "--crowds --seeds 16",
    native_clients: "--clients --seeds 12",
    regions: "--regions --seeds 4",
    planted_versions_without_region: "--regions --planted version_without_region --first 4",
    planted_clock_not_raised: "--regions --planted clock_not_raised",
    planted_only_first_replica_owes: "--regions --planted only_first_replica_owes",
    planted_confirmed_by_one: "--regions --planted confirmed_by_one --first 9",
    planted_later_batch_confirms: "--regions --planted later_batch_confirms --first 4",
    planted_overflow_from_now: "--regions --planted overflow_from_now",
    planted_floor_without_regions: "--regions --planted floor_without_regions",
    planted_each_quorum_does_not_wait: "--regions --planted each_quorum_does_not_wait",
    large_pops_of_many_rounds: "--crowds --seed 1886230143769247823",
    followers_whose_logs_wait_for_a_flush: "--crowds --seed 1886303656047804536",
    long_strings_that_wait_for_their_pieces: "--crowds --seed 1886292121765281988",
    a_purge_whose_replica_falls_silent: "--cluster --seed 1886249917967499286",
    a_write_whose_replica_leaves: "--conflicts --seed 842709301826010912",
    a_join_that_ends_before_its_node_listens: "--cluster --seed 1886281211961147409",
    an_empty_node_whose_seeds_are_gone: "--conflicts --seed 1886292406258630738",
    a_scan_that_asks_an_emptied_founder: "--cluster --seed 1886366566267748381",
    a_move_whose_damaged_source_waits_for_a_second_dead_node: "--cluster --upgrades --seed 1886368573479190571",
    a_new_node_after_all_founders_have_gone_or_moved: "--stress --seed 1886368999310098468",
    a_scrub_whose_read_of_a_tail_fails_once: "--cluster --seed 1886330405931450369",
    a_replica_whose_horizon_has_rotted: "--archives --seed 1886330083199680556",
    a_node_that_hears_only_a_wrong_clock: "--cluster --seed 1886352514220032001",
    a_sweep_whose_garbage_is_merged_late: "--stress --seed 1886380782534024077",
    a_get_whose_last_replica_refuses_late: "--crowds --seed 1886385373963092100",
    a_restore_whose_time_lies_in_a_lost_object: "--archives --seed 1886415795044483089",
    a_write_behind_a_ping_on_a_forgotten_connection: "--clients --seed 1886417766280331323",
    an_only_founder_that_loses_its_disk: "--cluster --upgrades --seed 1886419900641050633",
    a_folder_that_is_set_back_to_one_replica: "--cluster --seed 1886420071330349065",
    a_retry_whose_version_has_a_short_lead: "--cluster --seed 1886429385329737751",
    a_replacement_that_ends_before_its_node_listens: "--cluster --upgrades --seed 1886431830804004893",
    a_disk_that_fills_while_the_status_is_checked: "--cluster --seed 1886432663947968513",
    an_answer_from_before_a_clock_went_wrong: "--cluster --upgrades --seed 1886450351994831279",
    clocks_that_drift_apart_by_half_of_the_lag: "--cluster --seed 1886450118194889173",
    a_late_delete_whose_key_has_a_newer_deadline: "--cluster --upgrades --seed 1886452616614903873",
    a_set_back_node_whose_link_comes_before_its_question: "--cluster --seed 1886453007299641618",
    a_log_that_closes_on_a_full_disk: "--stress --seed 2008",
    a_write_at_each_quorum_whose_node_has_not_heard_of_the_link: "--regions --seed 1886488637658365972",
    a_freed_value_whose_deadline_another_region_renews_before_a_crash: "--regions --seed 1886488908890374463",
    new_owners_that_have_not_heard_of_the_link: "--regions --seed 100515",
    a_replica_that_tidies_before_it_has_heard_of_the_link: "--regions --seed 100743",
    an_emptied_founder_that_is_asked_about_namespaces: "--regions --seed 100768",
    a_scan_that_meets_an_expired_deadline_without_a_value: "--regions --seed 100828",
    an_archiver_beside_an_emptied_only_founder: "--regions --seed 3002725",
    two_fences_in_one_millisecond: "--regions --seed 1886494820348723240",
    a_relayed_cell_below_the_floor_that_the_archive_lacks_at_a_crash: "--regions --seed 1886511783153238741",
    a_second_cancel_that_arrives_after_a_leap_of_time: "--regions --seed 1886495039744377582",
}
