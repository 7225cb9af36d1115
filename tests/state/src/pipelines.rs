//! Parses the pipelines of tests, including those that stand for stored runs of file versions 1 and 2.

use std::convert::Infallible;

use runyard_pipeline::{
    Anchor, Checkout, Code, Diagnostic, Experiments, Gate, IfNone, Inconclusive, Pipeline,
    Severity, Stage, StageKind, parse_despite_errors,
};

/// Parses `text`. If it has `version: 1` or `version: 2`, which the parser refuses, returns its
/// [`stored_pipeline`].
pub fn pipeline(text: &str) -> Pipeline {
    if old_version(text).is_some() {
        return stored_pipeline(text);
    }
    let mut pipeline = parse(text);
    // The parser's default needs state version 8, and has no effect on a run.
    if !text.contains("experiments:") {
        pipeline.experiments = Experiments::Release;
    }
    pipeline
}

/// Returns the pipeline that release 0.6.0 stored for `text`, which may have any file version.
///
/// The exceptions are the command of `preset: vllm` with `--config`, the needs on gates that `text`
/// leaves out, and the default of a key that `text` writes in another place.
pub fn stored_pipeline(text: &str) -> Pipeline {
    let version = old_version(text);
    let mut pipeline = match version {
        Some(old) => parse_stored(&text.replacen(&format!("version: {old}"), "version: 3", 1)),
        None => parse_stored(text),
    };

    pipeline.version = version.unwrap_or(pipeline.version);
    pipeline.implied_needs.clear();
    if !text.contains("experiments:") {
        pipeline.experiments = Experiments::Release;
    }
    if let Some(trigger) = &mut pipeline.triggers.pull_request
        && !text.contains("checkout:")
    {
        trigger.checkout = Checkout::Head;
    }

    let Ok(()) = pipeline.change_definitions(|stage| {
        stage.needs_single_run = false;
        if let StageKind::Gate(gate) = &mut stage.kind {
            restore_gate_defaults(gate, text);
        }
        if let Some(version) = version {
            restore_stored_fields(stage, version);
        }
        Ok::<_, Infallible>(())
    });
    pipeline
}

fn old_version(text: &str) -> Option<u32> {
    [1, 2]
        .into_iter()
        .find(|version| text.lines().any(|line| line.trim_end() == format!("version: {version}")))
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

fn restore_gate_defaults(gate: &mut Gate, text: &str) {
    gate.blocks_undecided_gain = false;
    if !text.contains("inconclusive:") {
        gate.inconclusive = Inconclusive::Block;
    }

    let Some(against) = &mut gate.against else { return };
    against.anchor.take_if(|anchor| anchor.margin == Anchor::OF_EACH_CHECK);
    if !text.contains("if-none:") {
        against.if_none = IfNone::Block;
    }
}

fn restore_stored_fields(stage: &mut Stage, version: u32) {
    stage.reruns_if_empty = false;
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
