//! Runs independent checks at the same time, because each mostly waits.

/// Runs `check` for each item on a thread of its own, and panics if any of them does.
pub(crate) fn in_parallel<T: Send>(items: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for item in items {
            scope.spawn(|| check(item));
        }
    });
}
