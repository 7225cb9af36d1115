//! Detects the pipeline features that release 0.1.0 would ignore or misread. Work that uses them
//! needs state version 4. Those that 0.2.0 lacks need state version 5,
//! those that 0.3.0 lacks need version 6, and so on.

mod reviewed_fields;

use runyard_pipeline_model::{
    Collect, DataCheck, Deploy, Experiments, Input, Pipeline, PythonSource, Source, Stage,
    StageKind,
};
use runyard_types::{Launch, Protocol};

use crate::entity::RevisionSpec;

/// Returns whether a stage is in a version 2 file or has a key that release 0.1.0 lacks.
pub fn stage_uses_v4_features(pipeline: &Pipeline, stage: &Stage) -> bool {
    let has_new_python = stage.python.as_ref().is_some_and(|python| {
        !python.no_build_isolation.is_empty()
            || match &python.source {
                PythonSource::Conda(_) => true,
                PythonSource::Lock(path) => path.rsplit('/').next() == Some("poetry.lock"),
                PythonSource::Requirements(_)
                | PythonSource::Project(_)
                | PythonSource::Venv(_) => false,
            }
    });
    let is_new_input = |input: &Input| {
        matches!(input.source, Source::Dataset(_) | Source::Remote(_)) || !input.include.is_empty()
    };

    pipeline.version > 1
        || stage.preparation.is_some()
        || stage.inputs.values().any(is_new_input)
        || has_new_python
        || stage.hang.is_some()
        || stage.approval.is_some()
        || matches!(stage.launch, Launch::Accelerate | Launch::Deepspeed | Launch::Mpi)
        || matches!(&stage.kind, StageKind::Deploy(deploy)
            if deploy.protocol != Protocol::Http || !deploy.options.is_default())
        || stage.tune.is_some()
        || stage.resources.gpu.is_partial()
        || stage.outputs.values().any(|output| !output.exclude.is_empty())
}

/// Returns whether a stage has a key that a coordinator of release 0.2.0 would drop.
pub(crate) fn stage_uses_v5_features(stage: &Stage) -> bool {
    let has_new_deploy_keys = |deploy: &Deploy| {
        !stage.inputs.is_empty()
            || deploy.options.min_requests.is_some()
            || deploy.options.replay.is_some()
            || deploy.capture.is_some()
            || deploy.options.traffic.retry_post
            || deploy.options.watch.warm_up.is_some()
            || deploy.options.watch.has_live_settings()
    };

    !stage.if_false.is_empty()
        || stage.seed.is_some()
        || stage.sibling.is_some()
        || !stage.chosen_by.is_empty()
        || !stage.imported_files.is_empty()
        || stage.tune.as_ref().is_some_and(|tune| tune.needs_whole_curve())
        || !stage.overlap.is_empty()
        || stage.inputs.values().any(|input| input.rows.is_some())
        || stage.inputs.values().any(|input| input.connection.is_some())
        || stage.inputs.values().flat_map(|input| &input.checks).any(DataCheck::needs_release_0_3)
        || stage.outputs.values().any(|output| output.logged_model.is_some())
        || matches!(&stage.kind, StageKind::Deploy(deploy) if has_new_deploy_keys(deploy))
}

/// Names a feature of the pipeline that a coordinator of release 0.3.0 would drop or misread.
pub(crate) fn v6_feature(pipeline: &Pipeline) -> Option<&'static str> {
    if pipeline.version != pipeline.execution_version() {
        return Some("a version 3 pipeline file");
    }
    pipeline.stages.iter().find_map(|stage| match &stage.kind {
        StageKind::Gate(gate) if gate.against_results.is_some() => Some("`against: { results }`"),
        StageKind::Deploy(deploy) if deploy.options.watch.drift_window().is_some() => {
            Some("`drift: { window }`")
        }
        StageKind::Deploy(deploy) if deploy.options.max_changed_permille.is_some() => {
            Some("`max-changed`")
        }
        StageKind::Deploy(deploy) if deploy.options.publish.is_some() => Some("`publish`"),
        _ if stage.inputs.values().any(|input| input.streamed) => Some("`fetch: false`"),
        StageKind::Deploy(deploy) if deploy.capture.iter().any(|it| it.labels.is_some()) => {
            Some("`capture.labels`")
        }
        _ if stage.inputs.values().filter_map(|it| it.rows).any(|it| it.exclude_keys.is_some()) => {
            Some("`exclude-keys`")
        }
        _ if stage.inputs.values().filter_map(|it| it.rows).any(|it| it.min_score.is_some()) => {
            Some("`min-score`")
        }
        _ if stage.preparation.iter().any(|it| it.capture.is_some()) => {
            Some("`rows` with `capture.labels` or `exclude-keys`")
        }
        _ if stage.outputs.values().any(|it| it.predictions.is_some()) => Some("`predictions:`"),
        _ if stage.commit_image.is_some() || !stage.chosen_by.image.is_empty() => {
            Some("`${{ }}` in `image:`")
        }
        _ if stage.checkpoint.as_ref().is_some_and(|rule| !rule.own_shards.is_empty()) => {
            Some("`own-shards`")
        }
        _ if stage.server.is_some() => Some("an evaluation with `server:`"),
        _ => stage.test.as_ref().map(|_| "an evaluation with `test:`"),
    })
}

/// Names a feature of the pipeline that a coordinator of release 0.4.0 would drop or misread.
pub(crate) fn v7_feature(pipeline: &Pipeline) -> Option<&'static str> {
    if !pipeline.ignored_warnings.is_empty() || !pipeline.verdict_warnings.is_empty() {
        return Some("`ignore-warnings`");
    }
    if !pipeline.assumed_goals.is_empty() {
        return Some("a `margin` without a `goal`");
    }
    if pipeline.date_param.is_some() {
        return Some("a date parameter");
    }
    pipeline.definitions().flat_map(v7_stage_features).next()
}

