//! Runs `../warm_file.rs` under libFuzzer.

#![no_main]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|input: &[u8]| ringcached_fuzz::run("warm_file", input));
