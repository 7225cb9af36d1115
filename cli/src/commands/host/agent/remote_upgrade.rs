//! Applies upgrades that the cluster orders, by running `agent upgrade` as an operator would.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_daemon::{UpgradeBinary, UpgradeRecord};
use runyard_transport::task;
use tokio::sync::mpsc;

/// Starts the upgrade task for the agent in `dir`. Returns the channel that feeds it new binaries.
pub(super) fn spawn_upgrader(dir: PathBuf) -> mpsc::Sender<UpgradeBinary> {
    let (sender, mut binaries) = mpsc::channel::<UpgradeBinary>(1);
    drop(task::spawn("upgrades", async move {
        while let Some(binary) = binaries.recv().await {
            let state_dir = dir.clone();
            // `order` is the number under which the cluster tracks this upgrade.
            let started = task::blocking(move || {
                start_upgrade(&state_dir, &binary).map_err(|error| (binary.order, error))
            });
            if let Ok(Err((order, error))) = started.await {
                let failure = format!("failed to start `runyard agent upgrade`: {error}");
                let recorded = UpgradeRecord { order, done: false, failed: failure }.save(&dir);
                tracing::warn!(order, %error, noted = ?recorded, "failed to start upgrade");
            }
        }
    }));
    sender
}

/// Starts the upgrade in a process that outlives this one. Nothing would reap that process after
/// the re-exec, so it is started through a shell that exits immediately.
fn start_upgrade(dir: &Path, binary: &UpgradeBinary) -> std::io::Result<()> {
    let mut shell = Command::new("/bin/sh");
    // Run the current binary even if its file has been replaced. It is passed as a file descriptor
    // because this process is not dumpable, so others may not open its `/proc/PID/exe`.
    shell.stdin(File::open("/proc/self/exe")?);
    shell.args(["-c", r#"exec 3<&0; "$@" </dev/null >/dev/null &"#, "runyard-upgrade"]);
    shell.arg("/proc/self/fd/3");
    shell.args(["agent", "upgrade", "--order"]).arg(binary.order.to_string());
    shell.arg("--within").arg(binary.timeout.as_secs().max(1).to_string());
    shell.arg("--expect").arg(&binary.version).arg("--dir").arg(dir).arg(&binary.file);

    let status = shell.process_group(0).status()?;
    if status.success() {
        Ok(())
    } else {
        Err(std::io::Error::other(format!("the shell failed ({status})")))
    }
}