/// Names a feature of the pipeline that a coordinator of release 0.5.0 would drop or misread.
pub(crate) fn v8_feature(pipeline: &Pipeline) -> Option<&'static str> {
    if pipeline.experiments == Experiments::Judge {
        return Some("`experiments: judge`");
    }
    pipeline.definitions().flat_map(v8_stage_features).next()
}

/// Names a feature of the pipeline that a coordinator of release 0.6.0 would drop or misread.
pub(crate) fn v9_feature(pipeline: &Pipeline) -> Option<&'static str> {
    if !pipeline.implied_needs.is_empty() {
        return Some("`if` in a file that leaves out the `needs` on a gate");
    }
    if pipeline.stages.iter().any(|it| it.deploy().is_some_and(|deploy| deploy.public.is_some())) {
        return Some("`public`");
    }
    let mut options = pipeline.stages.iter().filter_map(|it| Some(&it.deploy()?.options));
    if options.any(|it| it.adapters.is_some() || it.traffic.served_name.is_some()) {
        return Some("`adapters` or `served-name`");
    }
    let mut ranges = pipeline.stages.iter().filter_map(|it| it.deploy()?.options.autoscale);
    if ranges.any(|it| it.stays_loaded()) {
        return Some("`scale-down-after: never`");
    }
    if pipeline.definitions().any(|it| !it.allowed.is_empty()) {
        return Some("`allow`");
    }
    if pipeline.stages.iter().flat_map(|it| it.outputs.values()).any(|it| it.takes_folder) {
        return Some("`with-folder`");
    }
    let mut outputs = pipeline.definitions().flat_map(|it| it.outputs.values());
    if outputs.any(|it| it.from == Collect::Merged) {
        return Some("a gang's output without `from`");
    }
    if pipeline.stages.iter().any(|it| it.needs_single_run) {
        return Some("a sweep without `metric.runs`");
    }
    let blocks =
        |it: &Stage| matches!(&it.kind, StageKind::Gate(gate) if gate.blocks_undecided_gain);
    pipeline.stages.iter().any(blocks).then_some("`margin: 0` without `inconclusive`")
}

/// Names the stage's features that release 0.5.0 lacks.
fn v8_stage_features(stage: &Stage) -> impl Iterator<Item = &'static str> {
    let features = [
        ("`examples`", stage.examples.is_some()),
        ("a map under `server`", stage.inline_server().is_some()),
        ("`symlinks`", stage.inputs.values().any(|it| it.uses_symlinks)),
        ("`holdout`", stage.holdout().is_some()),
        ("`prune`", stage.outputs.values().any(|it| it.prunes)),
        (
            "`capture.files`",
            stage.deploy().and_then(|it| it.capture.as_ref()).is_some_and(|it| it.files.is_some()),
        ),
        ("`for-each`", stage.fan_out().is_shards()),
        ("an optional model", stage.inputs.values().any(Input::is_optional_model)),
        ("`from-run`", stage.from_run.is_some()),
        ("`tier`", stage.deploy().is_some_and(|it| it.tier.is_some())),
        ("a deploy stage's `priority`", stage.deploy().is_some_and(|it| it.priority.is_some())),
        ("a comma under `args: hydra`", stage.quotes_commas),
        (
            "`feedback` without a `tolerance`",
            stage
                .deploy()
                .and_then(|it| it.options.watch.feedback)
                .is_some_and(|it| it.is_tolerance_assumed),
        ),
    ];
    features.into_iter().filter_map(|(name, is_used)| is_used.then_some(name))
}

/// Names the stage's features that release 0.4.0 lacks.
fn v7_stage_features(stage: &Stage) -> impl Iterator<Item = &'static str> {
    let deploy = stage.deploy();
    let gate = if let StageKind::Gate(gate) = &stage.kind { Some(gate) } else { None };
    let has_chosen_files = !stage.chosen_by.files.is_empty()
        || stage.preparation.iter().any(|it| !it.input.chosen_patterns.is_empty());
    let label_reach = deploy.and_then(|it| it.capture.as_ref()?.label_reach());
    let against = gate.and_then(|it| it.against.as_ref());
    let has_automatic_anchor = against.is_some_and(|it| it.has_automatic_anchor());
    let has_relative_margin = gate.is_some_and(|it| it.checks.values().any(|it| it.is_relative));

    let features = [
        ("a parameter in a path or in `include`", has_chosen_files),
        ("`model-dir`", !stage.model_places.is_empty()),
        ("`code-exclude`", !stage.code_exclude.is_empty()),
        ("`labels.within`", label_reach.is_some()),
        ("`replace`", stage.outputs.values().any(|it| it.replaces)),
        ("`entrypoint`", stage.uses_entrypoint),
        ("`ready.status`", deploy.is_some_and(|it| it.ready.path.is_empty())),
        ("an `anchor` without `model`", has_automatic_anchor),
        ("a relative `margin`", has_relative_margin),
    ];
    features.into_iter().filter_map(|(name, is_used)| is_used.then_some(name))
}

impl RevisionSpec {
    /// Returns whether the revision comes from a stage for which [`stage_uses_v4_features`] holds.
    pub(crate) fn uses_v4_features(&self) -> bool {
        // `pipeline_version` is left at 0 if release 0.1.0 can run the revision.
        self.pipeline_version != 0
            || self.resources.gpu.is_partial()
            || self.has_serving_options()
            || !self.inputs.is_empty()
    }

    /// Returns whether the revision has settings that a gateway of release 0.1.0 would ignore.
    fn has_serving_options(&self) -> bool {
        self.protocol != Protocol::Http || !self.options.is_default()
    }
}
