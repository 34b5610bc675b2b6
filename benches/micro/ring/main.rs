//! The cost of a ring lookup, next to the bare hash that no lookup can avoid.
//!
//! Every group of lookups times `hash_only` on the same keys in the same run. On a shared machine
//! the ratio says more than either number. An iteration is a block of 1000 keys, so its
//! microseconds are the nanoseconds of one key. In `lookup/cold`, `lookup/multiget`, `build`,
//! `diff` and `plan` an iteration is a single operation.
//!
//! `cargo bench --bench ring -- lookup/view` runs one group, and `-- --test` runs each case once.
//! `--features rivals` adds the published crates to `lookup/rivals`. `instructions.sh` counts
//! instructions, which do not depend on other load.

mod build;
mod clusters;
mod cold;
mod keys;
mod latency;
mod lookup;
mod multiget;
mod rivals;
mod threads;
mod view;

use criterion::Criterion;
use std::time::Duration;

fn main() {
    // Short times, because there are many cases. `hash_only` shows the remaining noise, and command
    // line flags allow longer runs.
    let mut criterion = Criterion::default()
        .without_plots()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1))
        .sample_size(50)
        .nresamples(10_000)
        .configure_from_args();
    lookup::primary(&mut criterion);
    lookup::owners3(&mut criterion);
    lookup::key_len(&mut criterion);
    latency::latency(&mut criterion);
    cold::cold(&mut criterion);
    view::view(&mut criterion);
    multiget::multiget(&mut criterion);
    threads::threads(&mut criterion);
    build::build(&mut criterion);
    build::diff(&mut criterion);
    build::plan(&mut criterion);
    rivals::rivals(&mut criterion);
    criterion.final_summary();
}
