//! Compares the objects in a bucket with their manifest, in a child process. Like a built-in stage, it
//! has the stage's user, and the project's secrets are its only credentials.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::process::Stdio;

use runyard_remote::{ObjectChange, RemoteClient, RemoteErrorKind, RemoteManifest};
use runyard_runtime::Account;
use runyard_runtime::workspace::host_environment;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;

/// The argument that makes the binary check objects. It reads a line with the credentials and then the
/// manifest from stdin, and writes the verdict to stdout.
pub const OBJECT_CHECK_VERB: &str = "__check-objects";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ObjectVerdict {
    Unchanged,
    /// Some objects have changed, but can still be read by version. Holds the name of one.
    Superseded(String),
    /// Some objects were written again, and have their pinned content. Holds the name of one.
    Rewritten(String),
    /// The pinned content of an object is gone. Holds the cause.
    Lost(String),
    /// The check failed, and may work later. Holds the cause.
    Unavailable(String),
    /// The check is not possible, as with wrong credentials. Holds the cause.
    Unknown(String),
}

/// Checks the objects of `manifest` in a child process, which is killed if the future is dropped.
pub(crate) async fn check_objects(
    mut manifest: tokio::fs::File,
    credentials: &[(String, String)],
    account: Option<&Account>,
) -> io::Result<ObjectVerdict> {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg(OBJECT_CHECK_VERB).env_clear().envs(host_environment().iter().cloned());
    command.current_dir("/").stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    if let Some(account) = account {
        command.uid(account.user.uid).gid(account.user.gid);
    }

    let mut child = command.spawn()?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    stdin.write_all(&serde_json::to_vec(credentials)?).await?;
    stdin.write_all(b"\n").await?;
    tokio::io::copy(&mut manifest, &mut stdin).await?;
    drop(stdin);

    let output = child.wait_with_output().await?;
    serde_json::from_slice(&output.stdout)
        .map_err(|_| io::Error::other(format!("the check ended with {}", output.status)))
}

/// Does the work of the child process, and returns its exit status.
pub fn object_check_main() -> u8 {
    let verdict = check_stdin().unwrap_or_else(|error| ObjectVerdict::Unknown(error.to_string()));
    u8::from(serde_json::to_writer(io::stdout(), &verdict).is_err())
}

fn check_stdin() -> io::Result<ObjectVerdict> {
    let (mut credentials, mut manifest) = (String::new(), Vec::new());
    io::stdin().read_line(&mut credentials)?;
    io::stdin().read_to_end(&mut manifest)?;
    let credentials: Vec<(String, String)> = serde_json::from_str(&credentials)?;
    let credentials = BTreeMap::from_iter(credentials);
    let manifest = RemoteManifest::from_bytes(&manifest).map_err(io::Error::other)?;
    // Only a worker's mount inputs are checked against the agent's allowlist.
    if !manifest.source.starts_with("s3://") {
        return Err(io::Error::other("the manifest is not of a bucket"));
    }

    let client = RemoteClient::new(move |name| credentials.get(name).cloned());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(match runtime.block_on(client.find_change(&manifest)) {
        Ok(None) => ObjectVerdict::Unchanged,
        Ok(Some(ObjectChange::Superseded(name))) => ObjectVerdict::Superseded(name),
        Ok(Some(ObjectChange::Rewritten(name))) => ObjectVerdict::Rewritten(name),
        Err(error)
            if matches!(error.kind(), RemoteErrorKind::Changed | RemoteErrorKind::NotFound) =>
        {
            ObjectVerdict::Lost(error.cause().to_owned())
        }
        Err(error) if error.is_transient() => ObjectVerdict::Unavailable(error.cause().to_owned()),
        Err(error) => ObjectVerdict::Unknown(error.cause().to_owned()),
    })
}
