//! Applies upgrades that the cluster orders, by running `agent upgrade` as an operator would.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_daemon::{UpgradeBinary, UpgradeRecord};
use runyard_transport::task;
use tokio::sync::mpsc;

/// Starts the upgrade task for the agent in `dir`. Returns the channel that feeds it new binaries.
pub(super) fn take(dir: PathBuf) -> mpsc::Sender<UpgradeBinary> {
    let (send, mut programs) = mpsc::channel::<UpgradeBinary>(1);
    drop(task::spawn("upgrades", async move {
        while let Some(program) = programs.recv().await {
            let at = dir.clone();
            let begun = tokio::task::spawn_blocking(move || {
                begin(&at, &program).map_err(|error| (program.order, error))
            });
            if let Ok(Err((order, error))) = begun.await {
                let failed = format!("failed to start `runyard agent upgrade`: {error}");
                let noted = UpgradeRecord { order, done: false, failed }.note(&dir);
                tracing::warn!(order, %error, ?noted, "failed to start upgrade");
            }
        }
    }));
    send
}

/// Starts the upgrade in a process that outlives this one. Nothing would reap that process after
/// the re-exec, so it is started through a shell that exits immediately.
fn begin(dir: &Path, program: &UpgradeBinary) -> std::io::Result<()> {
    let mut shell = Command::new("/bin/sh");
    // Run the current binary even if its file has been replaced. It is passed as a file descriptor
    // because other processes may not open this one's `/proc/PID/exe` (see `privacy`).
    shell.stdin(File::open("/proc/self/exe")?);
    shell.args(["-c", r#"exec 3<&0; "$@" </dev/null >/dev/null &"#, "runyard-upgrade"]);
    shell.arg("/proc/self/fd/3");
    shell.args(["agent", "upgrade", "--order"]).arg(program.order.to_string());
    shell.arg("--within").arg(program.within.as_secs().max(1).to_string());
    shell.arg("--expect").arg(&program.version).arg("--dir").arg(dir).arg(&program.file);
    let ended = shell.process_group(0).status()?;
    match ended.success() {
        true => Ok(()),
        false => Err(std::io::Error::other(format!("the shell failed ({ended})"))),
    }
}
