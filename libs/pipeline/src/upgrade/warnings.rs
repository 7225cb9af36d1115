//! Warns where a version 1 file is exposed to a fault that version 2 fixes.

use std::collections::BTreeMap;

use super::gpu_models::matched_only_in_version_1;
use crate::codes::Code;
use crate::diagnostic::{Diagnostic, SourceFile, excerpt};
use crate::model::{Args, ParamType, PythonSource, Stage};
use crate::read::{self, PipelineDraft, ReadContext, StageDraft, StagePart};
use crate::script::{self, args_obstacle, ignored_failures, interpreter_name, shebang};
use crate::yaml;

/// Packages that parse `CUDA_VISIBLE_DEVICES` as integers.
const PACKAGES_NEEDING_GPU_INDICES: [&str; 2] = ["vllm", "deepspeed"];

/// Returns warnings about the faults of version 1 that a valid file is exposed to, or nothing for a
/// later version. `read_file` returns the text of a requirements file, if it is available.
///
/// They are separate from the warnings of [`parse`](crate::parse), because a check that treats those
/// as errors must keep accepting the files that it accepted before version 2.
pub fn version_1_warnings(
    file_name: &str,
    source: &str,
    read_file: &dyn Fn(&str) -> Option<String>,
) -> Vec<Diagnostic> {
    let Ok(node) = yaml::read(source) else { return Vec::new() };
    let mut first_pass = ReadContext::new(SourceFile::new(file_name, source));
    let draft =
        read::read_root(&mut first_pass, &read::FileTrees { main: node, imported: Vec::new() });
    if first_pass.file_version != 1 {
        return Vec::new();
    }

    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    // The result of `required_package` for each file, which many stages may share.
    let mut package_by_file = BTreeMap::new();
    for stage in &draft.stages {
        warn_shell(&mut cx, stage);
        warn_args(&mut cx, &draft, stage);
        warn_gpu_models(&mut cx, stage);
        warn_checkpoint(&mut cx, stage);
        warn_gpu_uuids(&mut cx, stage, || {
            let path = requirements_path(&stage.stage)?;
            *package_by_file
                .entry(path.clone())
                .or_insert_with(|| required_package(&path, &read_file(&path)?))
        });
    }

    let mut warnings = cx.finish();
    warnings.retain(|warning| !warning.is_silenced_by(&first_pass.ignored_warnings));
    warnings
}

fn warn_shell(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let Some(command) = stage.stage.command() else { return };
    let name = &stage.stage.name;
    let span = stage.span_of(&StagePart::Run);

    let is_plain_sh = |line: &str| interpreter_name(line) == "sh" && !line.contains(" -");
    if shebang(command).is_some_and(|line| !is_plain_sh(line)) {
        let message = format!("stage `{name}` runs with /bin/sh, because version 1 ignores `#!`");
        let span = cx.substring_line_span(&span, command, &(0..command.len()));
        cx.warn(Code::ShebangIgnored, &span, message);
        cx.help("version 2 runs the interpreter that the line names");
        return;
    }

    let Some(failure) = ignored_failures(command).into_iter().next() else { return };
    let program = excerpt(&command[failure.program_span.clone()]);
    let (reason, help) = if failure.is_piped {
        ("its pipe has no `pipefail`", "version 2 runs commands with `bash -eo pipefail`")
    } else {
        ("its script has no `set -e`", "begin the script with `set -e`, as version 2 does")
    };
    let message = format!("stage `{name}` can succeed although `{program}` fails: {reason}");
    let span = cx.substring_line_span(&span, command, &failure.program_span);
    cx.warn(Code::FailureIgnored, &span, message);
    cx.help(help);
}

