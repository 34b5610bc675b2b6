//! Sends mutated requests through the parsers and through whole sessions. Nothing may panic or
//! answer too much, and the replies must not depend on how the bytes are split.
//!
//! The requests under `corpus` are real ones, each of which takes its own path through the
//! code. `FUZZ_SECONDS` sets how long to run, `FUZZ_SEED` where to start.

mod mutate;
mod target;

use mutate::Mutator;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};
use target::{client, parse};

fn number(name: &str, fallback: u64) -> u64 {
    std::env::var(name).map_or(fallback, |text| text.parse().expect("a number"))
}

/// All requests of one protocol.
fn corpus(protocol: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus").join(protocol);
    let mut paths: Vec<_> =
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "no requests of {protocol}");
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Runs until the time is over, and reports the seed of a failure.
fn fuzz(protocol: &str) {
    let corpus = corpus(protocol);
    for request in &corpus {
        check(request, 0);
    }
    let time = Duration::from_secs(number("FUZZ_SECONDS", 1));
    let started = Instant::now();
    let first = number("FUZZ_SEED", 1);
    let mut seed = first;
    while started.elapsed() < time {
        let bytes = Mutator::new(seed).mutated(&corpus);
        let outcome = std::panic::catch_unwind(|| check(&bytes, seed));
        assert!(outcome.is_ok(), "FUZZ_SEED={seed}: {}", bytes.escape_ascii());
        seed += 1;
    }
    println!("{protocol}: {} inputs from {} requests", seed - first, corpus.len());
}

fn check(bytes: &[u8], seed: u64) {
    parse(bytes);
    let mut whole = client();
    let answer = whole.send(bytes);
    // Times and other counters differ from node to node.
    if [&b"stats"[..], b"\x80\x10", b"watch"]
        .iter()
        .any(|word| bytes.windows(word.len()).any(|window| window == *word))
    {
        return;
    }
    let mut split = client();
    let mut mutator = Mutator::new(seed);
    let pieces: Vec<u8> =
        mutator.pieces(bytes).into_iter().flat_map(|piece| split.send(piece)).collect();
    assert!(pieces == answer, "{} against {}", pieces.escape_ascii(), answer.escape_ascii());
    assert_eq!(split.closed, whole.closed);
}

#[test]
fn classic_commands_survive_fuzzing() {
    fuzz("text");
}

#[test]
fn meta_commands_survive_fuzzing() {
    fuzz("meta");
}

#[test]
fn binary_requests_survive_fuzzing() {
    fuzz("binary");
}
