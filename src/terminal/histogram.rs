//! Draws how values are distributed, as a table with bars.

use crate::numbers::{BAR_WIDTH, thousands, thousandths};
use crate::output::{TableBuilder, TextTable};
use ringcached_ring::analysis::Balance;

const BUCKETS: u16 = 20;
/// Counts the values in buckets of equal width, from the least to the greatest value.
#[must_use]
pub fn histogram(values: &[f64]) -> TextTable {
    let Balance { min, max, .. } = Balance::of(values.iter().copied());
    let step = (max - min) / f64::from(BUCKETS);
    let edge = |bucket: u16| min + step * f64::from(bucket);
    let mut counts = [0_u32; BUCKETS as usize];
    for value in values {
        // The greatest value belongs to the last bucket, not behind it. If all values are equal,
        // they are in the first.
        let bucket = ((value - min) / step) as usize;
        counts[bucket.min(counts.len() - 1)] += 1;
    }
    let most = counts.into_iter().max().unwrap_or(0).max(1);
    let buckets: Vec<(u16, u32)> = (0..BUCKETS).zip(counts).collect();
    let mut table = TableBuilder::new(&buckets);
    table.numbers("from", |&(bucket, _)| edge(bucket), thousandths);
    table.numbers("to", |&(bucket, _)| edge(bucket + 1), thousandths);
    table.numbers("nodes", |&(_, count)| u64::from(count), thousands);
    table.bars("bar", |&(_, count)| f64::from(count) / f64::from(most), 2 * BAR_WIDTH);
    table.finish()
}
