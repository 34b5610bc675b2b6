//! The fuzz targets: one for each kind of input that a node or a proxy cannot trust.
//!
//! `tests/fuzz/run` runs them under libFuzzer, and `cargo test` replays their corpus. No input may
//! cause a panic or take much memory, and each module says what else it checks.

#![cfg(any(test, fuzzing))]

mod client;
mod config;
mod connection;
mod gossip;
mod node;
mod peer;
mod proxy;
mod remote;
mod ring;
mod script;
mod warm_file;

/// The nodes of a target fit into this with their stores full, but a length that an input merely
/// claims does not.
const HEAP_BYTES_MAX: u64 = 48 << 20;

/// Runs one input through a target.
///
/// # Panics
/// If the input has found a bug.
pub fn run(target: &str, input: &[u8]) {
    let check = match target {
        "client" => client::check,
        "config" => config::check,
        "gossip" => gossip::check,
        "peer" => peer::check,
        "proxy" => proxy::check,
        "remote" => remote::check,
        "ring" => ring::check,
        "warm_file" => warm_file::check,
        _ => panic!("there is no target {target}"),
    };
    allocating_at_most(HEAP_BYTES_MAX, || check(input));
}

fn allocating_at_most(bytes_max: u64, work: impl FnOnce()) {
    let bytes = allocation_counter::measure(work).bytes_max;
    assert!(bytes <= bytes_max, "{bytes} bytes were allocated, of at most {bytes_max}");
}

/// A word that the input does not contain. The fuzzer would learn a constant from the comparisons
/// that it watches.
fn secret_from(input: &[u8]) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(input))
}

fn contains(bytes: &[u8], part: impl AsRef<[u8]>) -> bool {
    memchr::memmem::find(bytes, part.as_ref()).is_some()
}

fn split<'a>(bytes: &'a [u8], separator: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let mut start = 0;
    memchr::memmem::find_iter(bytes, separator).chain([bytes.len()]).map(move |end| {
        let part = &bytes[start..end];
        start = end + separator.len();
        part
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    #[test]
    fn the_corpus_passes() {
        let files = |folder: &Path| fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
        for folder in files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")) {
            let target = folder.file_name().unwrap().to_str().unwrap();
            for input in files(&folder) {
                let outcome =
                    std::panic::catch_unwind(|| super::run(target, &fs::read(&input).unwrap()));
                assert!(outcome.is_ok(), "{}", input.display());
            }
        }
    }
}
