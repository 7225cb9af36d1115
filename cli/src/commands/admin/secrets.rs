//! `runyard secrets`: manages a project's secrets and rotates the key that encrypts them. Secrets
//! are passed to stages and cannot be read back.

use std::io::IsTerminal as _;

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_output::{Cell, Column, RenderOptions, Table, escape_controls};
use runyard_pipeline::SecretName;
use runyard_proto::v1;
use serde_json::json;

use super::dependents;
use crate::commands::list::{IndexedList, ListItem};
use crate::commands::stdin;

/// Arguments of `runyard secrets`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: SecretsCommand,
}

#[derive(Debug, clap::Subcommand)]
enum SecretsCommand {
    /// Set a project secret; the value is read from stdin or a prompt and is never shown again
    Set {
        /// Secret name, which is also the environment variable that stages see, such as HF_TOKEN
        name: String,
    },
    /// List the names of the project's secrets
    Ls,
    /// Remove a secret; stages and replicas that use it can no longer start
    Rm {
        /// Secret name, from `secrets ls`
        name: String,
    },
    /// Rotate the key that encrypts the whole cluster's secrets, CA keys and backups
    RotateKey,
}

/// Runs a `runyard secrets` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let dependents_of = |name: &str, is_removal| v1::ListDependentsRequest {
        project: env.project.clone(),
        secret: name.to_owned(),
        user: String::new(),
        is_removal,
    };
    match args.verb {
        SecretsCommand::Set { name } => {
            // Validate the name before prompting for the value.
            SecretName::new(&name).context(CliErrorKind::Usage, || "invalid secret name".into())?;
            let value = read_value(env, &name)?;

            let client = env.client().await?;
            let secret = client
                .write(|client| {
                    let (mut fleet, project) = (client.fleet(), env.project.clone());
                    let value = value.clone().into_bytes().into();
                    let request = v1::SetSecretRequest { project, name: name.clone(), value };
                    async move { fleet.set_secret(request).await }
                })
                .await?;

            let next_step = next_step(&secret);
            env.printer.show(&IndexedList { raft_index: 0, items: vec![secret] })?;
            if runyard_remote::is_source_variable(&name) {
                env.printer.note("remote inputs use this secret without any `secrets:` entry");
            }
            if !dependents::warn(env, &client, dependents_of(&name, /* is_removal */ false)).await {
                env.printer.suggest_command(&next_step);
            }
        }
        SecretsCommand::Ls => {
            let client = env.read_only_client().await?;
            let read = client.read(|client| {
                let (mut fleet, project) = (client.fleet(), client.project);
                async move { fleet.list_secrets(v1::ListSecretsRequest { project }).await }
            });
            let response = read.await?;
            env.printer.show(&IndexedList { raft_index: response.index, items: response.items })?;
        }
        SecretsCommand::Rm { name } => {
            let client = env.client().await?;
            dependents::warn(env, &client, dependents_of(&name, /* is_removal */ true)).await;
            env.confirm(&format!("remove secret {name} from project {}?", env.project))?;
            client
                .write(|client| {
                    let (mut fleet, project) = (client.fleet(), env.project.clone());
                    let request = v1::RemoveSecretRequest { project, name: name.clone() };
                    async move { fleet.remove_secret(request).await }
                })
                .await
                .map_err(|error| match error.kind {
                    CliErrorKind::NotFound => error.help("`runyard secrets ls` lists the secrets"),
                    _ => error,
                })?;

            env.printer.note(&format!("removed secret {name}"));
            env.printer.show_if_structured(&json!({ "name": name, "removed": true }))?;
        }
        SecretsCommand::RotateKey => {
            let client = env.client().await?;
            let rotated = client.write(|client| {
                let mut fleet = client.fleet();
                async move { fleet.rotate_sealing_key(v1::RotateSealingKeyRequest {}).await }
            });
            let key_id = rotated.await?.key;

            // The old key cannot decrypt backups made from now on.
            env.printer.warn(&format!(
                "the cluster's sealing key is now {key_id}; copy `sealing.key` from a coordinator's directory \
                 to a safe place again, because the old key cannot decrypt new backups"
            ));
            env.printer.show_if_structured(&json!({ "key": key_id }))?;
        }
    }
    Ok(ExitOutcome::OK)
}

/// Returns what to do after setting a secret. A repository's or a webhook's secret is refused in stages.
fn next_step(secret: &v1::SecretInfo) -> String {
    let name = escape_controls(&secret.name);
    if !secret.repository.is_empty() {
        let repository = escape_controls(&secret.repository);
        return format!(
            "repository {repository} uses this secret; check it with `runyard repos poll {repository}`"
        );
    }
    if secret.is_for_notify {
        return "`notify:` uses this secret from the next notification on".to_owned();
    }
    format!(
        "for stages, add `secrets: [{name}]` at the top of runyard.yaml and to each one that needs it; \
         for a repository's token, use only `runyard repos add URL --credential {name}`"
    )
}

/// Reads a secret's value from a prompt or stdin, and strips the trailing newline that an editor or
/// `echo` adds.
fn read_value(env: &CommandContext, name: &str) -> Result<String> {
    let mut value = if std::io::stdin().is_terminal() {
        stdin::prompt_hidden(env, &format!("the value of {name}"))?
    } else {
        stdin::text()?
    };

    let end = value.strip_suffix('\n').map(|text| text.strip_suffix('\r').unwrap_or(text).len());
    value.truncate(end.unwrap_or(value.len()));
    if value.is_empty() {
        return Err(CliError::usage("the secret is empty").help(format!(
            "use `runyard secrets set {name} < FILE`, or paste the value at the prompt"
        )));
    }
    Ok(value)
}

impl ListItem for v1::SecretInfo {
    const MESSAGE: &'static str = "SecretInfo";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn table(items: &[Self], options: &RenderOptions) -> Table {
        let columns = [
            Column::new("NAME"),
            Column::untruncated("SET"),
            Column::new("BY"),
            Column::new("REVISION"),
        ];
        let mut table = Table::new(columns, "No secrets.");
        for secret in items {
            table.row([
                Cell::new(&secret.name),
                Cell::time(options, secret.set_ms),
                Cell::new(&secret.set_by),
                Cell::new(secret.revision),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_secret_is_not_recommended_for_stages() {
        let secret = v1::SecretInfo { name: "GIT_TOKEN".into(), ..Default::default() };
        assert!(next_step(&secret).contains("`secrets: [GIT_TOKEN]`"));
        assert!(next_step(&secret).contains("--credential GIT_TOKEN"));

        let credential = v1::SecretInfo { repository: "churn".into(), ..secret.clone() };
        assert!(next_step(&credential).contains("`runyard repos poll churn`"));
        for reserved in [credential, v1::SecretInfo { is_for_notify: true, ..secret }] {
            assert!(!next_step(&reserved).contains("secrets: ["));
        }
    }
}
