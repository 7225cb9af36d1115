//! `runyard repos`: connects git repositories, whose pushes, pull requests and schedules start runs.

mod settings;
#[cfg(test)]
mod tests;
mod view;

use std::path::Path;
use std::time::Duration;

use runyard_client::{Client, CommandContext, retry};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::settings::SettingsArgs;
use self::view::{RepositoryView, first_problem, webhook_url};
use crate::commands::list::IndexedList;

/// Number of trigger decisions (why a commit did or did not start a run) shown by default.
const DECISIONS_SHOWN: usize = 20;
/// How long `add` and `poll` wait for a poll that outlasts their request, such as a large first fetch.
const POLL_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `runyard repos`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: ReposCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ReposCommand {
    /// Connect a repository, and start a run for the head of its default branch
    Add {
        /// Clone URL (https or ssh), or a path on the coordinators
        url: String,
        /// Name of the repository in Runyard [default: the last part of the URL]
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Change the settings of a repository
    ///
    /// Only the given flags change. A repeatable flag replaces its whole list. An empty value, such
    /// as `--release ""` or `--webhook-secret ""`, clears a setting or restores its default.
    Set {
        /// Repository name, from `repos ls`
        name: String,
        /// Clone URL (https or ssh), or a path on the coordinators
        #[arg(long)]
        url: Option<String>,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// List the project's repositories
    Ls,
    /// Show a repository, and why recent commits did or did not start a run
    Get {
        /// Repository name, from `repos ls`
        name: String,
        /// Show at most N decisions; 0 shows all [default: 20 in a table or Markdown, otherwise all]
        #[arg(short = 'n', long, value_name = "N")]
        limit: Option<usize>,
    },
    /// Check a repository for new commits now (exit code 1: it has problems)
    Poll {
        /// Repository name, from `repos ls`
        name: String,
    },
    /// Stop starting runs for a repository; runs that have started continue
    Pause {
        /// Repository name, from `repos ls`
        name: String,
    },
    /// Start runs for a paused repository again
    Resume {
        /// Repository name, from `repos ls`
        name: String,
    },
    /// Disconnect a repository; its runs and secrets stay
    Rm {
        /// Repository name, from `repos ls`
        name: String,
    },
}

/// Runs a `runyard repos` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let result = match args.verb {
        ReposCommand::Add { url, name, settings } => add(env, &url, name, settings).await,
        ReposCommand::Set { name, url, settings } => set(env, name, url, settings).await,
        ReposCommand::Ls => list(env).await,
        ReposCommand::Get { name, limit } => {
            let client = env.client().await?;
            let repository = get(&client, &name).await?;
            show(env, &repository, limit)?;
            super::schedules::note_next_runs(&client, env, Some(&name)).await;
            Ok(())
        }
        ReposCommand::Poll { name } => return poll(env, &name).await,
        ReposCommand::Pause { name } => set_paused(env, &name, true).await,
        ReposCommand::Resume { name } => set_paused(env, &name, false).await,
        ReposCommand::Rm { name } => remove(env, &name).await,
    };

    // An error may quote the git server.
    result.map(|()| ExitOutcome::OK).map_err(|error| {
        let message = escape_controls(error.message());
        error.with_message(message)
    })
}

async fn add(
    env: &CommandContext,
    url: &str,
    name: Option<String>,
    flags: SettingsArgs,
) -> Result<()> {
    let url = settings::resolve_url(url)?;
    let name = name.map_or_else(|| settings::default_name(&url), Ok)?;
    let address = env.connection()?.addresses.into_iter().next();
    let web_ui_url = address.map(|address| format!("https://{address}")).unwrap_or_default();
    let defaults = v1::RepositorySettings { url, link: web_ui_url, ..Default::default() };

    let client = env.client().await?;
    let settings = flags.apply(/* url */ None, defaults);
    let added = client.write(|client| {
        let (mut repositories, project) = (client.repositories(), client.project);
        let (name, settings) = (name.clone(), Some(settings.clone()));
        let request = v1::SetRepositoryRequest { project, name, settings, base: None };
        async move { repositories.add_repository(request).await }
    });
    let repository = added.await?;
    env.printer.note(&format!("added repository {}", escape_controls(&name)));

    let repository = wait_for_poll(&client, env, repository).await?;
    show(env, &repository, None)?;
    if let Some(warning) = working_copy_warning(&repository) {
        env.printer.warn(&escape_controls(&warning));
    }

    env.printer.note(&format!("\n{}", webhook_advice(&repository)));
    match repository.decisions.iter().find(|decision| !decision.run.is_empty()) {
        Some(decision) => env
            .printer
            .suggest_command(&format!("runyard watch {}", escape_controls(&decision.run))),
        None => {
            env.printer.suggest_command(&format!("runyard repos get {}", escape_controls(&name)))
        }
    }
    Ok(())
}

/// Warns if the release branch is whichever one a working copy on this host has checked out.
fn working_copy_warning(repository: &v1::Repository) -> Option<String> {
    let settings = repository.settings.as_ref().filter(|settings| settings.release.is_empty())?;
    let path = Path::new(settings.url.strip_prefix("file://").unwrap_or(&settings.url));

    (path.is_absolute() && (path.ends_with(".git") || path.join(".git").exists())).then(|| {
        format!(
            "warning: this repository is a working copy, so whichever branch is checked out there \
             promotes and deploys; name the release branch with `runyard repos set {} --release BRANCH`",
            repository.name
        )
    })
}

