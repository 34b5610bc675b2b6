//! Shrinks a failing test case. The cluster simulation includes this file too.

/// Leaves steps out of a failing test case, until it would pass without any one of the rest.
pub(super) fn shrink<T: Clone>(mut steps: Vec<T>, fails: impl Fn(&[T]) -> bool) -> Vec<T> {
    let mut size = steps.len().div_ceil(2);
    while size > 0 {
        let before = steps.len();
        let mut from = 0;
        while from + size <= steps.len() {
            let shorter = [&steps[..from], &steps[from + size..]].concat();
            if fails(&shorter) {
                steps = shorter;
            } else {
                from += size;
            }
        }
        if steps.len() == before {
            size /= 2;
        }
    }
    steps
}
