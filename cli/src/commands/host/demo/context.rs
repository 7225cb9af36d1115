//! Helpers shared by the demo's steps: starting runs, querying results and checking expectations.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use runyard_client::{Client, CommandContext, retry};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::{Progress, Tone, escape_controls, tone};
use runyard_proto::v1;

use super::files::Change;
use super::narrator::Narrator;
use super::repository::DemoRepository;
use super::traffic::{PredictionClient, TrafficStats};
use crate::commands::host::dev::handle::DevClusterHandle;
use crate::commands::runs::run::{RunSourceArgs, prepare_submission};

/// The name of the example's model, deployment and repository.
pub(super) const MODEL: &str = "digits";
/// How long a pushed commit may take to start its run.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before polling again for a pushed commit.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of a running demo.
pub(super) struct DemoContext<'a> {
    pub(super) env: &'a CommandContext,
    pub(super) cluster: DevClusterHandle,
    pub(super) client: Client,
    pub(super) narrator: Narrator,
    pub(super) predictor: PredictionClient,
    /// The example's pipeline file.
    pub(super) pipeline_file: PathBuf,
    /// `None` if git is not available.
    pub(super) repository: Option<DemoRepository>,
}

/// The flags of `runyard run`, so that the demo submits through the same code path as users.
#[derive(Debug, Parser)]
struct DemoSubmitArgs {
    #[command(flatten)]
    source: RunSourceArgs,
}

