//! `runyard config`: shows the effective settings and the source of each.

use runyard_client::{CliConfig, CommandContext};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table};
use serde_json::{Value, json};

/// Flags of `config`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: ConfigCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ConfigCommand {
    /// Show each setting with its value and source
    Explain,
}

/// Runs `runyard config`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let ConfigCommand::Explain = args.verb;
    env.printer.show(&SettingList(settings(env)?))?;
    Ok(ExitOutcome::OK)
}

/// A setting's effective value and its source.
#[derive(Debug, PartialEq, Eq)]
struct EffectiveSetting {
    name: &'static str,
    value: String,
    source: String,
}

/// Reads an environment variable. An empty one counts as unset.
fn var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the cluster's address and the token.
fn connection_settings(env: &CommandContext) -> Vec<EffectiveSetting> {
    let connection = match env.connection() {
        Ok(connection) => connection,
        Err(error) => {
            let value = format!("none: {}", error.message());
            return vec![EffectiveSetting { name: "address", value, source: String::new() }];
        }
    };

    let (global, config) = env.flags_and_config();
    let is_explicit_cluster = global.address.is_some()
        || var("RUNYARD_ADDRESS").is_some()
        || global.context.is_some()
        || var("RUNYARD_CONTEXT").is_some();
    let token_source = match (&global.token_file, var("RUNYARD_TOKEN")) {
        _ if connection.token.is_none() => String::new(),
        (Some(_), _) => "--token-file".to_owned(),
        // A cluster that a directory's config file names never gets `RUNYARD_TOKEN`.
        (None, Some(_)) if !config.has_folder_credentials || is_explicit_cluster => {
            "RUNYARD_TOKEN".to_owned()
        }
        _ => connection.origin.clone(),
    };

    let addresses = connection.addresses.join(",");
    let token = if connection.token.is_some() { "set (not shown)" } else { "none" };
    vec![
        EffectiveSetting { name: "address", value: addresses, source: connection.origin },
        EffectiveSetting { name: "token", value: token.to_owned(), source: token_source },
    ]
}

fn settings(env: &CommandContext) -> Result<Vec<EffectiveSetting>> {
    let (global, _) = env.flags_and_config();
    let user_file = env.paths.config.join("config.toml");
    let user = CliConfig::read(&user_file)?;
    let local_file = env.paths.local_config.as_ref().map(|local| local.join("config.toml"));
    let local = match &local_file {
        Some(file) => CliConfig::read(file)?,
        None => CliConfig::default(),
    };
    let local_source = local_file.map(|file| file.display().to_string()).unwrap_or_default();
    let user_source = user_file.display().to_string();

    // Precedence: flag, environment, the directory's config file, the user's config file, default.
    let resolve = |name,
                   flag: Option<String>,
                   flag_name: &str,
                   variable: &str,
                   key: fn(&CliConfig) -> Option<String>,
                   default: &str| {
        let candidates = [
            (flag, flag_name.to_owned()),
            (var(variable), variable.to_owned()),
            (key(&local), local_source.clone()),
            (key(&user), user_source.clone()),
        ];
        let first_set = candidates.into_iter().find_map(|(value, source)| Some((value?, source)));
        let (value, source) =
            first_set.unwrap_or_else(|| (default.to_owned(), "default".to_owned()));
        EffectiveSetting { name, value, source }
    };

    let mut settings = connection_settings(env);
    let credentials =
        |config: &CliConfig| config.credentials.as_ref().map(|file| file.display().to_string());
    settings.extend([
        resolve(
            "context",
            global.context.clone(),
            "--context",
            "RUNYARD_CONTEXT",
            |config| config.context.clone(),
            "",
        ),
        // Only a config file sets this: it has no flag, variable or default.
        resolve("credentials", None, "", "", credentials, ""),
        resolve(
            "ca",
            global.ca.as_ref().map(|file| file.display().to_string()),
            "--ca",
            "RUNYARD_CA",
            |_| None,
            "",
        ),
        match &env.project_context {
            Some(context) => EffectiveSetting {
                name: "project",
                value: env.project.clone(),
                source: format!("context `{context}`"),
            },
            None => resolve(
                "project",
                global.project.clone(),
                "--project",
                "RUNYARD_PROJECT",
                |config| config.project.clone(),
                "default",
            ),
        },
        resolve(
            "color",
            global.color.map(|choice| format!("{choice:?}").to_lowercase()),
            "--color",
            "RUNYARD_COLOR",
            |config| config.color.clone(),
            "auto",
        ),
        resolve(
            "progress",
            global.progress.map(|mode| format!("{mode:?}").to_lowercase()),
            "--progress",
            "RUNYARD_PROGRESS",
            |config| config.progress.clone(),
            "auto",
        ),
        resolve(
            "stale",
            global.stale.map(|stale| format!("{stale:?}").to_lowercase()),
            "--stale",
            "RUNYARD_STALE",
            |_| None,
            "auto",
        ),
    ]);
    settings.push(EffectiveSetting {
        name: "cache",
        value: env.paths.cache.display().to_string(),
        source: if var("XDG_CACHE_HOME").is_some() { "XDG_CACHE_HOME" } else { "default" }
            .to_owned(),
    });

    settings.retain(|setting| !setting.value.is_empty());
    Ok(settings)
}

struct SettingList(Vec<EffectiveSetting>);

impl Printable for SettingList {
    fn json(&self) -> Result<Value> {
        let items: Vec<Value> = self
            .0
            .iter()
            .map(|setting| {
                json!({ "name": setting.name, "value": setting.value, "from": setting.source })
            })
            .collect();
        // Lists carry the Raft index that they were read at. No coordinator was asked here.
        Ok(json!({ "index": 0, "items": items }))
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().map(|setting| setting.name.to_owned()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [Column::new("SETTING"), Column::new("VALUE"), Column::new("FROM")];
        let mut table = Table::new(columns, "");
        for setting in &self.0 {
            table.row([
                Cell::new(setting.name),
                Cell::new(&setting.value),
                Cell::new(&setting.source),
            ]);
        }
        table
    }
}
