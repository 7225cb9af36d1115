//! Spreads blocking requests over a few threads.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::StoreError;

/// Applies `work` to all `items` on up to `threads` threads, and returns the results in order. No
/// further item is started after an error.
pub(super) fn try_map_parallel<I: Sync, T: Send>(
    items: &[I],
    threads: usize,
    work: impl Fn(&I) -> Result<T, StoreError> + Sync,
) -> Result<Vec<T>, StoreError> {
    if items.len() <= 1 || threads <= 1 {
        return items.iter().map(work).collect();
    }

    let next_index = AtomicUsize::new(0);
    let has_failed = AtomicBool::new(false);
    let run_worker = || {
        let mut results = Vec::new();
        while !has_failed.load(Ordering::Relaxed) {
            let index = next_index.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { break };
            results.push((
                index,
                work(item).inspect_err(|_| has_failed.store(true, Ordering::Relaxed)),
            ));
        }
        results
    };

    let mut results: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> =
            (0..threads.min(items.len())).map(|_| scope.spawn(run_worker)).collect();
        let joined = workers.into_iter().map(|thread| thread.join());
        joined
            .flat_map(|results| results.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });

    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
