//! Warns at submission about stages that the cluster's state would stop only after the stages
//! before them have run.
//!
//! The model or the node may be added in the meantime, so only a baseline that looks misspelled is an error.

use std::path::Path;
use std::sync::Arc;

use runyard_leader::node_pool::NodePool;
use runyard_leader::release::check_first_model;
use runyard_leader::scheduling::pools::pool_for_stage;
use runyard_pipeline::{
    Gate, IfNone, Input, ModelAt, ModelRef, Pipeline, RegisterAs, Source, Stage, StageKind,
};
use runyard_state::State;
use runyard_state::entity::promoted_alias;
use runyard_types::ProjectName;
use tonic::Status;

/// Returns the warnings about `pipeline`. `may_promote` is false if its run will release nothing.
pub(super) fn late_failure_warnings(
    state: &State,
    pools: &[Arc<NodePool>],
    project: &ProjectName,
    pipeline: &Pipeline,
    may_promote: bool,
) -> Vec<String> {
    let submission = Submission { state, project, pipeline, may_promote };
    let mut warnings = Vec::new();
    for stage in pipeline.user_stages() {
        let mut problems = Vec::new();
        if pool_for_stage(pools, project, pipeline, stage).is_err() {
            problems.extend(submission.unavailable_mount(stage));
        }
        problems.extend(stage.inputs.values().filter_map(|it| submission.uncaptured_dataset(it)));
        match &stage.kind {
            StageKind::Gate(gate) => {
                problems.extend(submission.missing_baseline(stage, gate));
                problems.extend(submission.foreign_alias(gate));
            }
            StageKind::Deploy(deploy) if may_promote => {
                problems.extend(submission.missing_model(stage, &deploy.model));
                problems.extend(state.describe_newly_dropped(project, deploy));
                if !state.asks_before_expiry(project, deploy) {
                    let now = runyard_types::TimestampMs(runyard_support::wall_ms());
                    problems.extend(state.describe_newly_expired(project, deploy, now));
                }
            }
            StageKind::Deploy(_) | StageKind::Task | StageKind::Evaluation => {}
        }
        warnings.extend(problems.iter().map(|problem| format!("stage {}: {problem}", stage.name)));
    }
    warnings
}

/// Refuses a gate of `pipeline` that would skip its margins although its model is not the first. `whole` also
/// has the stages that the run leaves out. The file counts as invalid, so that a trigger reports it instead of retrying.
pub(super) fn check_baselines(
    state: &State,
    project: &ProjectName,
    (pipeline, whole): (&Pipeline, &Pipeline),
    may_promote: bool,
) -> Result<(), Status> {
    let submission = Submission { state, project, pipeline, may_promote };
    for stage in pipeline.user_stages() {
        if let StageKind::Gate(gate) = &stage.kind
            && gate.against.as_ref().is_some_and(|it| submission.is_missing(stage, &it.model))
        {
            check_first_model(state, project, whole, gate).map_err(|reason| {
                Status::invalid_argument(format!("stage {}: {reason}", stage.name))
            })?;
        }
    }
    Ok(())
}

/// A pipeline, and the state in which it is submitted.
struct Submission<'a> {
    state: &'a State,
    project: &'a ProjectName,
    pipeline: &'a Pipeline,
    may_promote: bool,
}

