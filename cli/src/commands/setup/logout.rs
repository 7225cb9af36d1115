//! `runyard logout`: removes a context and its token from this machine.

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_transport::ContextStore;
use runyard_types::Name;

/// Flags of `logout`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The context to remove [default: the current one]
    name: Option<String>,
}

/// Runs `runyard logout`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let contexts = ContextStore::at(&env.paths.config);
    let name = match args.name {
        Some(name) => Name::new(&name).map_err(|error| CliError::usage(error.to_string()))?,
        None => contexts.current()?.ok_or_else(|| CliError::not_found("you are not logged in"))?,
    };
    contexts.remove(&name)?;

    env.printer
        .note(&format!("removed context `{name}`; its token remains valid until it is revoked"));
    env.printer.show_if_structured(
        &serde_json::json!({ "context": name.to_string(), "forgotten": true }),
    )?;
    env.printer.suggest_command("runyard context ls");
    Ok(ExitOutcome::OK)
}
