//! Reporting that a test, or a part of one, cannot run on this machine.

use std::fmt::Display;
use std::io::Write;

use nix::unistd::{User, getuid};

use crate::test_name;

/// When this variable is `1`, [`skip`] fails the test. Child processes inherit it.
const STRICT: &str = "RUNYARD_TEST_STRICT";

/// The only reasons for which a test may skip under `RUNYARD_TEST_STRICT=1`.
///
/// Add a reason only if no package can provide what is missing on a CI machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedSkip {
    /// The test needs a real, idle NVIDIA GPU, which CI machines lack. The same code is tested against `tests/driver`.
    RealGpu,
    /// The test needs the memory controller in the host's cgroup v2 hierarchy. A host that boots with cgroup v1 has
    /// bound it there for good. The runtime's tests cover cgroup v2 limits in a virtual machine.
    CgroupV2MemoryController,
    /// The test makes a process unkillable with the cgroup v1 freezer, which a host with only cgroup v2 lacks.
    CgroupV1Freezer,
    /// The test lowers its OOM score, which needs `CAP_SYS_RESOURCE`. CI sandboxes withhold it even from root.
    CapSysResource,
}

/// Reports that the calling test skips some or all of its checks. `reason` says what the machine lacks.
///
/// # Panics
/// Under `RUNYARD_TEST_STRICT=1`.
#[track_caller]
pub fn skip(reason: impl Display) {
    let is_strict = std::env::var_os(STRICT).is_some_and(|value| value == "1");
    assert!(!is_strict, "{STRICT}=1 forbids this skip: {reason}");
    report(reason);
}

/// Returns `true`, and reports a [`skip`], if sshd would run no command for this user, as for most
/// service accounts.
#[must_use = "the test must return if it is skipped"]
#[track_caller]
pub fn skip_without_login_shell() -> bool {
    let user = User::from_uid(getuid()).ok().flatten();
    let has_shell =
        user.is_some_and(|user| !user.shell.ends_with("nologin") && !user.shell.ends_with("false"));
    if !has_shell {
        skip("this user has no login shell");
    }
    !has_shell
}

/// Returns `true`, and reports a [`skip`], if one of these programs is not on the `PATH`.
#[must_use = "the test must return if it is skipped"]
#[track_caller]
pub fn skip_without(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed =
        |name: &str| std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    let Some(missing) = programs.iter().find(|name| !is_installed(name)) else { return false };
    skip(format_args!("`{missing}` is not installed"));
    true
}

/// Reports a skip that is acceptable even under `RUNYARD_TEST_STRICT=1`.
pub fn skip_allowed(allowed: AllowedSkip, reason: impl Display) {
    report(format_args!("{reason} (allowed: {allowed:?})"));
}

/// Writes to stderr directly, because the test runner hides what a passing test prints with `eprintln!`.
fn report(reason: impl Display) {
    let line = format!("skipped: {reason} [{}]\n", test_name());
    let _ = std::io::stderr().write_all(line.as_bytes());
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    use super::*;
    use crate::delegate_to_own_process;

    const IS_CHILD: &str = "RUNYARD_TEST_SKIP_CHILD";

    /// Runs the calling test again with this value of `RUNYARD_TEST_STRICT`.
    fn rerun(strict: &str) -> Output {
        let mut child = Command::new(std::env::current_exe().expect("the test binary"));
        child.args(["--exact", &test_name()]).env(IS_CHILD, "1").env(STRICT, strict);
        child.output().expect("it runs")
    }

    #[test]
    fn a_skip_in_a_child_process_is_printed_and_fails_only_in_strict_mode() {
        if std::env::var_os(IS_CHILD).is_some() {
            if !delegate_to_own_process() {
                skip("no teapot");
            }
            return;
        }
        let lenient = rerun("0");
        assert!(lenient.status.success(), "{lenient:?}");
        assert!(String::from_utf8_lossy(&lenient.stderr).contains("skipped: no teapot"));
        let strict = rerun("1");
        assert!(!strict.status.success(), "{strict:?}");
        assert!(String::from_utf8_lossy(&strict.stdout).contains("forbids this skip: no teapot"));
    }

    #[test]
    fn an_allowed_skip_is_printed_and_passes_in_strict_mode() {
        if std::env::var_os(IS_CHILD).is_some() {
            return skip_allowed(AllowedSkip::RealGpu, "no GPU");
        }
        let strict = rerun("1");
        assert!(strict.status.success(), "{strict:?}");
        assert!(String::from_utf8_lossy(&strict.stderr).contains("skipped: no GPU"));
    }
}
