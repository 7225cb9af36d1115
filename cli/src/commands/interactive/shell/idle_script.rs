//! The script of a stage that exists only to host shells. It owns the idle timeout.

use std::time::Duration;

use runyard_errors::{CliError, Result};

/// Checks every `@STEP` seconds, and exits once the stage has not been in use for `@IDLE` seconds.
///
/// The agent reports use by emptying the file `$RUNYARD_IDLE_MARKER`, and any process of the stage may
/// remove it. On a full disk the marker cannot be written, and the stage stays.
///
/// Without that variable, as in release 0.2.0, the script looks for sessions itself. In a PID
/// namespace, a process that entered from outside has parent PID 0, which is otherwise true only of
/// PID 1. Without a PID namespace the shim is not PID 1, and the helper process that opens a session
/// is visible: its command line names the worker's directory. (The brackets stop `grep` from
/// matching itself.)
const IDLE_SCRIPT: &str = r#"left=@IDLE
if [ -n "${RUNYARD_IDLE_MARKER-}" ]; then
  in_use() { [ ! -s "$RUNYARD_IDLE_MARKER" ] && { echo 2>/dev/null > "$RUNYARD_IDLE_MARKER" || true; }; }
  in_use
elif [ "$PPID" = 1 ]; then
  in_use() { grep -lsx 'PPid:	0' /proc/[0-9]*/status | grep -qvx /proc/1/status; }
else
  in_use() { grep -qs "[/]workers/$RUNYARD_WORKER" /proc/[0-9]*/cmdline; }
fi
while [ "$left" -gt 0 ]; do
  sleep @STEP
  if in_use; then left=@IDLE; else left=$((left - @STEP)); fi
done
echo 'no shell connected for @IDLE s'"#;

/// Returns the script of a stage that exits after `idle` without use.
pub(super) fn idle_script(idle: Duration) -> Result<String> {
    let idle = idle.as_secs();
    if idle == 0 {
        return Err(CliError::usage("--idle must be at least one second")
            .help("for example, use --idle 30m"));
    }

    // Polling is cheap, and the timeout need not be more precise than this.
    let step = (idle / 20).clamp(1, 15);
    Ok(IDLE_SCRIPT.replace("@IDLE", &idle.to_string()).replace("@STEP", &step.to_string()))
}

/// Returns whether a stage's command is such a script, of any release.
pub(super) fn is_idle_script(command: &str) -> bool {
    command.contains("echo 'no shell connected for ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_the_marker_restarts_the_idle_timeout() {
        let folder = tempfile::tempdir().expect("a folder");
        let script = idle_script(Duration::from_secs(3)).expect("a script");
        assert!(is_idle_script(&script));

        // The stage is in use in its second step, and then idle for three.
        let sleep = r#"sleep() { step=$((${step-0} + 1)); printf $step; [ $step != 2 ] || rm "$RUNYARD_IDLE_MARKER"; }"#;
        let output = std::process::Command::new("/bin/sh")
            .args(["-c", &format!("{sleep}\n{script}")])
            .env("RUNYARD_IDLE_MARKER", folder.path().join("idle"))
            .output()
            .expect("a shell");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "12345no shell connected for 3 s\n");
    }
}
