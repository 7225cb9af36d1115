//! Resolves the cluster, project and output settings of a command.
//!
//! Precedence, highest first: flag, environment variable, `./.runyard/config.toml`, the user's
//! `config.toml`, the project that the context remembers, default.

use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{OutputFormat, Printer};
use runyard_proto::v1;
use runyard_transport::ContextStore;
use runyard_types::Name;

use crate::config::CliConfig;
use crate::connection::{ConnectionConfig, NO_CLUSTER_MESSAGE, remembered_project};
use crate::discovery::EndpointDiscovery;
use crate::options::{GlobalArgs, StaleChoice};
use crate::paths::CliPaths;
use crate::rpc::{Client, request_once};
use crate::workstation;

/// The resolved settings and the printer of one CLI command.
#[derive(Debug)]
pub struct CommandContext {
    pub printer: Printer,
    pub project: String,
    /// The context that supplied `project`, if no setting names one.
    pub project_context: Option<Name>,
    pub paths: CliPaths,
    /// When to accept reads that may be out of date.
    stale: StaleChoice,
    global: GlobalArgs,
    config: CliConfig,
    discovery: EndpointDiscovery,
}

impl CommandContext {
    /// Returns whether the command line names the project.
    pub fn has_project_flag(&self) -> bool {
        self.global.project.is_some()
    }

    /// Reads the environment and the config files. Does not connect to the cluster.
    pub fn new(global: &GlobalArgs) -> Result<Self> {
        let paths = CliPaths::from_environment();
        let config = CliConfig::load(&paths)?;
        let var = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());

        let color = match global.color {
            Some(color) => color,
            None => {
                parse_choice("RUNYARD_COLOR", var("RUNYARD_COLOR"), "color", config.color.clone())?
            }
        };
        let progress = match global.progress {
            Some(progress) => progress,
            None => parse_choice(
                "RUNYARD_PROGRESS",
                var("RUNYARD_PROGRESS"),
                "progress",
                config.progress.clone(),
            )?,
        };
        let stale = match global.stale {
            Some(stale) => stale,
            None => parse_choice("RUNYARD_STALE", var("RUNYARD_STALE"), "stale", None)?,
        };

        let configured = global
            .project
            .clone()
            .or_else(|| var("RUNYARD_PROJECT"))
            .or_else(|| config.project.clone());
        let (project_context, project) = match configured {
            Some(project) => (None, Some(project)),
            None => remembered_project(global, &config, &paths, &var).unzip(),
        };
        let project = project.unwrap_or_else(|| "default".into());
        runyard_types::ProjectName::new(&project)
            .map_err(|error| CliError::usage(error.to_string()))?;

