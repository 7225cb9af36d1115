//! Identifies builds of `runyard`: this one, and those that are offered to agents.

use std::path::Path;
use std::time::Duration;

use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};

/// The twelve-digit commit hash, with a `-dirty` suffix if tracked files were modified. Empty in
/// development builds.
pub(super) const COMMIT: &str = env!("RUNYARD_COMMIT");
/// What `runyard version` calls a build without the `host` feature.
pub(super) const CLIENT_BUILD: &str = "client";
pub(super) const FULL_BINARY_HELP: &str = "get the full binary from a Linux release, or build it with \
    `cargo install --path cli --locked`; see docs/guide/install.md";
/// Timeout for a binary to report its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `copy`, a copy of `original`, and returns its version. This also proves that it can run on
/// this host. A client build is a usage error, because it cannot run an agent.
pub(super) async fn probe_binary_version(copy: &Path, original: &Path) -> Result<String> {
    let error_message = || format!("failed to run `{}` on this host", original.display());
    let help = "check that it is a `runyard` binary for this platform, and that the OS is recent enough for it";
    let mut command = tokio::process::Command::new(copy);
    command.args(["version", "--client", "-o", "json"]).kill_on_drop(true);

    let output = tokio::time::timeout(VERSION_TIMEOUT, command.output())
        .await
        .map_err(|_| CliError::failed(error_message()).help(help))?
        .context(CliErrorKind::Failed, error_message)
        .map_err(|error| error.help(help))?;

    let document: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if document["client"]["build"] == CLIENT_BUILD {
        let message = format!("`{}` is the client build, which has no agent", original.display());
        return Err(CliError::usage(message).help(FULL_BINARY_HELP));
    }

    let version = document["client"]["version"].as_str();
    version.map(ToOwned::to_owned).ok_or_else(|| CliError::failed(error_message()).help(help))
}
