//! Runs tests in their own mount or network namespaces.

use crate::skip;

/// Runs a test in a thread that `prepare` has moved into other namespaces. Only that thread and
/// what it starts are affected. Reports a skip if `prepare` fails.
///
/// # Panics
/// Panics if the test does.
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