/// Explains how to make the forge report changes at once.
fn webhook_advice(repository: &v1::Repository) -> String {
    let has_secret =
        repository.settings.as_ref().is_some_and(|settings| !settings.webhook_secret.is_empty());
    let url = webhook_url(repository);
    let mut advice = format!(
        "Polling needs no further setup. To start runs without its delay, add a webhook for pushes, \
         pull requests and comments:\n  URL:    {url}\n  secret: "
    );
    advice.push_str(&if has_secret {
        "the value of the secret that --webhook-secret names".to_owned()
    } else {
        format!(
            "store one with `runyard secrets set WEBHOOK_SECRET`, then run `runyard repos set {} \
             --webhook-secret WEBHOOK_SECRET`",
            escape_controls(&repository.name)
        )
    });
    advice
}

async fn set(
    env: &CommandContext,
    name: String,
    url: Option<String>,
    flags: SettingsArgs,
) -> Result<()> {
    if url.is_none() && flags == SettingsArgs::default() {
        return Err(CliError::usage("no setting to change was given")
            .help("`runyard repos set --help` lists the flags"));
    }

    let url = url.as_deref().map(settings::resolve_url).transpose()?;
    let client = env.client().await?;
    let mut base = get(&client, &name).await?.settings;
    let repository = loop {
        let request = v1::SetRepositoryRequest {
            project: client.project.clone(),
            name: name.clone(),
            settings: Some(flags.clone().apply(url.clone(), base.clone().unwrap_or_default())),
            base,
        };
        let changed = client.write(|client| {
            let (mut repositories, request) = (client.repositories(), request.clone());
            async move { repositories.update_repository(request).await }
        });
        match changed.await {
            // If another change came first, apply the flags to its result.
            Err(error) if error.kind == CliErrorKind::Conflict => {
                base = get(&client, &name).await?.settings;
                if base == request.base {
                    return Err(error);
                }
            }
            result => break result?,
        }
    };

    env.printer.note(&format!("changed repository {}", escape_controls(&name)));
    let repository = wait_for_poll(&client, env, repository).await?;
    show(env, &repository, None)
}

fn show(env: &CommandContext, repository: &v1::Repository, limit: Option<usize>) -> Result<()> {
    let decision_limit = limit.or(env.printer.default_limit(DECISIONS_SHOWN)).unwrap_or(0);
    env.printer.show(&RepositoryView { repository, decision_limit })
}

async fn list(env: &CommandContext) -> Result<()> {
    let client = env.client().await?;
    let response = client.read(|client| {
        let (mut repositories, project) = (client.repositories(), client.project);
        async move { repositories.list_repositories(v1::ListRepositoriesRequest { project }).await }
    });
    let response = response.await?;

    let failing = response.items.iter().find(|repository| first_problem(repository).is_some());
    let next_command = failing
        .map(|repository| format!("runyard repos get {}", escape_controls(&repository.name)));
    env.printer.show(&IndexedList { raft_index: response.index, items: response.items })?;
    if let Some(next_command) = next_command
        && !env.printer.is_machine_readable()
    {
        env.printer.suggest_command(&next_command);
    }
    Ok(())
}

fn request(client: &Client, name: &str) -> v1::RepositoryRequest {
    v1::RepositoryRequest { project: client.project.clone(), name: name.to_owned() }
}

async fn get(client: &Client, name: &str) -> Result<v1::Repository> {
    retry(|| async { client.repositories().get_repository(request(client, name)).await }).await
}

async fn poll(env: &CommandContext, name: &str) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let polled =
        retry(|| async { client.repositories().poll_repository(request(&client, name)).await });
    let repository = wait_for_poll(&client, env, polled.await?).await?;
    show(env, &repository, None)?;

    Ok(if repository.polling {
        ExitOutcome::of(CliErrorKind::Pending)
    } else if repository.problems.is_empty() {
        ExitOutcome::OK
    } else {
        ExitOutcome::of(CliErrorKind::Failed)
    })
}

/// Returns the repository once its requested poll has ended, or after [`POLL_TIMEOUT`].
async fn wait_for_poll(
    client: &Client,
    env: &CommandContext,
    mut repository: v1::Repository,
) -> Result<v1::Repository> {
    let deadline = Instant::now() + POLL_TIMEOUT;
    if repository.polling {
        env.printer.note("waiting for the poll to finish");
    }

    while repository.polling {
        if Instant::now() >= deadline {
            let name = escape_controls(&repository.name);
            env.printer
                .warn(&format!("the poll continues; `runyard repos get {name}` shows its result"));
            break;
        }
        sleep(POLL_CHECK_INTERVAL).await;
        repository = get(client, &repository.name).await?;
    }
    Ok(repository)
}

async fn set_paused(env: &CommandContext, name: &str, paused: bool) -> Result<()> {
    let client = env.client().await?;
    let changed = client.write(|client| {
        let (mut repositories, project) = (client.repositories(), client.project);
        let request = v1::PauseRepositoryRequest { project, name: name.to_owned(), paused };
        async move { repositories.pause_repository(request).await }
    });
    let repository = changed.await?;

    let name = escape_controls(name);
    env.printer.note(&if paused {
        format!("paused repository {name}; it starts no runs until `runyard repos resume {name}`")
    } else {
        format!("resumed repository {name}")
    });
    env.printer.show_if_structured(&runyard_output::json_of("Repository", &repository)?)
}

async fn remove(env: &CommandContext, name: &str) -> Result<()> {
    env.confirm(&format!("remove repository {name} from project {}?", env.project))?;
    let client = env.client().await?;
    let removed = client.write(|client| async move {
        client.repositories().remove_repository(request(&client, name)).await
    });
    removed.await.map_err(|error| match error.kind {
        CliErrorKind::NotFound => error.help("`runyard repos ls` lists the repositories"),
        _ => error,
    })?;

    env.printer.note(&format!("removed repository {}", escape_controls(name)));
    env.printer.show_if_structured(&json!({ "name": name, "removed": true }))
}
