//! Tests in surroundings of their own: mounts, a network.

use crate::skip;

/// Runs a test in a thread that `prepare` has put into other surroundings. What the thread starts is there, too, and
/// nothing else is. Skipped, loudly, where that can't be had.
///
/// # Panics
/// When the test does.
pub(crate) fn run_isolated<T>(
    prepare: impl FnOnce() -> Result<T, String> + Send,
    body: impl FnOnce(T) + Send,
) {
    let outcome = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name(runyard_testkit::test_name());
        let inside = move || match prepare() {
            Ok(surroundings) => body(surroundings),
            Err(lacks) => skip(lacks),
        };
        thread.spawn_scoped(scope, inside).expect("a thread").join()
    });
    if let Err(panic) = outcome {
        std::panic::resume_unwind(panic);
    }
}
