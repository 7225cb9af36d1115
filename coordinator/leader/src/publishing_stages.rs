//! Keeps a user's run that may not promote from publishing through a stage's own command.
//!
//! An experiment, a repeat or a run at an old tag has the secrets of a release, but other code. Its gates
//! and deploy stages change nothing, but a command such as `python upload.py` would replace the release.

use std::collections::BTreeSet;

use runyard_pipeline::expr::{Expr, Reference};
use runyard_pipeline::{Pipeline, Stage, StageKind, StageRole};
use runyard_state::entity::{RunPolicy, TriggerEvent, promoted_alias};
use runyard_types::FrozenText;
use runyard_types::StageName;

/// Returns the stages that are meant for releases, and the stages after them. `has_earlier_event` is
/// whether the run has the trigger of an earlier one.
pub fn publishing_stages(pipeline: &Pipeline, has_earlier_event: bool) -> BTreeSet<StageName> {
    let is_gate = |stage: &Stage| matches!(stage.kind, StageKind::Gate(_));
    // Stages are in topological order.
    let mut before_gate: BTreeSet<&StageName> = BTreeSet::new();
    for stage in pipeline.stages.iter().rev() {
        if is_gate(stage) || before_gate.contains(&stage.name) {
            before_gate.extend(&stage.needs);
        }
    }

    let final_stages = final_stages(pipeline);
    let (mut after_gate, mut after_release) = (BTreeSet::new(), BTreeSet::new());
    let mut left_out = BTreeSet::new();
    for stage in &pipeline.stages {
        let follows = |names: &BTreeSet<StageName>| stage.needs.iter().any(|it| names.contains(it));
        let may_publish = final_stages.contains(&stage.name)
            || follows(&after_release) && !before_gate.contains(&stage.name);
        let waits_for_verdict = follows(&after_gate) || follows(&after_release);

        if follows(&left_out)
            || may_publish && is_meant_for_releases(stage, waits_for_verdict, has_earlier_event)
        {
            left_out.insert(stage.name.clone());
        }
        if follows(&after_gate) || is_gate(stage) {
            after_gate.insert(stage.name.clone());
        }
        if follows(&after_release) || promoted_alias(stage).is_some() || stage.deploy().is_some() {
            after_release.insert(stage.name.clone());
        }
    }
    left_out
}

/// Returns a warning that names the stages of `selected` that are left out, if there are any.
pub fn left_out_warning(selected: &Pipeline, left_out: &BTreeSet<StageName>) -> Option<String> {
    let names = left_out.iter().map(StageName::as_str);
    let names: Vec<_> = names.filter(|name| selected.stage(name).is_some()).collect();
    let text = FrozenText::PublishingLeftOut.as_str();
    (!names.is_empty()).then(|| format!("{text}: {}", names.join(", ")))
}

/// Removes the publishing stages from a repeat or a run at a ref, and returns the warnings. Code from
/// outside the release refs is left as it is.
pub fn leave_out_publishing_stages(pipeline: &mut Pipeline, policy: &RunPolicy) -> Vec<String> {
    let has_release_secrets = policy.trigger.is_none() || policy.has_release_code();
    if policy.manual.is_none() || policy.no_promote.is_none() || !has_release_secrets {
        return Vec::new();
    }

    let has_earlier_event = policy.data_firing.is_some()
        || policy.trigger.as_ref().is_some_and(|trigger| trigger.event != TriggerEvent::Manual);
    let left_out = publishing_stages(pipeline, has_earlier_event);
    let warnings = Vec::from_iter(left_out_warning(pipeline, &left_out));
    pipeline.stages.retain(|stage| !left_out.contains(&stage.name));
    warnings
}

/// Returns the stages that follow another one and keep no result, nor lead to a stage that keeps one.
fn final_stages(pipeline: &Pipeline) -> BTreeSet<StageName> {
    let is_written = |name: &StageName| {
        pipeline.stage(name.as_str()).is_some_and(|stage| stage.role() != StageRole::BuiltIn)
    };

    let (mut final_stages, mut needed) = (BTreeSet::new(), BTreeSet::new());
    for stage in pipeline.stages.iter().rev() {
        let keeps_nothing =
            is_command(stage) && stage.outputs.is_empty() && !stage.fan_out().is_sweep();
        if keeps_nothing && !needed.contains(&stage.name) && stage.needs.iter().any(is_written) {
            final_stages.insert(stage.name.clone());
        } else if stage.deploy().is_none() {
            // The run skips its deploy stages, so it needs nothing for them.
            needed.extend(&stage.needs);
        }
    }
    final_stages
}

/// Returns whether the stage is exclusive, runs only after a gate has passed, or runs only for some
/// commits or for the event that started an earlier run.
fn is_meant_for_releases(stage: &Stage, follows_gate: bool, has_earlier_event: bool) -> bool {
    let condition = stage.condition.as_deref().and_then(|text| Expr::parse(text).ok());
    let is_selective = condition.iter().flat_map(Expr::references).any(|(reference, _)| {
        matches!(reference, Reference::Git(_))
            || has_earlier_event && matches!(reference, Reference::Trigger(_))
    });

    let needs_passed_gate = follows_gate && !condition.as_ref().is_some_and(Expr::asks_status);
    is_command(stage) && (stage.lease.is_some() || needs_passed_gate || is_selective)
}

