//! Real applications, set up as their guides say, while nodes die, restart, freeze, join and
//! leave. The scripts in this folder do the work.

use crate::tools::{ROOT, output, require, require_root};
use std::path::Path;

#[test]
#[ignore = "needs root, HAProxy and MediaWiki"]
fn mediawiki_logs_nobody_out_with_its_built_in_client() {
    run_mediawiki("memcached-php", &[]);
}

#[test]
#[ignore = "needs root, HAProxy, MediaWiki and PHP's memcached extension"]
fn mediawiki_logs_nobody_out_with_the_memcached_extension() {
    run_mediawiki("memcached-pecl", &[]);
}

#[test]
#[ignore = "needs root, HAProxy, MediaWiki and memcached"]
fn mediawiki_logs_nobody_out_when_it_moves_in_from_memcached() {
    run_mediawiki("memcached-php", &["--move-in"]);
}

fn run_mediawiki(client: &str, flags: &[&str]) {
    require_root();
    for tool in ["python3", "ip", "haproxy", "php"] {
        require(tool);
    }
    let script = Path::new(ROOT).join("tests/system/applications/mediawiki.py");
    let program = env!("CARGO_BIN_EXE_ringcached");
    output(
        script,
        &[&["--ringcached", program, "--client", client, "--users", "10"], flags].concat(),
    );
}
