//! Points the CLI at the dev cluster: through `.runyard/config.toml` in this directory, and through
//! the `dev` context anywhere else.

use std::path::Path;

use runyard_client::CommandContext;
use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use runyard_transport::{ContextStore, CredentialsFile};
use runyard_types::Name;

use super::handle::DevClusterHandle;

/// The first line of a config file that `runyard dev` wrote and may therefore replace.
const GENERATED_HEADER: &str = "# Written by `runyard dev`.";

/// Writes the configuration that makes commands in and below the working directory use the dev
/// cluster.
pub(super) async fn write(handle: &DevClusterHandle, env: &CommandContext) -> Result<()> {
    let credentials = handle.with(|cluster| cluster.layout().credentials_file()).await?;
    write_folder_config(Path::new(""), &credentials, env)?;

    if let Err(error) = save_context("dev", &credentials, env) {
        // Not fatal: with a read-only home directory, the local config file still works.
        env.printer.warn(&format!("warning: failed to save context `dev`: {}", error.message()));
    }
    Ok(())
}

/// Saves the file `credentials` as the context `name`.
pub(super) fn save_context(name: &str, credentials: &Path, env: &CommandContext) -> Result<Name> {
    let name = Name::new(name).context(CliErrorKind::Internal, || "invalid context name".into())?;
    ContextStore::at(&env.paths.config).save(&name, &CredentialsFile::load(credentials)?)?;
    Ok(name)
}

/// Makes commands in and below `dir` use the cluster of the file `credentials`.
pub(crate) fn write_folder_config(
    dir: &Path,
    credentials: &Path,
    env: &CommandContext,
) -> Result<()> {
    let folder = &dir.join(".runyard");
    let error_message = || "failed to write `.runyard/config.toml`".to_owned();
    fs_err::create_dir_all(folder).context(CliErrorKind::Failed, error_message)?;

    // Nothing under `.runyard` should be committed.
    let ignore = folder.join(".gitignore");
    if !ignore.exists() {
        fs_err::write(&ignore, "*\n").context(CliErrorKind::Failed, error_message)?;
    }

    let config = folder.join("config.toml");
    let text = toml::to_string(&toml::Table::from_iter([(
        "credentials".to_owned(),
        toml::Value::String(credentials.display().to_string()),
    )]))
    .context(CliErrorKind::Internal, error_message)?;
    match fs_err::read_to_string(&config) {
        Ok(existing) if !existing.starts_with(GENERATED_HEADER) => {
            env.printer.warn(
                "`.runyard/config.toml` was not written by `runyard dev` and was left unchanged; use \
                 `--context dev` to connect to this cluster",
            );
        }
        _ => fs_err::write(&config, format!("{GENERATED_HEADER}\n{text}"))
            .context(CliErrorKind::Failed, error_message)?,
    }
    Ok(())
}
