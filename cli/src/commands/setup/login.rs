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
use rustls::pki_types::CertificateDer;

use super::sso_login::SsoLogin;
use crate::commands::admin::user::format_grants;
use crate::commands::projects::has_role_in;
use crate::commands::stdin;

/// Flags of `login`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Coordinator addresses, HOST:PORT[,HOST:PORT…]; without them, logs in to a saved context again
    #[arg(value_name = "ADDRESS")]
    addresses: Option<String>,
    /// Fingerprint of the cluster's CA, as printed by `runyard server init`
    #[arg(long, value_name = "SHA256", requires = "addresses", conflicts_with = "ca_file")]
    pin: Option<String>,
    /// The cluster's CA certificate (PEM), instead of its fingerprint
    #[arg(long, value_name = "FILE", requires = "addresses")]
    ca_file: Option<PathBuf>,
    /// Name of the context; without this and ADDRESS, the current context is used [default: default]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Use single sign-on even if RUNYARD_TOKEN is set or stdin is not a terminal
    #[arg(long)]
    sso: bool,
}

/// Runs `runyard login`. The token comes from `RUNYARD_TOKEN`, stdin, a prompt or single sign-on, never
/// from argv.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let contexts = ContextStore::at(&env.paths.config);
    let (name, addresses, ca) = if let Some(addresses) = &args.addresses {
        let name = Name::new(args.name.as_deref().unwrap_or("default"))
            .map_err(|error| CliError::usage(format!("--name: {error}")))?;
        let addresses = split_addresses(addresses)?;
        let ca = trusted_ca(&args, &addresses).await?;
        (name, addresses, ca)
    } else {
        let (global, config) = env.flags_and_config();
        let variable = std::env::var("RUNYARD_CONTEXT").ok();
        let chosen = chosen_context([&args.name, &global.context, &variable, &config.context]);
        let name = match chosen {
            Some(name) => Name::new(name)
                .map_err(|error| CliError::usage(format!("invalid context name: {error}")))?,
            None => contexts.current()?.ok_or_else(|| {
                CliError::usage("the first login needs the cluster's address")
                    .help("run `runyard login HOST:PORT --pin SHA256`")
            })?,
        };
        let saved = contexts.load(&name)?;
        (name, saved.addresses, saved.ca)
    };

    let mut connection = ConnectionConfig {
        addresses: addresses.clone(),
        ca: ca.clone(),
        token: None,
        origin: "the command line".into(),
        context: None,
        is_dev: false,
        is_stopped_dev: false,
    };
    let token = obtain_token(env, &connection, args.sso).await?;
    connection.token = Some(token.clone());
    let client = Client::connect(&connection, &env.project).await?;
    let status = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.status(v1::StatusRequest {}).await }
    })
    .await?;

    let is_same_cluster =
        contexts.load(&name).is_ok_and(|old| old.ca.iter().any(|it| ca.contains(it)));
    let previous = contexts.project(&name).filter(|_| is_same_cluster).map(|it| it.to_string());
    let (flags, _) = env.flags_and_config();
    let project = flags.project.clone().or_else(|| implied_project(previous, &status.grants));

    let addresses = updated_addresses(&addresses, &status.peers);
    let ca = updated_authorities(&ca, &status.authorities_der);
    contexts.save(&name, &CredentialsFile { addresses, ca, token: Some(token) })?;
    contexts.set_current(&name)?;

    env.printer.note(&format!(
        "logged in as {}; switched to context `{name}`",
        escape_controls(&status.principal)
    ));
    match &project {
        Some(project) => remember_project(env, &name, project)?,
        None => contexts.set_project(&name, None)?,
    }
    let project = project.or_else(|| configured_project(env)).unwrap_or_else(|| "default".into());
    if !status.grants.is_empty() && !has_role_in(&status.grants, &project) {
        env.printer.warn(&format!(
            "warning: you have no role in project {project}, but are {}; choose a project with \
             `runyard context use {name} --project NAME`",
            escape_controls(&format_grants(&status.grants))
        ));
    }
    env.printer.show_if_structured(&serde_json::json!({
        "context": name.to_string(), "principal": status.principal,
    }))?;
    if env.paths.local_config.is_some() {
        env.printer.note("(./.runyard/config.toml takes precedence in this directory)");
    }
    env.printer.suggest_command("runyard nodes ls");
    Ok(ExitOutcome::OK)
}