impl DemoContext<'_> {
    /// Starts a run with `change` and returns its name. Pushes a commit if git is available.
    pub(super) async fn start_run(&self, change: &Change) -> Result<String> {
        let Some(repository) = &self.repository else { return self.submit(change).await };
        let commit =
            repository.push(change, |line| self.narrator.event(Tone::Active, line)).await?;
        self.connect(repository).await?;
        let run = self.triggered_run(&commit).await?;
        self.narrator.event(
            Tone::Good,
            &format!("commit {commit:.7} started run {}", escape_controls(&run)),
        )?;
        Ok(run)
    }

    /// Connects the repository to the cluster, unless it is connected already.
    async fn connect(&self, repository: &DemoRepository) -> Result<()> {
        let project = &self.client.project;
        let connected = retry(|| {
            let mut repositories = self.client.repositories();
            let request = v1::ListRepositoriesRequest { project: project.clone() };
            async move { repositories.list_repositories(request).await }
        });
        if connected.await?.items.iter().any(|repository| repository.name == MODEL) {
            return Ok(());
        }

        let url = repository.origin.display().to_string();
        self.narrator.event(Tone::Active, &format!("$ runyard repos add {url} --forge none"))?;
        let settings = v1::RepositorySettings { url, forge: "none".into(), ..Default::default() };
        let added = retry(|| {
            let mut repositories = self.client.repositories();
            let request = v1::SetRepositoryRequest {
                project: project.clone(),
                name: MODEL.to_owned(),
                settings: Some(settings.clone()),
                base: None,
            };
            async move { repositories.add_repository(request).await }
        });
        added.await.map(drop)
    }

    /// Makes the coordinator poll the repository, as a forge's webhook would, until `commit` has
    /// started a run. Returns the run's name.
    async fn triggered_run(&self, commit: &str) -> Result<String> {
        let deadline = Instant::now() + TRIGGER_TIMEOUT;
        loop {
            let polled = retry(|| {
                let mut repositories = self.client.repositories();
                let request = v1::RepositoryRequest {
                    project: self.client.project.clone(),
                    name: MODEL.to_owned(),
                };
                async move { repositories.poll_repository(request).await }
            })
            .await?;

            let decision = polled.decisions.into_iter().find(|decision| decision.commit == commit);
            let reason = match (decision, polled.problems.first()) {
                (Some(decision), _) if !decision.run.is_empty() => return Ok(decision.run),
                (Some(decision), _) => decision.reason,
                (None, _) if Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
                (None, Some(problem)) => format!("{}; {}", problem.error, problem.remedy),
                (None, None) => "no poll has found it".to_owned(),
            };
            return Err(failed_expectation(format!("commit {commit:.7} started no run: {reason}")));
        }
    }

    /// Submits the example with the change's parameters and returns the run's name.
    async fn submit(&self, change: &Change) -> Result<String> {
        let params = change.params.iter().map(|(name, value)| format!("{name}={value}"));
        let params: Vec<String> = params.collect();
        let file =
            self.pipeline_file.with_file_name(change.pipeline_file_name()).display().to_string();
        let mut flags = vec!["demo", "-f", &file];
        flags.extend(params.iter().flat_map(|param| ["-p", param.as_str()]));

        let param_flags: String = flags[3..].iter().map(|flag| format!(" {flag}")).collect();
        let file_flag = change.is_sweep.then(|| format!(" -f {}", change.pipeline_file_name()));
        let file_flag = file_flag.unwrap_or_default();
        self.narrator.event(Tone::Active, &format!("$ runyard run{file_flag}{param_flags}"))?;

        let source = DemoSubmitArgs::try_parse_from(&flags)
            .context(CliErrorKind::Internal, || "failed to parse the demo's run arguments".into())?
            .source;
        let file = source.load_pipeline(self.env)?;
        let progress = Progress::new(&self.env.printer);
        let request = prepare_submission(&self.client, self.env, &progress, &file, &source).await?;
        progress.clear();

        let response = self.client.submit(request).await?;
        for warning in &response.warnings {
            self.narrator.event(Tone::Warning, &escape_controls(warning))?;
        }
        Ok(response.run)
    }

    pub(super) async fn model(&self) -> Result<v1::Model> {
        retry(|| {
            let mut models = self.client.models();
            let request = v1::GetModelRequest {
                // Ask for the whole model, with its newest page of versions.
                selector: String::new(),
                before: 0,
                project: self.client.project.clone(),
                name: MODEL.to_owned(),
            };
            async move { models.get_model(request).await }
        })
        .await
    }

    /// Returns the version that the `champion` alias points to.
    pub(super) async fn champion_version(&self) -> Result<u64> {
        let model = self.model().await?;
        let alias = model.aliases.iter().find(|alias| alias.name == "champion");
        alias
            .map(|alias| alias.version)
            .ok_or_else(|| failed_expectation("the alias digits@champion does not exist"))
    }

    pub(super) async fn deployment(&self) -> Result<v1::Deployment> {
        retry(|| {
            let mut models = self.client.models();
            let request = v1::GetDeploymentRequest {
                project: self.client.project.clone(),
                name: MODEL.to_owned(),
                ..Default::default()
            };
            async move { models.get_deployment(request).await }
        })
        .await
    }

    /// Returns the model version that is being served.
    pub(super) async fn serving_version(&self) -> Result<u64> {
        let deployment = self.deployment().await?;
        let serving = deployment
            .revisions
            .iter()
            .find(|revision| revision.number == deployment.serving_revision);
        serving
            .map(|revision| revision.model_version)
            .ok_or_else(|| failed_expectation("no revision is serving"))
    }

    /// Prints the decision and the report of a run's gate.
    pub(super) async fn show_gate(&self, run: &str) -> Result<v1::GateView> {
        let gate = self.client.get_gate(&format!("{run}/gate")).await?;
        self.narrator.event(
            tone(&gate.decision),
            &format!("gate decision: {}", escape_controls(&gate.decision)),
        )?;
        self.narrator.block(&gate.text)?;
        Ok(gate)
    }

    /// Prints a `runyard` command and its output.
    pub(super) async fn show_command(&self, args: &[&str]) -> Result<()> {
        self.narrator
            .event(Tone::Active, &format!("$ runyard {}", escape_controls(&args.join(" "))))?;

        let args: Vec<String> = args.iter().map(ToString::to_string).collect();
        let output = self.cluster.try_with(move |cluster| {
            cluster.run_cli(&args.iter().map(String::as_str).collect::<Vec<_>>())
        });
        self.narrator.block(&output.await?)
    }

    /// Prints the request statistics.
    pub(super) fn print_traffic_stats(&self, stats: &TrafficStats) -> Result<()> {
        let versions: Vec<String> = stats
            .succeeded_by_version
            .iter()
            .map(|(version, count)| format!("{count} from version {version}"))
            .collect();
        let tone = if stats.succeeded == stats.sent { Tone::Good } else { Tone::Warning };
        self.narrator.event(
            tone,
            &format!(
                "{} requests sent, {} succeeded ({})",
                stats.sent,
                stats.succeeded,
                versions.join(", ")
            ),
        )
    }
}

/// Builds the error for a demo step with an unexpected outcome.
pub(super) fn failed_expectation(message: impl Into<String>) -> CliError {
    CliError::failed(format!("unexpected result in the demo: {}", message.into()))
}

/// Fails the demo unless `condition` is true.
pub(super) fn ensure(condition: bool, message: impl FnOnce() -> String) -> Result<()> {
    if condition { Ok(()) } else { Err(failed_expectation(message())) }
}
