//! `runyard login`: establishes trust in a cluster's CA, verifies a token, and saves both as a
//! context.

use std::io::IsTerminal;
use std::path::PathBuf;

use runyard_client::{
    Client, CommandContext, ConnectionConfig, parse_user_token, read_ca, retry, split_addresses,
    updated_addresses, updated_authorities,
};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;
use runyard_transport::token::UserToken;
use runyard_transport::{CaPin, ContextStore, CredentialsFile};
use runyard_types::Name;

use crate::commands::stdin;

/// Flags of `login`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Coordinator addresses, HOST:PORT[,HOST:PORT…]
    #[arg(value_name = "ADDRESS")]
    addresses: String,
    /// Fingerprint of the cluster's CA, as printed by `runyard server init`
    #[arg(
        long,
        value_name = "SHA256",
        required_unless_present = "ca_file",
        conflicts_with = "ca_file"
    )]
    pin: Option<String>,
    /// The cluster's CA certificate (PEM), instead of its fingerprint
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Name of the context
    #[arg(long, value_name = "NAME", default_value = "default")]
    name: String,
}

/// Runs `runyard login`. The token comes from `RUNYARD_TOKEN`, stdin or a prompt, never from argv.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let name =
        Name::new(&args.name).map_err(|error| CliError::usage(format!("--name: {error}")))?;
    let addresses = split_addresses(&args.addresses)?;
    let ca = match (&args.ca_file, &args.pin) {
        (Some(file), _) => read_ca(file)?,
        (None, Some(pin)) => {
            let pin: CaPin = pin
                .parse()
                .context(CliErrorKind::Usage, || "--pin is not a valid fingerprint".into())?;
            // The pin is verified in the TLS handshake, before the token is read or sent.
            vec![runyard_transport::fetch_ca(&addresses, pin).await?]
        }
        (None, None) => return Err(CliError::usage("either --pin or --ca-file is required")),
    };

    let token = obtain_token(env)?;
    let connection = ConnectionConfig {
        addresses: addresses.clone(),
        ca: ca.clone(),
        token: Some(token.clone()),
        origin: "the command line".into(),
        context: None,
        is_dev: false,
        is_stopped_dev: false,
    };
    let client = Client::connect(&connection, &env.project).await?;
    let status = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.status(v1::StatusRequest {}).await }
    })
    .await?;

    let contexts = ContextStore::at(&env.paths.config);
    let addresses = updated_addresses(&addresses, &status.peers);
    let ca = updated_authorities(&ca, &status.authorities_der);
    contexts.save(&name, &CredentialsFile { addresses, ca, token: Some(token) })?;
    contexts.set_current(&name)?;

    env.printer.note(&format!(
        "logged in as {}; switched to context `{name}`",
        escape_controls(&status.principal)
    ));
    env.printer.show_if_structured(&serde_json::json!({
        "context": name.to_string(), "principal": status.principal,
    }))?;
    if env.paths.local_config.is_some() {
        env.printer.note("(./.runyard/config.toml takes precedence in this directory)");
    }
    env.printer.suggest_command("runyard nodes ls");
    Ok(ExitOutcome::OK)
}

fn obtain_token(env: &CommandContext) -> Result<UserToken> {
    let text = match std::env::var("RUNYARD_TOKEN") {
        Ok(token) if !token.is_empty() => token,
        _ if std::io::stdin().is_terminal() => stdin::prompt_hidden(env, "the token")?,
        _ => stdin::text()?,
    };
    parse_user_token(&text)
        .map_err(|error| error.help("user tokens have the form runyard_ID_SECRET"))
}
