//! Builds the submit request for a pipeline file, including its parameters, code, inputs and Git
//! metadata.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost::Message as _;
use runyard_client::{Client, CommandContext, new_idempotency_key};
use runyard_errors::{CliError, Result};
use runyard_output::{Progress, bytes, count, escape_controls};
use runyard_pipeline::{ParamError, Pipeline, Selection, resolve_params, select_with_gates};
use runyard_proto::{MESSAGE_BYTES_MAX, v1};

use super::{RunSourceArgs, changed_datasets, file_warnings, git, quota_check, snapshot_warnings};
use crate::commands::pipelines::pipeline_file::PipelineFile;

/// Uploads the code and inputs that the run needs, and returns the submit request.
pub(crate) async fn prepare_submission(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    file: &PipelineFile,
    source: &RunSourceArgs,
) -> Result<v1::SubmitRequest> {
    let (mut request, input_paths) =
        build_request_without_files(client, env, progress, file, source).await?;
    let folder = file.folder();
    quota_check::check(client, env, progress, &folder, &input_paths).await?;

    let snapshot = client.upload_code_snapshot(&folder, &env.paths, progress).await?;
    let mut sent_bytes = snapshot.sent_bytes;
    for path in input_paths {
        let input = client.upload_input(&folder, &path, &env.paths, progress).await?;
        sent_bytes += input.sent_bytes;
        request.files.insert(path, input.root);
    }

    progress.print_line(&format!(
        "● {} of code ({}), {} uploaded",
        count(snapshot.files, "file"),
        bytes(snapshot.bytes),
        bytes(sent_bytes)
    ));
    request.code_root = snapshot.root;
    Ok(request)
}

/// How much data a submission would upload.
#[derive(Debug, Default)]
pub(crate) struct UploadEstimate {
    /// For the code and each `file:` input: its name, total bytes, and bytes missing from the
    /// store.
    pub(crate) parts: Vec<(String, u64, u64)>,
}

/// Builds the request for a plan. Everything is hashed locally; nothing is uploaded.
pub(crate) async fn prepare_plan(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    file: &PipelineFile,
    source: &RunSourceArgs,
) -> Result<(v1::SubmitRequest, UploadEstimate)> {
    let (mut request, input_paths) =
        build_request_without_files(client, env, progress, file, source).await?;
    let folder = file.folder();
    let code = client.measure_code(&folder, &env.paths, progress).await?;

    let mut estimate = UploadEstimate::default();
    estimate.parts.push(("the code".into(), code.bytes, code.missing_bytes));
    for path in input_paths {
        let input = client.measure_input(&folder, &path, &env.paths, progress).await?;
        estimate.parts.push((format!("file:{path}"), input.bytes, input.missing_bytes));
        request.files.insert(path, input.root.to_string());
    }

    request.code_root = code.root.to_string();
    request.code_files = code
        .files
        .iter()
        .map(|file| v1::CodeFile {
            path: file.path.to_string(),
            executable: file.executable,
            chunks: file.chunks.iter().map(ToString::to_string).collect(),
        })
        .collect();

    if request.encoded_len() > MESSAGE_BYTES_MAX {
        // The pipeline itself is far smaller than the limit, so it is the file list that does not
        // fit.
        request.code_files.clear();
        let files = code.files.len();
        env.printer.warn(&format!(
            "warning: cannot predict cache hits: the code has {files} files, too many to list in one \
             request (exclude files with .runyardignore)"
        ));
    }
    Ok((request, estimate))
}

