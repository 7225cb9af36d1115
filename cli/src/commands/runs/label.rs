//! `runyard label`: changes the titles and tags of runs.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;
use serde_json::json;

use super::batch;
use crate::commands::inspect::describe::format_key_values;
use crate::commands::stdin;

/// Arguments of `runyard label`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("changes").required(true).multiple(true).args(["title", "tags", "remove_tags"]))]
pub(crate) struct Args {
    /// Runs to change; `-` reads their names from stdin
    #[arg(required = true, value_name = "RUN")]
    runs: Vec<String>,
    #[command(flatten)]
    labels: LabelArgs,
    /// Remove a tag; repeatable
    #[arg(long = "remove-tag", value_name = "KEY")]
    remove_tags: Vec<String>,
}

// The flags that `run` and `label` share.
#[derive(Debug, clap::Args)]
pub(super) struct LabelArgs {
    /// Title of the run in lists and charts; an empty one removes it
    #[arg(long, value_name = "TEXT")]
    title: Option<String>,
    /// Tag the run, for searches such as `ps --where 'tags = KEY'`; repeatable
    #[arg(long = "tag", value_name = "KEY[=VALUE]")]
    tags: Vec<String>,
}

/// Runs `runyard label`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    if let Some((key, _)) = args.remove_tags.iter().find_map(|tag| tag.split_once('=')) {
        return Err(CliError::usage("--remove-tag takes no value")
            .help(format!("write --remove-tag {key}")));
    }
    let request = v1::LabelRunRequest { remove_tags: args.remove_tags, ..args.labels.request()? };
    let names = stdin::expand_dashes(&args.runs)?;
    let client = env.client().await?;

    let label = async |run: &str| {
        let v1::LabelRunResponse { title, tags } = send(&client, run, &request).await?;
        let line = format!("{run}: title \"{title}\", tags [{}]", format_key_values(&tags));
        env.printer.note(&escape_controls(&line));
        Ok(json!({ "run": run, "title": title, "tags": tags }))
    };
    batch::for_each_run(env, &client, &names, "label", label).await
}

impl LabelArgs {
    /// Fails if the cluster would refuse the labels, so that no run is submitted without them.
    pub(super) async fn check(&self, client: &Client) -> Result<()> {
        if self.is_given() {
            send(client, "", &v1::LabelRunRequest { check_only: true, ..self.request()? }).await?;
        }
        Ok(())
    }

    /// Labels a new run. A failure is only a warning, because the run has started.
    pub(super) async fn apply(
        &self,
        client: &Client,
        env: &CommandContext,
        run: &str,
    ) -> Result<()> {
        if self.is_given()
            && let Err(error) = send(client, run, &self.request()?).await
        {
            env.printer.warn(&escape_controls(&format!(
                "warning: failed to set the title and tags: {}; set them with `runyard label {run}`",
                error.message()
            )));
        }
        Ok(())
    }

    fn is_given(&self) -> bool {
        self.title.is_some() || !self.tags.is_empty()
    }

    fn request(&self) -> Result<v1::LabelRunRequest> {
        let mut request = v1::LabelRunRequest { title: self.title.clone(), ..Default::default() };
        for tag in &self.tags {
            let (key, value) = tag.split_once('=').unwrap_or((tag, ""));
            if request.tags.insert(key.to_owned(), value.to_owned()).is_some_and(|it| it != value) {
                let message = format!("tag `{key}` is given two values");
                return Err(CliError::usage(message).help("remove one of its --tag flags"));
            }
        }
        Ok(request)
    }
}

async fn send(
    client: &Client,
    run: &str,
    change: &v1::LabelRunRequest,
) -> Result<v1::LabelRunResponse> {
    let response = client.write(|client| {
        let (mut runs, run) = (client.runs(), run.to_owned());
        let request = v1::LabelRunRequest { project: client.project, run, ..change.clone() };
        async move { runs.label(request).await }
    });
    response.await
}