        let printer = Printer::new(runyard_output::PrinterOptions {
            format: if global.json { Some(OutputFormat::Json) } else { global.output.clone() },
            quiet: global.quiet,
            raw: global.raw,
            color,
            progress,
        });
        Ok(Self {
            printer,
            project,
            project_context,
            paths,
            stale,
            global: global.clone(),
            config,
            discovery: Default::default(),
        })
    }

    /// Asks for confirmation before an irreversible action. Prompts only on a terminal, so scripts
    /// proceed without confirmation.
    pub fn confirm(&self, question: &str) -> Result<()> {
        use std::io::{IsTerminal as _, Write as _};

        let is_interactive = std::io::stdin().is_terminal() && self.printer.stderr_tty;
        if self.global.yes || !is_interactive {
            return Ok(());
        }
        self.check_prompt_allowed(question)?;

        let mut terminal = std::io::stderr().lock();
        // Write errors are ignored: without a prompt, no confirmation arrives.
        let _ = write!(terminal, "{} [y/N] ", runyard_output::escape_controls(question));
        let _ = terminal.flush();
        drop(terminal);

        let mut answer = String::new();
        std::io::stdin().read_line(&mut answer).map_err(|error| {
            CliError::failed("failed to read the confirmation from stdin").because(error)
        })?;
        match answer.trim().to_ascii_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(CliError::new(CliErrorKind::Cancelled, "cancelled; nothing was changed")
                .help("use --yes to skip the confirmation")),
        }
    }

    /// Checks that prompting is allowed. Fails under `--no-input`.
    pub fn check_prompt_allowed(&self, prompt: &str) -> Result<()> {
        if self.global.no_input {
            return Err(CliError::usage(format!("cannot prompt with --no-input: {prompt}"))
                .help("pass the value with a flag, an environment variable or stdin; use --yes to confirm"));
        }
        Ok(())
    }

    /// Returns the global flags and the settings from the config files, unmerged.
    pub fn flags_and_config(&self) -> (&GlobalArgs, &CliConfig) {
        (&self.global, &self.config)
    }

    /// Resolves the connection settings of the selected cluster.
    pub fn connection(&self) -> Result<ConnectionConfig> {
        ConnectionConfig::resolve(&self.global, &self.config, &self.paths, |name| {
            std::env::var(name).ok().filter(|value| !value.is_empty())
        })
    }

    /// Returns whether no flag, variable or file selects a cluster.
    pub fn has_no_cluster(&self) -> bool {
        self.connection().is_err_and(|error| error.message() == NO_CLUSTER_MESSAGE)
    }

    /// Returns whether the selected cluster is the user's workstation on this host, whose stages
    /// see the user's files.
    pub fn is_workstation(&self) -> bool {
        self.connection().is_ok_and(|connection| connection.is_workstation())
            && workstation::layout(&self.paths).credentials_file().exists()
    }

    /// Connects to the selected cluster and starts endpoint discovery.
    pub async fn client(&self) -> Result<Client> {
        let connection = self.connection()?;
        let client = Client::connect_with_retry(&connection, &self.project, &self.printer).await?;
        let context = connection.context.map(|name| (ContextStore::at(&self.paths.config), name));
        self.discovery.start(&client, connection.ca, context);
        if self.stale != StaleChoice::Now {
            return Ok(client);
        }

        // `--stale=now`: read from any coordinator, and report how old its state may be.
        let client = client.accepting_stale_reads();
        let status = request_once(client.fleet().status(v1::StatusRequest {})).await?;
        if status.age_ms > 0 {
            self.printer.set_staleness(/* reason_prefix */ "", status.age_ms);
        }
        Ok(client)
    }

    /// Called after a successful command. Waits briefly for discovered endpoints to be saved, and warns if
    /// the command went to a rehearsal or to a cluster that is too old.
    pub async fn finish_discovery(&self) {
        let Some(status) = self.discovery.finish().await else { return };
        if let Some(message) = crate::old_cluster::old_cluster_message(&status) {
            self.printer.warn(&format!("warning: {message}; it may have ignored some options"));
        }
        if status.rehearsal {
            self.printer.warn(
                "warning: this command went to a rehearsal of a restore, not to the live cluster",
            );
        }
    }

    /// Connects for a read-only command. Unless `--stale=never` is given, the client falls back to
    /// stale reads when the cluster has no leader.
    pub async fn read_only_client(&self) -> Result<Client> {
        let client = self.client().await?;
        Ok(match self.stale {
            StaleChoice::Auto => client.with_stale_fallback(&self.printer),
            StaleChoice::Now | StaleChoice::Never => client,
        })
    }
}

/// Parses an enum setting from the environment or else from a config file. Returns the default if
/// neither sets it.
fn parse_choice<T: clap::ValueEnum + Default>(
    variable: &str,
    from_environment: Option<String>,
    key: &str,
    from_file: Option<String>,
) -> Result<T> {
    let (setting_name, text) = match (from_environment, from_file) {
        (Some(text), _) => (variable, text),
        (None, Some(text)) => (key, text),
        (None, None) => return Ok(T::default()),
    };

    T::from_str(&text, /* ignore_case */ true).map_err(|_| {
        let values: Vec<String> = T::value_variants()
            .iter()
            .filter_map(|value| Some(value.to_possible_value()?.get_name().to_owned()))
            .collect();
        CliError::usage(format!("invalid value `{text}` for {setting_name}"))
            .help(format!("possible values: {}", values.join(", ")))
    })
}
