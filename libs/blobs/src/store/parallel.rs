//! Spreads blocking requests over a few threads.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::StoreError;

/// Applies `work` to all `items` on up to `threads` threads, and returns the results in order. No
/// further item is started after an error.
pub(super) fn try_map<I: Sync, T: Send>(
    items: &[I],
    threads: usize,
    work: impl Fn(&I) -> Result<T, StoreError> + Sync,
) -> Result<Vec<T>, StoreError> {
    if items.len() <= 1 || threads <= 1 {
        return items.iter().map(work).collect();
    }
    let (next, has_failed) = (AtomicUsize::new(0), AtomicBool::new(false));
    let take_turns = || {
        let mut done = Vec::new();
        while !has_failed.load(Ordering::Relaxed) {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(at) else { break };
            done.push((at, work(item).inspect_err(|_| has_failed.store(true, Ordering::Relaxed))));
        }
        done
    };
    let mut done: Vec<_> = std::thread::scope(|scope| {
        let all: Vec<_> = (0..threads.min(items.len())).map(|_| scope.spawn(take_turns)).collect();
        let joined = all.into_iter().map(|thread| thread.join());
        joined
            .flat_map(|done| done.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    done.sort_unstable_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}
