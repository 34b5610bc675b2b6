//! Finds the greatest value recorded before a given time.

/// Values by time, each replaced by the greatest one so far.
#[derive(Debug)]
pub(crate) struct RunningMax<T>(Vec<(u64, T)>);

impl<T: Copy + Ord> FromIterator<(u64, T)> for RunningMax<T> {
    fn from_iter<I: IntoIterator<Item = (u64, T)>>(all: I) -> Self {
        let mut all: Vec<(u64, T)> = all.into_iter().collect();
        all.sort_unstable();
        for index in 1..all.len() {
            all[index].1 = all[index].1.max(all[index - 1].1);
        }
        Self(all)
    }
}

impl<T: Copy> RunningMax<T> {
    /// The greatest value recorded before `time`.
    pub(crate) fn before(&self, time: u64) -> Option<T> {
        let before = self.0.partition_point(|&(at, _)| at < time);
        Some(self.0[before.checked_sub(1)?].1)
    }
}