impl Submission<'_> {
    /// Warns of an optional input that may stay empty for good, because its dataset's name is mistyped.
    fn uncaptured_dataset(&self, input: &Input) -> Option<String> {
        let Source::Dataset(dataset) = &input.source else { return None };
        let captures_to_it = |stage: &Stage| {
            matches!(&stage.kind, StageKind::Deploy(deploy)
                if deploy.capture.as_ref().is_some_and(|capture| capture.to == dataset.name))
        };

        let is_captured = self.state.capture(self.project, &dataset.name).is_some()
            || self.pipeline.stages.iter().any(captures_to_it);
        (input.optional && input.rows.is_some() && !is_captured).then(|| {
            format!(
                "no deployment captures to `{}`, so its optional input is empty; check the name, or \
                 add `capture:` to a deploy stage",
                dataset.name
            )
        })
    }

    /// Returns whether `model` neither exists nor is declared to come from a stage other than `user`.
    fn is_missing(&self, user: &Stage, model: &ModelRef) -> bool {
        let registered = self.state.model(self.project, &model.name);
        if registered.is_some_and(|registered| registered.version_at(&model.at).is_some()) {
            return false;
        }

        let may_create = |stage: &Stage| {
            match (&model.at, promoted_alias(stage)) {
            (ModelAt::Alias(_), promoted) => promoted.as_ref() == Some(model),
            (ModelAt::Version(_), Some(promoted)) => promoted.name == model.name,
            (ModelAt::Version(_), None) => stage.outputs.values().any(|output| {
                matches!(&output.register, Some(RegisterAs::Model(name)) if *name == model.name)
            }),
        }
        };
        let mut others = self.pipeline.stages.iter().filter(|stage| stage.name != user.name);
        !(self.may_promote && others.any(may_create))
    }

    fn missing_baseline(&self, stage: &Stage, gate: &Gate) -> Option<String> {
        let against = gate.against.as_ref()?;
        let champion = &against.model;
        if self.is_missing(stage, champion) {
            return (against.if_none == IfNone::Block).then(|| {
                format!(
                    "{champion} does not exist, so the gate cannot pass; for a first model, set \
                     `if-none: absolute` under `against`"
                )
            });
        }

        let anchor = &against.anchor.as_ref()?.model;
        self.is_missing(stage, anchor).then(|| {
            format!(
                "the anchor {anchor} does not exist, so the gate cannot pass; `runyard models get {}` \
                 lists the versions",
                anchor.name
            )
        })
    }

    fn foreign_alias(&self, gate: &Gate) -> Option<String> {
        let (alias, owner) =
            self.state.uncompared_foreign_alias(self.project, &self.pipeline.name, gate)?;
        self.may_promote.then(|| {
            format!(
                "{alias} belongs to pipeline {owner}, so the promotion will wait for an operator; \
                 compare with that alias, using `against` and a check with a `margin`"
            )
        })
    }

    fn missing_model(&self, stage: &Stage, model: &ModelRef) -> Option<String> {
        let remedy = model.missing_alias_remedy();
        if !remedy.is_empty() && self.is_missing(stage, model) {
            return Some(format!("{model} does not exist{remedy}"));
        }

        // A script can register the model through MLflow. That is unlikely to be the plan of a pipeline
        // with a gate that promotes.
        let has_promotion =
            self.pipeline.stages.iter().any(|other| promoted_alias(other).is_some());

        // A stage that waits for no other fails at once, with its own message.
        (!stage.needs.is_empty() && has_promotion && self.is_missing(stage, model)).then(|| {
            format!(
                "{model} does not exist, and no stage of this run promotes or registers it; check \
                 the name with `runyard models ls`"
            )
        })
    }

    fn unavailable_mount(&self, stage: &Stage) -> Option<String> {
        let nodes = &self.state.nodes;
        stage.inputs.values().find_map(|input| {
            let Source::Mount { path, .. } = &input.source else { return None };
            let mut allowed = nodes.values().flat_map(|node| &node.mounts);
            // A cluster without nodes has a warning of its own.
            (!nodes.is_empty() && !allowed.any(|mount| Path::new(path).starts_with(mount))).then(|| {
                format!(
                    "no node allows `mount:{path}`, so the stage will wait; start an agent with \
                     `--mount {path}`"
                )
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_test_state::StateFixture;

    use super::*;

    /// Returns the warnings about a pipeline whose gate has these keys, and that has these further
    /// stages.
    fn warnings(env: &StateFixture, gate_keys: &str, stages: &str, may_promote: bool) -> String {
        let text = format!(
            "version: 3\nname: t\nstages:\n  train: {{ run: x, outputs: {{ model: out }} }}\n  \
             eval: {{ run: x, evaluates: {{ model: train.model }} }}\n  \
             gate: {{ gate: {{ results: eval, {gate_keys} }} }}\n{stages}"
        );
        let pipeline = runyard_pipeline::parse("", &text).expect("parses").pipeline;
        let project = ProjectName::default_project();
        late_failure_warnings(&env.state, &[], &project, &pipeline, may_promote).join("\n")
    }

    const BOUND: &str = "checks: { acc: { metric: correct, min: 0.5 } }";
    const MARGIN: &str = "checks: { acc: { metric: correct, min: 0.5, margin: 1pt } }";
    const PROMOTE: &str = "promote: { model: train.model, to: m@live }";

    #[test]
    fn models_and_mounts_that_a_later_stage_lacks_are_named() {
        let mut env = StateFixture::new();
        env.node("n1", &["/nas"]);
        let first = format!("{MARGIN}, against: {{ model: m@live, if-none: absolute }}, {PROMOTE}");
        let later = |model: &str, mount: &str| {
            format!(
                "  serve: {{ needs: gate, deploy: {{ name: d, model: {model}, run: x }} }}\n  \
                 report: {{ needs: gate, run: x, inputs: {{ d: 'mount:{mount}' }} }}\n"
            )
        };
        assert_eq!(warnings(&env, &first, &later("m@live", "/nas/d"), true), "");

        let typos = warnings(&env, &first, &later("m@life", "/nas2"), true);
        assert!(typos.contains("stage serve: m@life does not exist"), "{typos}");
        assert!(typos.contains("stage report: no node allows `mount:/nas2`"), "{typos}");
        assert_eq!(warnings(&env, &first, &later("m@life", "/nas"), false), "");

        let blocked = warnings(&env, &first.replace("absolute", "block"), "", true);
        assert!(blocked.starts_with("stage gate: m@live does not exist"), "{blocked}");
    }

    #[test]
    fn missing_baseline_is_refused_once_the_promoted_alias_exists() {
        let mut env = StateFixture::new();
        env.model();
        let (_, model) = env.state.models.first().expect("a model");
        let live = format!("{}@live", model.name);
        let check = |env: &StateFixture, gates: &str| {
            let text = format!(
                "version: 3\nname: t\nstages:\n  train: {{ run: x, outputs: {{ model: out }} }}\n  \
                 eval: {{ run: x, evaluates: {{ model: train.model }} }}\n{}",
                gates.replace("m@live", &live)
            );
            let pipeline = runyard_pipeline::parse("", &text).expect("parses").pipeline;
            check_baselines(
                &env.state,
                &ProjectName::default_project(),
                (&pipeline, &pipeline),
                true,
            )
            .map_err(|status| (status.code(), status.message().to_owned()))
        };
        let right = format!(
            "  gate: {{ gate: {{ results: eval, {MARGIN}, against: m@live, {PROMOTE} }} }}\n"
        );
        let misspelled = right.replace("against: m@live", "against: m@life");
        let second = format!(
            "{right}  safety: {{ gate: {{ results: eval, {MARGIN}, against: {{ model: m@life, if-none: absolute }} }} }}\n"
        );
        for gates in [&right, &misspelled, &second] {
            assert_eq!(check(&env, gates), Ok(()), "a first model");
        }

        set_alias(&mut env);
        assert_eq!(check(&env, &right), Ok(()));
        for gates in [&misspelled, &second] {
            let (code, reason) = check(&env, gates).expect_err("refused");
            assert_eq!(code, tonic::Code::InvalidArgument, "a trigger retries any other code");
            assert!(
                reason.contains("m@life does not exist, so the model would replace"),
                "{reason}"
            );
        }
    }

    /// Gives the fixture's model the alias `live` of another pipeline, and returns its reference.
    fn set_alias(env: &mut StateFixture) -> String {
        let (key, model) = env.state.models.first().expect("a model");
        let (key, mut model) = (key.clone(), runyard_state::entity::Model::clone(model));
        let alias =
            serde_json::json!({ "version": 1, "protected": false, "moves": [], "owner": "other" });
        let alias = serde_json::from_value(alias).expect("an alias");
        model.aliases.insert("live".parse().expect("a name"), alias);
        let name = format!("{}@live", model.name);
        env.state.models.insert_mut(key, Arc::new(model));
        name
    }

    #[test]
    fn missing_anchor_and_alias_of_another_pipeline_are_named() {
        let mut env = StateFixture::new();
        env.model();
        let name = set_alias(&mut env);
        let found = |keys: String| warnings(&env, &keys.replace("m@live", &name), "", true);

        assert_eq!(found(format!("{MARGIN}, against: {{ model: m@live }}, {PROMOTE}")), "");
        assert!(found(format!("{BOUND}, {PROMOTE}")).contains("belongs to pipeline other"));
        let anchored = "against: { model: m@live, anchor: { model: other@9, margin: 1pt } }";
        assert!(found(format!("{MARGIN}, {anchored}")).contains("the anchor other@9"));
    }
}
