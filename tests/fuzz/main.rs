//! Runs the target that `FUZZ_TARGET` names under libFuzzer.

#![no_main]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let target = std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET must name a target");
    ringcached_fuzz::run(&target, input);
});
