//! Builds the small `/bin/sh` wrappers that run before a stage's command.

use std::ffi::OsString;

/// Returns the command line that runs `script` with `arguments` as `"$@"`.
pub(super) fn shell_script(
    script: &str,
    arguments: impl IntoIterator<Item = impl Into<OsString>>,
) -> Vec<OsString> {
    let shell = ["/bin/sh", "-c", script, "runyard"].map(OsString::from);
    shell.into_iter().chain(arguments.into_iter().map(Into::into)).collect()
}
