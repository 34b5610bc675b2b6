//! Moving in from real memcached servers, and regions at a distance. `scenarios.py` does the work, and
//! `.ci/nightly` runs it at full size.

use crate::support::program::program_path;
use crate::tools::{ROOT, output, require, require_root};
use std::path::Path;

#[test]
fn an_import_brings_every_untouched_item_and_undoes_no_change() {
    run_scenario("import");
}

#[test]
fn an_import_can_be_resumed_and_says_what_is_wrong() {
    run_scenario("resume");
}

#[test]
fn a_miss_is_looked_up_in_the_old_fleet_unless_that_is_broken() {
    run_scenario("read-through");
}

#[test]
fn invalidations_outlast_a_cut_link_and_a_killed_node() {
    run_scenario("regions");
}

#[test]
fn a_region_drops_the_shared_keys_when_invalidations_are_lost() {
    run_scenario("losses");
}

#[test]
fn a_flush_of_a_prefix_takes_only_its_keys_from_regions_and_old_servers() {
    run_scenario("prefix");
}

fn run_scenario(name: &str) {
    require_root();
    for tool in ["python3", "ip", "memcached", "openssl"] {
        require(tool);
    }
    let script = Path::new(ROOT).join("tests/system/remotes/scenarios.py");
    output(script, &[name, "--ringcached", program_path().to_str().unwrap()]);
}