fn is_command(stage: &Stage) -> bool {
    matches!(stage.role(), StageRole::Task | StageRole::AdHoc | StageRole::Shell)
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{ManualStart, RunTrigger};

    use super::*;

    const FILE: &str = "version: 3
name: p
stages:
  lint: { run: x }
  train: { run: x, outputs: { model: { path: out, type: model } } }
  eval: { run: x, evaluates: { model: train.model }, results: rows.csv }
  gate: { gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } } } }
";

    /// Returns the policy of a repeat of a push's run.
    fn repeat_policy(has_release_code: bool) -> RunPolicy {
        let trigger = RunTrigger {
            repository: "ml".parse().expect("a name"),
            file: "runyard.yaml".to_owned(),
            git_ref: "refs/heads/main".to_owned(),
            commit: "a".repeat(40),
            event: TriggerEvent::Push,
            status_name: String::new(),
            withheld_secrets: BTreeSet::new(),
            warnings: Vec::new(),
        };
        RunPolicy {
            trigger: Some(Box::new(trigger)),
            manual: Some(Box::new(ManualStart { has_release_code, ..ManualStart::default() })),
            no_promote: Some("the run repeats p-1".to_owned()),
            ..RunPolicy::default()
        }
    }

    /// Returns the added stages that stay, and the stages that each warning names.
    fn outcome(stages: &str, policy: &RunPolicy) -> (String, String) {
        let parsed = runyard_pipeline::parse("runyard.yaml", &format!("{FILE}  {stages}\n"));
        let mut pipeline = parsed.expect("a valid file").pipeline;
        let warnings = leave_out_publishing_stages(&mut pipeline, policy);

        let names = pipeline.stages.iter().map(|stage| stage.name.as_str());
        let added = names.filter(|name| !FILE.contains(&format!("  {name}:")));
        let named = warnings.iter().filter_map(|warning| Some(warning.split_once(": ")?.1));
        (Vec::from_iter(added).join(" "), Vec::from_iter(named).join("; "))
    }

    #[test]
    fn final_stage_that_seems_to_publish_is_left_out_and_others_run_without_a_warning() {
        for (stages, kept, named) in [
            ("up: { run: x, needs: gate }", "", "up"),
            ("up: { run: x, needs: train, exclusive: true }", "", "up"),
            ("up: { run: x, needs: train, if: \"trigger.kind == 'push'\" }", "", "up"),
            ("up: { run: x, needs: train, if: \"git.branch == 'main'\" }", "", "up"),
            (
                "up: { run: x, needs: gate }\n  tell: { run: x, needs: up, if: always() }",
                "",
                "tell, up",
            ),
            (
                "up: { run: x, needs: gate }\n  web: { needs: up, deploy: { name: d, model: m@1, run: x } }",
                "",
                "up, web",
            ),
            ("up: { run: x, needs: train }", "up", ""),
            ("tidy: { run: x, needs: gate, if: always() }", "tidy", ""),
            ("pack: { run: x, needs: gate, outputs: { out: out } }", "pack", ""),
            ("first: { run: x, exclusive: true }", "first", ""),
            ("plot: { run: x, needs: train, outputs: { out: out } }", "plot", ""),
        ] {
            assert_eq!(
                outcome(stages, &repeat_policy(true)),
                (kept.into(), named.into()),
                "{stages}"
            );
        }
    }

    #[test]
    fn stage_after_a_promotion_or_a_deploy_is_left_out_whatever_its_outputs() {
        let promote = "live: { needs: gate, gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, \
                       promote: { model: train.model, to: m@live } } }";
        let deploy = "live: { deploy: { name: d, model: m@1, run: x } }";
        let later_gate = "last: { needs: up, gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } } } }";
        for (release, keys, next, is_left_out) in [
            (promote, "", "", true),
            (deploy, "", "", true),
            (promote, "if: always(), ", "", false),
            (deploy, "", later_gate, false),
        ] {
            let stages = format!(
                "{release}\n  up: {{ {keys}run: x, needs: live, outputs: {{ out: out }} }}\n  {next}"
            );
            let (kept, named) = outcome(&stages, &repeat_policy(true));
            assert_eq!(
                (!kept.contains("up"), named == "up"),
                (is_left_out, is_left_out),
                "{stages}"
            );
        }
    }

    #[test]
    fn releases_and_code_from_other_refs_keep_all_stages() {
        let release = RunPolicy { no_promote: None, ..repeat_policy(true) };
        for policy in [release, repeat_policy(false)] {
            assert_eq!(outcome("up: { run: x, needs: gate }", &policy), ("up".into(), "".into()));
        }
    }
}
