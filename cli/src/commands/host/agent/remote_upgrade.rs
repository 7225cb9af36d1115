//! Programs that the group wants here: each is put in place by `agent upgrade`, as an operator would call it.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_daemon::{UpgradeBinary, UpgradeRecord};
use runyard_transport::task;
use tokio::sync::mpsc;

/// Takes the programs for the agent in a folder.
pub(super) fn take(dir: PathBuf) -> mpsc::Sender<UpgradeBinary> {
    let (send, mut programs) = mpsc::channel::<UpgradeBinary>(1);
    drop(task::spawn("upgrades", async move {
        while let Some(program) = programs.recv().await {
            let at = dir.clone();
            let begun = tokio::task::spawn_blocking(move || {
                begin(&at, &program).map_err(|error| (program.order, error))
            });
            if let Ok(Err((order, error))) = begun.await {
                let failed = format!("`runyard agent upgrade` can't be started: {error}");
                let noted = UpgradeRecord { order, done: false, failed }.note(&dir);
                tracing::warn!(order, %error, ?noted, "the upgrade did not begin");
            }
        }
    }));
    send
}

/// Has the upgrade done by a process that outlives this one. Nobody would bury it here once this process is another
/// program; so it is started by a shell, which ends at once.
fn begin(dir: &Path, program: &UpgradeBinary) -> std::io::Result<()> {
    let mut shell = Command::new("/bin/sh");
    // This very program, also when another one lies in its place by now. It is handed over, since nobody else may look for it
    // where the kernel has it (`privacy`).
    shell.stdin(File::open("/proc/self/exe")?);
    shell.args(["-c", r#"exec 3<&0; "$@" </dev/null >/dev/null &"#, "runyard-upgrade"]);
    shell.arg("/proc/self/fd/3");
    shell.args(["agent", "upgrade", "--order"]).arg(program.order.to_string());
    shell.arg("--within").arg(program.within.as_secs().max(1).to_string());
    shell.arg("--expect").arg(&program.version).arg("--dir").arg(dir).arg(&program.file);
    let ended = shell.process_group(0).status()?;
    match ended.success() {
        true => Ok(()),
        false => Err(std::io::Error::other(format!("the shell ended by {ended}"))),
    }
}
