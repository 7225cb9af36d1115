//! `runyard deploy keys`: creates, lists and removes the API keys of a deployment or a project.

use runyard_client::{Client, CommandContext};
use runyard_errors::Result;
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, json_of};
use runyard_proto::v1::{self, ApiKeys};
use runyard_transport::RequestKey;
use runyard_types::{API_KEY_PREFIX, Digest, DurationMs};
use serde_json::{Value, json};

/// The periods of a rate limit, in milliseconds.
const PERIODS: [(&str, u64); 4] =
    [("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

#[derive(Debug, clap::Subcommand)]
pub(super) enum KeysCommand {
    /// Create a key and print it; from then on every request needs one, unless the deployment is public
    Add(NewKey),
    /// List the keys that may call a deployment
    Ls {
        /// Deployment name [default: only the project-wide keys]
        deployment: Option<String>,
    },
    /// Revoke a key
    Rm(KeyName),
    /// Refuse requests without a key, such as a project-wide one
    Require {
        /// Deployment name
        deployment: String,
        /// Allow a deployment that does not exist yet, so that it is never open
        #[arg(long)]
        before_deploy: bool,
    },
    /// Remove all keys; a gateway on loopback then needs none
    Disable {
        /// Deployment name
        deployment: String,
    },
}

#[derive(Debug, clap::Args)]
#[command(allow_missing_positional = true)]
pub(super) struct KeyName {
    /// Deployment name
    #[arg(required_unless_present = "project_wide")]
    deployment: Option<String>,
    /// Key name, such as that of the client that uses it
    name: String,
    /// The key is for all of the project's deployments, instead of one. It closes none that is open
    #[arg(long, conflicts_with = "deployment")]
    project_wide: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct NewKey {
    #[command(flatten)]
    key: KeyName,
    /// Requests that each gateway accepts, per s, m, h or d, e.g. 100/s
    #[arg(long, value_name = "N/PERIOD", value_parser = parse_rate)]
    rate: Option<v1::RateLimit>,
    /// Allow a deployment that does not exist yet, so that it is never open
    #[arg(long, conflicts_with = "project_wide")]
    before_deploy: bool,
}

pub(super) async fn run(env: &CommandContext, client: &Client, command: KeysCommand) -> Result<()> {
    let project = client.project.clone();
    let is_project_wide = matches!(
        command,
        KeysCommand::Ls { deployment: None } | KeysCommand::Rm(KeyName { project_wide: true, .. })
    );
    let keys = match command {
        KeysCommand::Add(key) => return add(env, client, key).await,
        KeysCommand::Ls { deployment } => {
            let deployment = deployment.unwrap_or_default();
            let request = &v1::ApiKeysRequest { project, deployment };
            client
                .read(|client| async move { client.models().list_api_keys(request.clone()).await })
                .await?
        }
        KeysCommand::Rm(KeyName { deployment, name, project_wide }) => {
            let deployment = deployment.unwrap_or_default();
            let request = &v1::RemoveApiKeyRequest { project, deployment, name, project_wide };
            client
                .write(
                    |client| async move { client.models().remove_api_key(request.clone()).await },
                )
                .await?
        }
        KeysCommand::Require { deployment, before_deploy } => {
            confirm_replacing_kept_keys(env, client, &deployment).await?;
            let request = &v1::RequireApiKeysRequest { project, deployment, before_deploy };
            client
                .write(
                    |client| async move { client.models().require_api_keys(request.clone()).await },
                )
                .await?
        }
        KeysCommand::Disable { deployment } => {
            env.confirm(&format!("remove all keys of {deployment}?"))?;
            let request = &v1::ApiKeysRequest { project, deployment };
            client
                .write(
                    |client| async move { client.models().disable_api_keys(request.clone()).await },
                )
                .await?
        }
    };
    let keys = KeyList { keys, is_project_wide };
    env.printer.show(&keys)?;
    // Without rows, the table itself says who has access.
    match (keys.keys.project_keys.is_empty(), is_project_wide) {
        (false, true) => note_open_deployments(env, &keys.keys),
        (false, false) if !keys.keys.required => env.printer.note(&keys.describe_access()),
        _ => {}
    }
    Ok(())
}

fn note_open_deployments(env: &CommandContext, keys: &ApiKeys) {
    if let Some(first) = keys.open_deployments.first() {
        env.printer.note(&format!(
            "a project-wide key closes no deployment, so these still answer without a key: {}; close \
             one with `runyard deploy keys require {first}`",
            keys.open_deployments.join(", ")
        ));
    }
}

async fn add(env: &CommandContext, client: &Client, new: NewKey) -> Result<()> {
    let NewKey { key: KeyName { deployment, name, project_wide }, rate, before_deploy } = new;
    let deployment = deployment.unwrap_or_default();
    confirm_replacing_kept_keys(env, client, &deployment).await?;

    // A request key is used only as a source of random bytes.
    let key = format!("{API_KEY_PREFIX}{}", RequestKey::generate().digest());
    let request = &v1::AddApiKeyRequest {
        project: client.project.clone(),
        deployment: deployment.clone(),
        name: name.clone(),
        // The key itself never leaves this machine.
        digest: Digest::of(key.as_bytes()).to_string(),
        rate,
        before_deploy,
        project_wide,
    };
    let keys = client
        .write(|client| async move { client.models().add_api_key(request.clone()).await })
        .await?;

    if env.printer.is_structured_format() {
        env.printer
            .show_if_structured(&json!({ "deployment": deployment, "name": name, "key": key }))?;
    } else {
        env.printer.write_stdout(format!("{key}\n").as_bytes())?;
    }
    if project_wide {
        env.printer.note(&format!(
            "the key is shown only once; it may call every deployment of project {}, also later ones",
            client.project
        ));
        note_open_deployments(env, &keys);
    } else if keys.is_public {
        env.printer.note(&format!(
            "the key is shown only once; {deployment} stays public, so only its labels need it"
        ));
    } else {
        env.printer.note(&format!(
            "the key is shown only once; requests to {deployment} now need `Authorization: Bearer KEY`"
        ));
    }
    Ok(())
}

/// Warns if the new key will lock out the clients of keys that gateways have kept across a restore.
async fn confirm_replacing_kept_keys(
    env: &CommandContext,
    client: &Client,
    deployment: &str,
) -> Result<()> {
    let request =
        &v1::ApiKeysRequest { project: client.project.clone(), deployment: deployment.to_owned() };
    let listed = client
        .read(|client| async move { client.models().list_api_keys(request.clone()).await })
        .await;

    // The deployment need not exist yet, and the addition reports other errors.
    if listed.is_ok_and(|keys| !keys.gateways_keeping_keys.is_empty()) {
        env.printer.warn(&format!(
            "This replaces all keys of {deployment} that gateways have kept across a restore. \
             Their clients get 401 until they have a new key."
        ));
        env.confirm("replace the kept keys?")?;
    }
    Ok(())
}

fn parse_rate(text: &str) -> std::result::Result<v1::RateLimit, String> {
    let rate = text.split_once('/').and_then(|(count, unit)| {
        let requests = count.parse().ok().filter(|count| *count > 0)?;
        let &(_, period_ms) = PERIODS.iter().find(|(name, _)| *name == unit)?;
        Some(v1::RateLimit { requests, period_ms })
    });
    rate.ok_or_else(|| "expected a positive number per s, m, h or d, such as 100/s".to_owned())
}

fn describe_rate(rate: v1::RateLimit) -> String {
    match PERIODS.iter().find(|(_, period_ms)| *period_ms == rate.period_ms) {
        Some((unit, _)) => format!("{}/{unit}", rate.requests),
        None => format!("{} per {}", rate.requests, DurationMs(rate.period_ms)),
    }
}

struct KeyList {
    keys: ApiKeys,
    /// The list is not about one deployment.
    is_project_wide: bool,
}

impl KeyList {
    /// Says who may call a deployment that has no keys of its own.
    fn describe_access(&self) -> String {
        if self.is_project_wide {
            "The project has no project-wide keys; name a deployment to list its keys.".to_owned()
        } else if !self.keys.gateways_keeping_keys.is_empty() {
            format!(
                "A restore has lost the keys, but the gateways on {} still ask for them. No other gateway \
                 knows them.\nReplace them all with `runyard deploy keys add`, or remove them with \
                 `runyard deploy keys disable`.",
                self.keys.gateways_keeping_keys.join(", ")
            )
        } else if self.keys.is_public {
            "The deployment is public; only labels from other hosts need a key.".to_owned()
        } else if self.keys.required {
            "No keys, so requests are refused; add one, or write `public: true` in the deploy stage."
                .to_owned()
        } else if self.keys.project_keys.is_empty() {
            "No keys; the deployment is open to every client of its gateways.".to_owned()
        } else {
            "The deployment is open to every client; close it with `runyard deploy keys require`."
                .to_owned()
        }
    }
}

impl Printable for KeyList {
    fn json(&self) -> Result<Value> {
        json_of("ApiKeys", &self.keys)
    }

    fn names(&self) -> Vec<String> {
        let keys = if self.is_project_wide { &self.keys.project_keys } else { &self.keys.items };
        keys.iter().map(|key| key.name.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let has_scopes = !self.is_project_wide && !self.keys.project_keys.is_empty();
        let headers = ["NAME", "RATE", "CREATED BY", "AGE"].into_iter();
        let columns =
            headers.chain(has_scopes.then_some("SCOPE")).map(Column::new).collect::<Vec<_>>();
        let mut table = Table::new(columns, self.describe_access());
        for (keys, scope) in
            [(&self.keys.items, "deployment"), (&self.keys.project_keys, "project")]
        {
            for key in keys {
                let cells = [
                    Cell::new(&key.name),
                    Cell::new(key.rate.map_or("unlimited".to_owned(), describe_rate)),
                    Cell::new(&key.principal),
                    Cell::age(options, key.created_ms),
                ];
                table.row(
                    cells
                        .into_iter()
                        .chain(has_scopes.then(|| Cell::new(scope)))
                        .collect::<Vec<_>>(),
                );
            }
        }
        table
    }
}