/// Builds the parts of the request that need no code or input files, and returns them with the
/// paths of the required `file:` inputs. Prints the warnings about those files.
async fn build_request_without_files(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    file: &PipelineFile,
    source: &RunSourceArgs,
) -> Result<(v1::SubmitRequest, BTreeSet<String>)> {
    let params = parse_params(&file.pipeline, &source.params)?;
    let only_stages = select_stages(&file.pipeline, source)?;
    let mut resume_from = String::new();
    if let Some(run) = &source.resume_from {
        resume_from = resolve_earlier_run(client, "--resume-from", run).await?;
    }
    let mut reuse = String::new();
    let mut stages_with_inputs = with_cached_upstream_stages(&file.pipeline, &only_stages);
    if let Some(run) = &source.reuse {
        reuse = resolve_earlier_run(client, "--reuse", run).await?;
        stages_with_inputs.clone_from(&only_stages);
    }

    let folder = file.folder();
    let input_paths = file_input_paths(&file.pipeline, &stages_with_inputs);
    let mut warnings = snapshot_warnings(file, &only_stages).map_err(CliError::usage)?;
    file_warnings::check_inputs(file, &stages_with_inputs, &input_paths)
        .map_err(CliError::usage)?;
    Box::pin(changed_datasets::check(client, env, progress, file, &stages_with_inputs)).await?;
    let git = match git::state(&folder).await {
        Ok(git) => git,
        Err(reason) => {
            warnings.extend(missing_git_warning(&file.pipeline, &reason)?);
            v1::Git::default()
        }
    };
    if git.dirty && file.pipeline.stages.iter().any(|stage| stage.commit_image.is_some()) {
        warnings.push(
            "`image:` names the last commit, but there are uncommitted changes: the image either lacks \
             them, or is built with them under that commit's name; commit them first"
                .to_owned(),
        );
    }
    for warning in warnings {
        env.printer.warn(&format!("warning: {}", escape_controls(&warning)));
    }

    let request = v1::SubmitRequest {
        project: client.project.clone(),
        idempotency_key: new_idempotency_key(),
        pipeline: file.text.clone(),
        file_name: file.name(),
        params,
        commit_log: if git.commit.is_empty() { None } else { git::commit_log(&folder).await },
        git: Some(git),
        date_param: source.date_param.clone(),
        no_cache: source.no_cache,
        no_promote: source.no_promote,
        release: source.release,
        strict: source.strict,
        only_stages,
        priority: source.priority,
        resume_from,
        reuse,
        tracks_mlflow: !source.command.is_empty(),
        ..Default::default()
    };
    Ok((request, input_paths))
}

/// Returns the warning for a run without Git metadata, if it needs one.
///
/// # Errors
/// Fails if git refused and the pipeline's expressions depend on its answer.
fn missing_git_warning(pipeline: &Pipeline, reason: &git::NoGitState) -> Result<Option<String>> {
    match (reason, uses_git(pipeline)) {
        (git::NoGitState::NoCommit, false) => Ok(None),
        (git::NoGitState::NoCommit, true) => Ok(Some(
            "`git.*` is empty in the pipeline's expressions, because its directory has no git commit"
                .to_owned(),
        )),
        (git::NoGitState::Refused(stderr), true) => {
            Err(CliError::failed(format!("the pipeline uses `git.*`, but git failed: {stderr}"))
                .help("make `git status` work in the pipeline's directory; nothing was submitted"))
        }
        (git::NoGitState::Refused(stderr), false) => Ok(Some(format!(
            "the run records no commit and `git.*` is empty, because git failed: {stderr}"
        ))),
    }
}

/// Returns whether a condition or template of the pipeline names a `git` field.
fn uses_git(pipeline: &Pipeline) -> bool {
    let conditions = pipeline.stages.iter().filter_map(|stage| stage.condition.as_ref());
    let variables = pipeline.stages.iter().flat_map(|stage| stage.env.values());
    let group = pipeline.concurrency.iter().map(|concurrency| &concurrency.group);
    let mut texts = conditions.chain(variables.chain(group).filter(|text| text.contains("${{")));
    let fields = ["git.branch", "git.tag", "git.commit", "git.message", "git.author"];
    texts.any(|text| fields.iter().any(|field| text.contains(field)))
}

/// Returns the name of the run that the value of `flag` means.
async fn resolve_earlier_run(client: &Client, flag: &str, text: &str) -> Result<String> {
    let target = client.resolve_target(text).await?;
    if target.subpath.is_empty() {
        return Ok(target.run);
    }
    Err(CliError::usage(format!("{flag} takes a whole run, not `{}`", target.key()))
        .help(format!("use {flag} {}, and select stages with --stage or --only", target.run)))
}

/// Returns the paths of the `file:` inputs as written in the pipeline, for the stages in `only`
/// (all stages if it is empty).
fn file_input_paths(pipeline: &Pipeline, only: &[String]) -> BTreeSet<String> {
    let is_selected = |name: &str| only.is_empty() || only.iter().any(|stage| stage == name);
    let stages = pipeline.stages.iter().filter(|stage| is_selected(stage.name.as_str()));
    let sources = stages.flat_map(|stage| stage.required_inputs()).map(|input| &input.source);
    let files = sources.filter_map(|source| match source {
        runyard_pipeline::Source::File(path) => Some(path.clone()),
        _ => None,
    });
    files.collect()
}