/// Returns the project of a login without `--project`: the previous one while the user has a role there,
/// or else the user's only one.
fn implied_project(previous: Option<String>, grants: &[v1::Grant]) -> Option<String> {
    previous.filter(|project| has_role_in(grants, project)).or_else(|| match grants {
        [only] if !only.project.is_empty() => Some(only.project.clone()),
        _ => None,
    })
}

/// Makes `project` the default of the commands that use `context`.
pub(super) fn remember_project(env: &CommandContext, context: &Name, project: &str) -> Result<()> {
    ContextStore::at(&env.paths.config).set_project(context, Some(project))?;
    env.printer.note(&format!("context `{context}` uses project {}", escape_controls(project)));
    if let Some(other) = configured_project(env).filter(|other| other != project) {
        env.printer.warn(&format!(
            "warning: the setting of project {} takes precedence; see `runyard config explain`",
            escape_controls(&other)
        ));
    }
    Ok(())
}

/// Returns the project that the environment or a config file sets.
fn configured_project(env: &CommandContext) -> Option<String> {
    let (_, config) = env.flags_and_config();
    let variable = std::env::var("RUNYARD_PROJECT").ok().filter(|name| !name.is_empty());
    variable.or_else(|| config.project.clone())
}

/// Returns the first setting that names a context. A token must go to the cluster that other commands use.
fn chosen_context(settings: [&Option<String>; 4]) -> Option<&str> {
    settings.into_iter().flatten().map(String::as_str).find(|name| !name.is_empty())
}

async fn trusted_ca(args: &Args, addresses: &[String]) -> Result<Vec<CertificateDer<'static>>> {
    match (&args.ca_file, &args.pin) {
        (Some(file), _) => read_ca(file),
        (None, Some(pin)) => {
            let pin: CaPin = pin
                .parse()
                .context(CliErrorKind::Usage, || "--pin is not a valid fingerprint".into())?;
            // The pin is verified in the TLS handshake, before the token is read or sent.
            Ok(vec![runyard_transport::fetch_ca(addresses, pin).await?])
        }
        (None, None) => Err(CliError::usage("either --pin or --ca-file is required")
            .help("`runyard cert ls` shows the fingerprint to anyone who is logged in")),
    }
}

async fn obtain_token(
    env: &CommandContext,
    connection: &ConnectionConfig,
    requires_sso: bool,
) -> Result<UserToken> {
    let begin_sso = || {
        Box::pin(
            async move { SsoLogin::begin(Client::connect(connection, &env.project).await?).await },
        )
    };
    if requires_sso {
        return begin_sso().await?.finish(env).await;
    }

    let text = match std::env::var("RUNYARD_TOKEN") {
        Ok(token) if !token.is_empty() => token,
        _ if std::io::stdin().is_terminal() => match begin_sso().await {
            Ok(login) => return login.finish(env).await,
            Err(error) if error.kind == CliErrorKind::Unreachable => return Err(error),
            // The cluster has no single sign-on.
            Err(_) => stdin::prompt_hidden(env, "the token")?,
        },
        _ => stdin::text()?,
    };
    parse_user_token(&text).map_err(|error| {
        error.help("user tokens have the form runyard_ID_SECRET; for single sign-on, add --sso")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_uses_the_first_context_that_is_named() {
        let [empty, prod, lab] = ["", "prod", "lab"].map(|name| Some(name.to_owned()));
        assert_eq!(chosen_context([&None, &prod, &lab, &lab]), Some("prod"));
        assert_eq!(chosen_context([&None, &None, &empty, &lab]), Some("lab"));
        assert_eq!(chosen_context([&None, &None, &empty, &None]), None);
    }
}
