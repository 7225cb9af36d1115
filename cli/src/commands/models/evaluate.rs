//! `runyard evaluate`: runs an evaluation with `examples:` in this shell, without a cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_blobs::files::{ScanLimits, scan_code};
use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_evaluation::results::COLUMN_DIGESTS_FILE;
use runyard_examples::{EXAMPLES_VARIABLE, ExamplesJob, JobFolders};
use runyard_output::escape_controls;
use runyard_pipeline::{Pipeline, Source, Stage};
use runyard_text::shell_quote_if_needed;

use super::results;
use crate::commands::pipelines::pipeline_file::{self, DiagnosticFormat};

/// Arguments of `runyard evaluate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The evaluation [default: the only stage with `examples:`]
    #[arg(value_name = "STAGE")]
    stage: Option<String>,
    /// Pipeline file
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Address of a server that you have started, such as `http://127.0.0.1:8000`
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Ask about only this many examples, spread over the test
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
}

/// Runs `runyard evaluate`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let file = pipeline_file::load(env, args.file.as_deref(), DiagnosticFormat::Human)?;
    let (stage, mut job) = choose_stage(&file.pipeline, args.stage.as_deref())?;
    job.limit = args.limit;
    if stage.server.is_some() && args.url.is_none() {
        return Err(CliError::usage(format!("stage `{}` asks a server", stage.name))
            .help("start it, and add its address, as in `--url http://127.0.0.1:8000`"));
    }
    let work = file.folder();
    check_inputs_are_here(stage, &job, &work)?;

    let failure = || "failed to create a temporary folder".to_owned();
    let prepared = tempfile::tempdir().context(CliErrorKind::Failed, failure)?;
    let kept = tempfile::Builder::new().prefix("runyard-results-").tempdir();
    let kept = kept.context(CliErrorKind::Failed, failure)?;
    let snapshot = scan_code(&work, ScanLimits::default()).map(|it| it.files).unwrap_or_default();
    let folders = JobFolders { work: &work, prepared: prepared.path(), output: kept.path() };
    let notes =
        job.prepare(folders, snapshot.iter().map(|it| it.path.as_str())).map_err(|error| {
            CliError::usage(escape_controls(&error.problem)).help(escape_controls(&error.remedy))
        })?;
    notes.iter().for_each(|note| env.printer.note(&escape_controls(note)));

    let mut command = Command::new("bash");
    command.args(["-eo", "pipefail", "-c", stage.command().unwrap_or_default()]).current_dir(&work);
    command.envs(stage.env.iter().filter(|(_, value)| !value.contains("${{")));
    command.env(EXAMPLES_VARIABLE, prepared.path()).env("RUNYARD_RESULTS", kept.path());
    let with_scheme = |url: String| if url.contains("://") { url } else { format!("http://{url}") };
    command.envs(args.url.map(|url| ("RUNYARD_SERVER_URL", with_scheme(url))));
    let status = tokio::task::block_in_place(|| command.stdout(std::io::stderr()).status());
    let status = status.context(CliErrorKind::Failed, || "failed to start bash".into())?;
    if !status.success() {
        return Err(CliError::new(
            CliErrorKind::Failed,
            format!("the evaluation failed ({status})"),
        ));
    }

    let folder = kept.keep();
    let rows = if folder.join("rows.csv.gz").exists() { "rows.csv.gz" } else { "rows.csv" };
    env.printer.note(&format!("✓ wrote {}", folder.join(rows).display()));
    // A part of the test may have too few groups for a group table.
    if args.limit.is_some() && folder.join("groups.csv").exists() {
        return Ok(ExitOutcome::OK);
    }
    let files = [rows, "groups.csv", COLUMN_DIGESTS_FILE]
        .into_iter()
        .map(|name| folder.join(name))
        .filter(|path| path.exists());
    results::run(results::Args::check(files.collect()), env).await
}

fn choose_stage<'a>(
    pipeline: &'a Pipeline,
    name: Option<&str>,
) -> Result<(&'a Stage, ExamplesJob)> {
    let is_named =
        |stage: &&Stage| name.map_or(stage.sibling.is_none(), |it| stage.name.as_str() == it);
    let stages = pipeline.stages.iter().filter(is_named);
    let mut evaluations = stages.filter_map(|stage| Some((stage, ExamplesJob::of(stage)?)));
    match (evaluations.next(), evaluations.next()) {
        (Some(only), None) => Ok(only),
        (Some((first, _)), Some(_)) => Err(CliError::usage("several stages have `examples:`")
            .help(format!("name one, as in `runyard evaluate {}`", first.name))),
        (None, _) => {
            let named = name.map(|name| format!(" named `{}`", escape_controls(name)));
            Err(CliError::usage(format!("no stage{} has `examples:`", named.unwrap_or_default()))
                .help("`runyard docs examples` shows how to add the key"))
        }
    }
}

/// Fails if the examples are in a dataset or an output that is not where the stage would have it.
fn check_inputs_are_here(stage: &Stage, job: &ExamplesJob, work: &Path) -> Result<()> {
    for (name, input) in &stage.inputs {
        let place = input.place(name);
        let holds_examples = job.examples.paths().any(|path| Path::new(path).starts_with(&place));
        if !holds_examples || work.join(&place).exists() {
            continue;
        }
        let into = shell_quote_if_needed(&work.join(&place).display().to_string());
        let command = match &input.source {
            Source::Dataset(dataset) => {
                format!("runyard datasets pull {} --into {into}", dataset.name)
            }
            Source::Output { .. } => "runyard artifacts get".to_owned(),
            _ => continue,
        };
        return Err(CliError::not_found(format!(
            "the examples are in {}, which belongs at {into}",
            input.source
        ))
        .help(format!("get them with `{command}`, and let git ignore them")));
    }
    Ok(())
}