/// Returns the selected stages plus the upstream stages whose cached results they use. Looking up
/// those results requires the upstream stages' inputs.
fn with_cached_upstream_stages(pipeline: &Pipeline, only: &[String]) -> Vec<String> {
    let selected = pipeline.stages.iter().map(|stage| &stage.name);
    let selected = selected.filter(|name| only.iter().any(|stage| stage == name.as_str())).cloned();
    let cached_upstream = pipeline.cached_upstream(&selected.collect());
    only.iter().cloned().chain(cached_upstream.iter().map(ToString::to_string)).collect()
}

/// Parses `-p NAME=VALUE` arguments and validates them against the pipeline's declarations.
fn parse_params(pipeline: &Pipeline, assignments: &[String]) -> Result<BTreeMap<String, String>> {
    let mut pairs = Vec::new();
    for text in assignments {
        let pair = text.split_once('=').ok_or_else(|| {
            CliError::usage(format!("-p {text} has no value")).help("write -p NAME=VALUE")
        })?;
        pairs.push(pair);
    }

    resolve_params(pipeline, pairs.iter().copied()).map_err(|errors| {
        let sentences: Vec<String> = errors.iter().map(ParamError::to_string).collect();
        let declared: Vec<&str> = pipeline.params.keys().map(|name| name.as_str()).collect();
        let help = if declared.is_empty() {
            "the file declares no parameters".to_owned()
        } else {
            format!("the file declares {}", declared.join(", "))
        };
        CliError::usage(sentences.join("; ")).help(help)
    })?;
    Ok(pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// Returns the stages selected by `--stage`, `--from` and `--only`. An empty list means all stages.
pub(super) fn select_stages(pipeline: &Pipeline, source: &RunSourceArgs) -> Result<Vec<String>> {
    let selection = Selection {
        stages: source.stage.clone(),
        from: source.from.clone(),
        only: source.only.clone(),
    };
    if selection == Selection::default() {
        return Ok(Vec::new());
    }

    let stages = select_with_gates(pipeline, &selection).map_err(|error| {
        let names: Vec<&str> = pipeline.stages.iter().map(|stage| stage.name.as_str()).collect();
        CliError::usage(error.to_string()).help(format!("available stages: {}", names.join(", ")))
    })?;
    Ok(stages.iter().map(ToString::to_string).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pipeline() -> Pipeline {
        let text = "version: 3\nname: d\nparams:\n  lr: { type: float, default: 0.1, min: 0 }\nstages:\n  \
                    a: { run: \"echo $RUNYARD_PARAM_LR\" }\n  b: { run: \"true\", needs: a }\n";
        runyard_pipeline::parse("runyard.yaml", text).expect("parses").pipeline
    }

    #[test]
    fn git_refusal_is_a_warning_unless_the_file_depends_on_git() {
        let refused = git::NoGitState::Refused("dubious ownership".into());
        let warning = missing_git_warning(&pipeline(), &refused).expect("only warns");
        assert!(warning.is_some_and(|text| text.contains("dubious ownership")));
        let mut pipeline = pipeline();
        let outside = |pipeline: &Pipeline| {
            missing_git_warning(pipeline, &git::NoGitState::NoCommit).expect("only warns")
        };
        assert_eq!(outside(&pipeline), None);
        pipeline.stages[0].condition = Some("git.branch == \"main\"".into());
        assert!(outside(&pipeline).is_some());
        assert!(missing_git_warning(&pipeline, &refused).is_err());
    }

    #[test]
    fn parameters_are_checked_before_anything_is_sent() {
        let given = |text: &str| parse_params(&pipeline(), &[text.to_owned()]);
        assert_eq!(given("lr=1e-3").expect("is right")["lr"], "1e-3");
        for wrong in ["lr", "lr=fast", "lr=-1", "rate=1"] {
            let error = given(wrong).expect_err(wrong);
            assert_eq!(error.kind, runyard_errors::CliErrorKind::Usage);
            assert!(error.render().contains("lr"), "{}", error.render());
        }
    }
}