fn warn_args(cx: &mut ReadContext<'_>, draft: &PipelineDraft, stage: &StageDraft) {
    let (Some(args), Some(command)) = (stage.stage.args, &stage.stage.run) else { return };
    let name = &stage.stage.name;

    if !draft.params.is_empty()
        && let Some(obstacle) = args_obstacle(command)
    {
        let message = format!(
            "`args` may not reach the program of stage `{name}`, whose command has {}",
            obstacle.description
        );
        let span = cx.substring_line_span(&stage.span_of(&StagePart::Run), command, &obstacle.span);
        cx.warn(Code::ArgsMayBeLost, &span, message);
        cx.help("make `run` a single command with nothing after it, as version 2 requires");
    }

    let boolean = draft.params.iter().find(|(_, (param, _))| param.kind == ParamType::Bool);
    let switch = stage
        .stage
        .tune
        .iter()
        .flat_map(|tune| &tune.parameters)
        .find(|parameter| parameter.is_switch);
    let boolean = boolean.map(|(name, _)| name).or(switch.map(|switch| &switch.name));
    if let (Args::Flags, Some(param)) = (args, boolean) {
        let message = format!(
            "stage `{name}` gets `--{param} true` or `--{param} false`, which a switch rejects and \
             `type=bool` always reads as true"
        );
        cx.warn(Code::BooleanFlagValue, &stage.span_of(&StagePart::Args), message);
        cx.help(format!("version 2 passes `--{param}` or nothing"));
    }
}

fn warn_gpu_models(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let request = &stage.stage.resources.gpu;
    let extra_gpus = matched_only_in_version_1(request);
    if stage.stage.command().is_none() || extra_gpus.is_empty() {
        return;
    }

    let message = format!(
        "stage `{}` asks for `{}`, which also matches {}",
        stage.stage.name,
        excerpt(&request.models.join(", ")),
        extra_gpus.join(", ")
    );
    cx.warn(Code::GpuModelSubstring, &stage.span_of(&StagePart::Resources), message);
    cx.help("version 2 matches whole words of a GPU's name");
}

fn warn_checkpoint(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let Some(checkpoint) = &stage.stage.checkpoint else { return };
    let message = format!(
        "stage `{}` can lose checkpoints that a framework writes in place: version 1 expects each \
         one to appear in `{}` complete and under a new name",
        stage.stage.name,
        excerpt(&checkpoint.path)
    );
    cx.warn(Code::CheckpointRules, &stage.span_of(&StagePart::Checkpoint), message);
    cx.help("version 2 resumes from what Trainer, Lightning, Accelerate and `torch.save` write");
}

fn warn_gpu_uuids(
    cx: &mut ReadContext<'_>,
    draft: &StageDraft,
    required_package: impl FnOnce() -> Option<&'static str>,
) {
    const VARIABLE: &str = "CUDA_VISIBLE_DEVICES";
    let stage = &draft.stage;
    let Some(run) = stage.command() else { return };
    if stage.resources.gpu.count == 0 {
        return;
    }

    let mut words = script::words(run);
    let is_assignment =
        |word: &String| word.split_once('=').is_some_and(|(name, _)| name == VARIABLE);
    if stage.env.contains_key(VARIABLE) || words.iter().any(is_assignment) {
        return;
    }

    words.extend(stage.image.iter().map(ToString::to_string));
    let mut parts = words.iter().flat_map(|word| word.split(|c: char| !c.is_ascii_alphanumeric()));
    let Some(package) = parts.find_map(affected_package).or_else(required_package) else { return };

    let message = format!(
        "stage `{}` uses {package}, which can fail on the GPU UUIDs that version 1 puts in {VARIABLE}",
        stage.name
    );
    cx.warn(Code::GpuUuids, &draft.span_of(&StagePart::Resources), message);
    cx.help("version 2 numbers the stage's GPUs from 0 wherever other GPUs are hidden");
}

fn affected_package(word: &str) -> Option<&'static str> {
    PACKAGES_NEEDING_GPU_INDICES.into_iter().find(|package| package.eq_ignore_ascii_case(word))
}

fn requirements_path(stage: &Stage) -> Option<String> {
    match &stage.python.as_ref()?.source {
        PythonSource::Project(path) if !path.ends_with(".toml") => {
            Some(format!("{path}/pyproject.toml"))
        }
        PythonSource::Requirements(path)
        | PythonSource::Project(path)
        | PythonSource::Lock(path)
        | PythonSource::Conda(path) => Some(path.clone()),
        PythonSource::Venv(_) => None,
    }
}

/// Returns the first package of `PACKAGES_NEEDING_GPU_INDICES` that a requirements file names.
fn required_package(path: &str, text: &str) -> Option<&'static str> {
    // A lock file also lists the extras that are not installed.
    let is_lock = path.ends_with(".lock");
    text.lines()
        .filter(|line| !is_lock || line.starts_with("name = "))
        .filter_map(|line| line.split('#').next())
        .flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c)))
        .find_map(affected_package)
}
