//! Rejects a spec that the file format or the kernel cannot handle.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::{SpecError, WorkerSpec};

impl WorkerSpec {
    /// Rejects values that the file format or the kernel cannot handle, such as NUL bytes, `=` in
    /// variable names, an empty command, or a `uid` that is not a valid file name.
    pub fn check(&self) -> Result<(), SpecError> {
        check_worker_uid(&self.uid)?;
        self.check_arguments()?;
        self.check_variables()?;
        self.check_exec_size()?;
        self.check_paths()?;
        if self.spool.segment_bytes < 4096 {
            return reject("spool", "the segment size must be at least 4096 bytes".into());
        }
        Ok(())
    }

    /// Returns the arguments of both forms of the command: with a shell, and direct.
    fn arguments(&self) -> impl Iterator<Item = &OsString> {
        self.argv.iter().chain(&self.direct_argv)
    }

    fn check_arguments(&self) -> Result<(), SpecError> {
        if self.argv.first().is_none_or(|program| program.is_empty()) {
            return reject("argv", "the command is empty".into());
        }
        if let Some(argument) = self.arguments().find(|argument| argument.as_bytes().contains(&0)) {
            return reject("argv", format!("{argument:?} contains a NUL byte"));
        }
        Ok(())
    }

    fn check_variables(&self) -> Result<(), SpecError> {
        // Closed devices are those that the stage must not open.
        for (name, value) in self.env.iter().chain(&self.env_if_devices_closed) {
            if name.is_empty() || name.as_bytes().iter().any(|byte| *byte == b'=' || *byte == 0) {
                return reject("env", format!("{name:?} is not a valid variable name"));
            }
            if value.as_bytes().contains(&0) {
                return reject("env", format!("the value of {name:?} contains a NUL byte"));
            }
        }

        for (name, value) in &self.container_env {
            let is_shell_name = name.as_bytes().first().is_some_and(|byte| !byte.is_ascii_digit())
                && name.as_bytes().iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
            if !is_shell_name || value.as_bytes().contains(&0) {
                return reject("inner", format!("{name:?} is not a valid shell variable"));
            }
        }
        Ok(())
    }

    /// Checks the kernel's limits (execve(2)): a quarter of the stack in total and 128 KiB per
    /// string. This names the offender, where the start would fail with a bare E2BIG.
    fn check_exec_size(&self) -> Result<(), SpecError> {
        const STRING_BYTES_MAX: usize = 128 << 10;
        const TOTAL_BYTES_MAX: usize = 2 << 20;

        let oversized =
            self.env.iter().find(|(name, value)| name.len() + value.len() + 2 > STRING_BYTES_MAX);
        if let Some((name, value)) = oversized {
            let len = value.len();
            return reject(
                "env",
                format!(
                    "{name:?} is {len} bytes long; the limit per variable is 128 KiB: pass a file instead"
                ),
            );
        }
        if let Some(argument) =
            self.arguments().find(|argument| argument.len() + 1 > STRING_BYTES_MAX)
        {
            let len = argument.len();
            return reject(
                "argv",
                format!(
                    "an argument is {len} bytes long; the kernel limit is 128 KiB: pass a file instead"
                ),
            );
        }

        // Each string also takes a NUL and an 8-byte pointer, and a variable has its `=`.
        let env_bytes: usize =
            self.env.iter().map(|(name, value)| name.len() + value.len() + 10).sum();
        let argv_bytes: usize = self.argv.iter().map(|argument| argument.len() + 9).sum();
        let total = env_bytes + argv_bytes;
        if total > TOTAL_BYTES_MAX {
            return reject(
                "env",
                format!(
                    "the command and environment total {total} bytes; the limit is 2 MiB: pass files instead"
                ),
            );
        }
        Ok(())
    }

    fn check_paths(&self) -> Result<(), SpecError> {
        if !self.cwd.is_absolute() {
            return reject("cwd", format!("{} is not absolute", self.cwd.display()));
        }

        for (host, mount_point) in &self.read_only_mounts {
            check_path("readonly", host)?;
            check_path("readonly", mount_point)?;
        }
        self.closed_devices.iter().try_for_each(|device| check_path("closed", device))
    }
}

/// Checks that a worker's unique ID is usable as a file name and as the value of a variable.
pub(crate) fn check_worker_uid(uid: &str) -> Result<(), SpecError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let is_valid =
        (1..=128).contains(&uid.len()) && uid.bytes().all(is_allowed) && !uid.starts_with('.');
    if is_valid {
        return Ok(());
    }
    Err(SpecError::Value {
        name: "uid".into(),
        reason: format!(
            "{uid:?} must be 1 to 128 characters from [A-Za-z0-9._-] and not start with a dot"
        ),
    })
}

fn check_path(field: &str, path: &Path) -> Result<(), SpecError> {
    if !path.is_absolute() || path.as_os_str().as_bytes().contains(&0) {
        return reject(field, format!("{path:?} must be an absolute path without NUL bytes"));
    }
    Ok(())
}

/// Fails for `field`, which is a key of the spec's file format, such as `inner` or `closed`.
fn reject(field: &str, reason: String) -> Result<(), SpecError> {
    Err(SpecError::Value { name: field.into(), reason })
}
