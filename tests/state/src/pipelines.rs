//! Parses the pipelines of tests, including those that stand for stored runs of file versions 1 and 2.

use std::convert::Infallible;

use runyard_pipeline::{
    Code, Diagnostic, Pipeline, Severity, Stage, StageKind, parse_despite_errors,
};

/// Parses `text`. If it has `version: 1` or `version: 2`, which the parser refuses, returns the pipeline
/// that release 0.6.0 stored for it. The exception is the command of `preset: vllm` with `--config`.
pub fn pipeline(text: &str) -> Pipeline {
    let mut pipeline = pipeline_of_its_version(text);
    // The parser's default needs state version 8, and has no effect on a run.
    if !text.contains("experiments:") {
        pipeline.experiments = runyard_pipeline::Experiments::Release;
    }
    pipeline
}

fn pipeline_of_its_version(text: &str) -> Pipeline {
    let stored_version = [1, 2]
        .into_iter()
        .find(|version| text.lines().any(|line| line.trim_end() == format!("version: {version}")));
    let Some(version) = stored_version else { return parse(text) };

    let mut pipeline =
        parse_stored(&text.replacen(&format!("version: {version}"), "version: 3", 1));
    pipeline.implied_needs.clear();
    pipeline.version = version;
    let Ok(()) = pipeline.change_definitions(|stage| {
        restore_stored_fields(stage, version);
        Ok::<_, Infallible>(())
    });
    pipeline
}

/// Parses a file that may lack keys which release 0.6.0 did not require, such as `tier`.
fn parse_stored(text: &str) -> Pipeline {
    let lacks_key = |it: &Diagnostic| it.code == Code::MissingKey || it.severity != Severity::Error;
    match runyard_pipeline::parse("runyard.yaml", text) {
        Err(errors) if errors.iter().all(lacks_key) => {
            let parsed = parse_despite_errors("runyard.yaml", text, &Default::default());
            parsed.unwrap_or_else(|| panic!("{errors:#?}"))
        }
        _ => parse(text),
    }
}

fn parse(text: &str) -> Pipeline {
    let parsed = runyard_pipeline::parse("runyard.yaml", text);
    parsed.unwrap_or_else(|errors| panic!("{errors:#?}")).pipeline
}

fn restore_stored_fields(stage: &mut Stage, version: u32) {
    stage.reruns_if_empty = false;
    stage.needs_single_run = false;
    if version == 1 {
        stage.resources.gpu.whole_words = false;
    }

    let checks = stage.inputs.values_mut().flat_map(|input| &mut input.checks);
    for drift in checks.filter_map(|check| check.drift.as_mut()) {
        drift.rejects_rare_classes = false;
    }

    if let StageKind::Deploy(deploy) = &mut stage.kind
        && deploy.options.watch.is_feedback_optional
    {
        deploy.options.watch.is_feedback_optional = false;
        deploy.options.watch.feedback = None;
    }
}
