//! Starts a run whose code is not in the working directory: at a repository's ref, or as a repeat.

use std::collections::BTreeMap;

use runyard_client::Client;
use runyard_errors::{CliError, Result};
use runyard_proto::v1;

use super::RunSourceArgs;

/// The arguments that need a local pipeline file or a command. Those that require a command are
/// listed too, because clap waives a requirement that conflicts with another argument.
const LOCAL_FLAGS: [&str; 20] = [
    "include",
    "stage",
    "from",
    "only",
    "resume_from",
    "reuse",
    "release",
    "strict",
    "command",
    "name",
    "gpus",
    "cpus",
    "memory",
    "nodes",
    "python",
    "outputs",
    "inputs",
    "image",
    "variables",
    "secrets",
];

/// Arguments that take a run's code from the cluster.
#[derive(Debug, clap::Args)]
pub(super) struct WithoutCheckoutArgs {
    /// Run this branch, tag or commit of a connected repository instead of the local files; -f then
    /// names a file in the repository
    #[arg(long = "ref", value_name = "REF", conflicts_with_all = LOCAL_FLAGS)]
    git_ref: Option<String>,
    /// Repository of --ref, if the project has several
    #[arg(long, value_name = "NAME", requires = "git_ref", conflicts_with_all = LOCAL_FLAGS)]
    repo: Option<String>,
    /// Start a new run with the code, pipeline and data versions of this one, and the parameters
    /// that -p changes; it promotes and deploys nothing
    #[arg(long, value_name = "RUN", conflicts_with_all = LOCAL_FLAGS,
          conflicts_with_all = ["git_ref", "repo", "file"])]
    repeat: Option<String>,
}

impl WithoutCheckoutArgs {
    pub(super) fn is_set(&self) -> bool {
        self.git_ref.is_some() || self.repeat.is_some()
    }

    /// Starts the run. All attempts share `idempotency_key`.
    pub(super) async fn start(
        &self,
        client: &Client,
        source: &RunSourceArgs,
        idempotency_key: &str,
    ) -> Result<v1::SubmitResponse> {
        if let Some(run) = &self.repeat {
            return repeat(client, run, source, idempotency_key).await;
        }

        // An unset shell variable must not release the default branch.
        let git_ref = self.git_ref.clone().filter(|text| !text.is_empty());
        let git_ref = git_ref.ok_or_else(|| {
            CliError::usage("--ref is empty").help("name a branch, tag or commit")
        })?;
        let request = v1::StartRunRequest {
            project: client.project.clone(),
            repository: self.repo.clone().unwrap_or_default(),
            file: source.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
            r#ref: git_ref,
            params: split_params(&source.params)?,
            date_param: source.date_param.clone(),
            no_promote: source.no_promote,
            no_cache: source.no_cache,
            priority: source.priority,
            idempotency_key: idempotency_key.to_owned(),
        };
        // The coordinator may have to fetch and store the commit first.
        let started = client.write_slow(|client| {
            let (mut pipelines, request) = (client.pipelines(), request.clone());
            async move { pipelines.start(request).await }
        });
        started.await
    }
}

async fn repeat(
    client: &Client,
    run: &str,
    source: &RunSourceArgs,
    idempotency_key: &str,
) -> Result<v1::SubmitResponse> {
    let params = split_params(&source.params)?;
    let target = client.resolve_target(run).await?;
    if !target.subpath.is_empty() {
        let message = format!("--repeat takes a whole run, not `{}`", target.key());
        return Err(CliError::usage(message).help(format!("use --repeat {}", target.run)));
    }

    let request = v1::RepeatRunRequest {
        project: client.project.clone(),
        run: target.run,
        params,
        no_cache: source.no_cache,
        priority: source.priority,
        idempotency_key: idempotency_key.to_owned(),
    };
    let started = client.write(|client| {
        let (mut pipelines, request) = (client.pipelines(), request.clone());
        async move { pipelines.repeat(request).await }
    });
    started.await
}

/// Splits the values of `-p`. The coordinator checks them, because only it has the file.
fn split_params(assignments: &[String]) -> Result<BTreeMap<String, String>> {
    let mut params = BTreeMap::new();
    for text in assignments {
        let (name, value) = text.split_once('=').ok_or_else(|| {
            CliError::usage(format!("-p {text} has no value")).help("write -p NAME=VALUE")
        })?;
        if params.insert(name.to_owned(), value.to_owned()).is_some() {
            let message = format!("parameter `{name}` is given twice");
            return Err(CliError::usage(message).help("remove one of its -p flags"));
        }
    }
    Ok(params)
}
