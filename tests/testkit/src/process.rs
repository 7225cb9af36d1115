//! Running one test in a process of its own.

use std::io::Write;
use std::process::Command;

/// Set in the child process, to the name of the test that it runs.
const CHILD: &str = "RUNYARD_TEST_OWN_PROCESS";

/// Returns the full name of the running test, as `--exact` expects it.
///
/// Call this on the test's own thread, which the test runner names after the test.
pub fn test_name() -> String {
    std::thread::current().name().unwrap_or("unnamed thread").to_owned()
}

/// Runs the calling test again, alone in a child process.
///
/// Use this for a test that measures or changes process-wide state: threads, memory, descriptors, the umask.
/// Returns `true` in the parent once the child has passed, and `false` in the child, so the test starts with
/// `if delegate_to_own_process() { return; }`.
///
/// # Panics
/// If the test fails in the child.
#[must_use = "the parent must return instead of running the test a second time"]
#[track_caller]
pub fn delegate_to_own_process() -> bool {
    if std::env::var_os(CHILD).is_some() {
        return false;
    }
    let name = test_name();
    let output = Command::new(std::env::current_exe().expect("the path of the test binary"))
        .args(["--exact", &name, "--include-ignored"])
        .env(CHILD, &name)
        .output()
        .expect("the test binary starts");
    // The child captures its test's output, so its stderr holds only what must reach the user, such as skips.
    let _ = std::io::stderr().write_all(&output.stderr);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains(" 1 passed"),
        "{name} did not pass in its own process ({}):\n{stdout}",
        output.status
    );
    true
}
