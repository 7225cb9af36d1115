//! `runyard deploy keys`: creates, lists and removes a deployment's API keys.

use runyard_client::{Client, CommandContext};
use runyard_errors::Result;
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, json_of};
use runyard_proto::v1;
use runyard_transport::RequestKey;
use runyard_types::{Digest, DurationMs};
use serde_json::{Value, json};

/// The periods of a rate limit, in milliseconds.
const PERIODS: [(&str, u64); 4] =
    [("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

#[derive(Debug, clap::Subcommand)]
pub(super) enum KeysCommand {
    /// Create a key and print it; from then on, every request needs a key
    Add(NewKey),
    /// List a deployment's keys
    Ls {
        /// Deployment name
        deployment: String,
    },
    /// Revoke a key
    Rm {
        /// Deployment name
        deployment: String,
        /// Key name
        name: String,
    },
    /// Remove all keys and accept requests without one
    Disable {
        /// Deployment name
        deployment: String,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct NewKey {
    /// Deployment name
    deployment: String,
    /// Key name, such as that of the client that will use it
    name: String,
    /// Requests that each gateway accepts, per s, m, h or d, e.g. 100/s
    #[arg(long, value_name = "N/PERIOD", value_parser = parse_rate)]
    rate: Option<v1::RateLimit>,
    /// Allow a deployment that does not exist yet, so that it is never open
    #[arg(long)]
    before_deploy: bool,
}

pub(super) async fn run(env: &CommandContext, client: &Client, command: KeysCommand) -> Result<()> {
    let project = client.project.clone();
    let keys = match command {
        KeysCommand::Add(key) => return add(env, client, key).await,
        KeysCommand::Ls { deployment } => {
            let request = &v1::ApiKeysRequest { project, deployment };
            client
                .read(|client| async move { client.models().list_api_keys(request.clone()).await })
                .await?
        }
        KeysCommand::Rm { deployment, name } => {
            let request = &v1::RemoveApiKeyRequest { project, deployment, name };
            client
                .write(
                    |client| async move { client.models().remove_api_key(request.clone()).await },
                )
                .await?
        }
        KeysCommand::Disable { deployment } => {
            env.confirm(&format!("remove all keys of {deployment} and let anyone call it?"))?;
            let request = &v1::ApiKeysRequest { project, deployment };
            client
                .write(
                    |client| async move { client.models().disable_api_keys(request.clone()).await },
                )
                .await?
        }
    };
    env.printer.show(&KeyList(keys))
}

async fn add(env: &CommandContext, client: &Client, new: NewKey) -> Result<()> {
    let NewKey { deployment, name, rate, before_deploy } = new;
    confirm_replacing_kept_keys(env, client, &deployment).await?;

    // A request key is used only as a source of random bytes.
    let key = format!("ryk_{}", RequestKey::generate().digest());
    let request = &v1::AddApiKeyRequest {
        project: client.project.clone(),
        deployment: deployment.clone(),
        name: name.clone(),
        // The key itself never leaves this machine.
        digest: Digest::of(key.as_bytes()).to_string(),
        rate,
        before_deploy,
    };
    client
        .write(|client| async move { client.models().add_api_key(request.clone()).await })
        .await?;

    if env.printer.is_structured_format() {
        env.printer
            .show_if_structured(&json!({ "deployment": deployment, "name": name, "key": key }))?;
    } else {
        env.printer.write_stdout(format!("{key}\n").as_bytes())?;
    }
    env.printer.note(&format!(
        "the key is shown only once; requests to {deployment} now need `Authorization: Bearer KEY`"
    ));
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
            "The new key replaces all keys of {deployment} that gateways have kept across a restore. \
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

struct KeyList(v1::ApiKeys);

impl Printable for KeyList {
    fn json(&self) -> Result<Value> {
        json_of("ApiKeys", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.items.iter().map(|key| key.name.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let kept = format!(
            "A restore has lost the keys, but the gateways on {} still ask for them. Any other gateway \
             is open.\nReplace them all with `runyard deploy keys add`, or open the deployment with \
             `runyard deploy keys disable`.",
            self.0.gateways_keeping_keys.join(", ")
        );
        let empty_message = if !self.0.gateways_keeping_keys.is_empty() {
            kept.as_str()
        } else if self.0.required {
            "No keys, so every request is refused; add one, or use `runyard deploy keys disable`."
        } else {
            "No keys; the deployment is open to every client."
        };

        let mut table =
            Table::new(["NAME", "RATE", "CREATED BY", "AGE"].map(Column::new), empty_message);
        for key in &self.0.items {
            table.row([
                Cell::new(&key.name),
                Cell::new(key.rate.map_or("unlimited".to_owned(), describe_rate)),
                Cell::new(&key.principal),
                Cell::age(options, key.created_ms),
            ]);
        }
        table
    }
}
