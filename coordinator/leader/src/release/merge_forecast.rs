//! Says what merging a pull request will do, from its run and from what is live now.
//!
//! This only informs reviewers. The release policy decides when the merged commit runs.

mod servers;
#[cfg(test)]
mod tests;
mod waits;

use runyard_pipeline::expr::{Env as _, Expr, Reference};
use runyard_pipeline::{
    Deploy, PipelineText, Stage, StageKind, Triggers, matches_ref, parse, resolve_params,
};
use runyard_state::State;
use runyard_state::entity::{
    GateDecision, GateOutcome, Run, RunEnv, RunState, TaskState, TriggerEvent, promoted_alias,
};

use super::snapshots::CodeSnapshots;
use crate::resolve::model_version;
use crate::triggers::is_release_ref;

/// What merging a pull request will do. The text is not escaped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MergeForecast {
    /// The sentences of one paragraph, without their full stops.
    pub sentences: Vec<String>,
    /// Whether a server differs from the one that serves, and no evaluation has started it.
    pub has_untested_server: bool,
}

/// Returns the forecast for a pull request's run, or `None` for any other. Reads the code snapshot.
pub fn merge_forecast(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    run: &Run,
) -> Option<MergeForecast> {
    let base = &run.policy.pull_request()?.base;
    let key = (run.project.clone(), run.policy.trigger.as_ref()?.repository.clone());
    let repository = state.ci.repositories.get(&key)?;
    let (patterns, default_branch) =
        (&repository.settings.release_refs, &repository.default_branch);
    let is_release = is_release_ref(patterns, default_branch.as_deref(), &branch_ref(base));
    let triggers = read_triggers(snapshots, run);
    Some(Merge::new(snapshots, state, run, base, triggers).forecast(is_release))
}

/// Reads the triggers from the code snapshot, because a run does not keep them. Returns `None` if
/// the snapshot lacks the pipeline file or one of its imports.
fn read_triggers(snapshots: &dyn CodeSnapshots, run: &Run) -> Option<Triggers> {
    let read = snapshots.reader(&run.project, run.code_root?);
    // The snapshot is the directory of the pipeline file.
    let file_name = run.policy.trigger.as_ref()?.file.rsplit('/').next()?;
    let mut text = PipelineText::new(file_name, &read(file_name)?);
    loop {
        let missing = text.missing_imports();
        if missing.is_empty() {
            return Some(parse(file_name, &text.into_string()).ok()?.pipeline.triggers);
        }
        for import in missing {
            text.add(&import, Ok(read(&import)?));
        }
    }
}

fn branch_ref(branch: &str) -> String {
    format!("refs/heads/{branch}")
}

struct Merge<'a> {
    snapshots: &'a dyn CodeSnapshots,
    state: &'a State,
    /// The pull request's run, as if a push to its base had started it.
    run: Run,
    /// `None` if they could not be read.
    triggers: Option<Triggers>,
    /// Whether the verdicts are about the current champion, and about the parameters of a push.
    are_verdicts_current: bool,
}

impl<'a> Merge<'a> {
    fn new(
        snapshots: &'a dyn CodeSnapshots,
        state: &'a State,
        pull: &Run,
        base: &str,
        triggers: Option<Triggers>,
    ) -> Self {
        let mut run = pull.clone();
        base.clone_into(&mut run.git.branch);
        if let Some(trigger) = &mut run.policy.trigger {
            trigger.event = TriggerEvent::Push;
        }

        if let Some(push) = triggers.as_ref().and_then(|triggers| triggers.push.as_ref()) {
            let given = push.params.iter().map(|(name, text)| (name.as_str(), text.as_str()));
            let values = resolve_params(&pull.pipeline, given).into_iter().flatten();
            run.params.extend(values.map(|(name, value)| (name.to_string(), value.to_string())));
        }

        let are_verdicts_current = run.params == pull.params && !state.is_verdict_outdated(pull);
        Self { snapshots, state, run, triggers, are_verdicts_current }
    }

    fn forecast(&self, is_release_branch: bool) -> MergeForecast {
        let stages = self.run.pipeline.stages.iter().filter(|stage| {
            let releases = promoted_alias(stage).is_some() || deploy_of(stage).is_some();
            releases && self.is_enabled(stage) != Some(false)
        });
        let stages = Vec::from_iter(stages);

        let mut sentences = self.effects(&stages, is_release_branch).unwrap_or_else(|reason| {
            vec![format!("Merging will promote and deploy nothing, because {reason}")]
        });
        // After an inherited verdict, a server is that of the base branch.
        let is_inherited =
            |gate| self.outcome(gate).is_some_and(|it| it.inherited_from().is_some());
        let own = stages.iter().filter(|stage| !self.path_to(stage).into_iter().any(is_inherited));
        let servers = Vec::from_iter(own.filter_map(|stage| self.untested_server(stage)));
        let has_untested_server = !servers.is_empty();
        sentences.extend(servers);
        sentences.dedup();
        MergeForecast { sentences, has_untested_server }
    }

    /// Says what `stages` will do, or fails with the reason why they will do nothing.
    fn effects(&self, stages: &[&Stage], is_release_branch: bool) -> Result<Vec<String>, String> {
        let base = &self.run.git.branch;
        let push_condition = self.push_condition()?;
        if !is_release_branch {
            return Err(format!("{base} is not a release branch"));
        }

        let obstacle = stages.iter().find_map(|stage| self.obstacle(stage));
        let stages =
            Vec::from_iter(stages.iter().copied().filter(|it| self.obstacle(it).is_none()));
        if stages.is_empty() {
            return Err(obstacle.unwrap_or_else(|| format!("no stage does so on {base}")));
        }

        let has_passed = self.are_verdicts_current && self.run.state == RunState::Succeeded;
        let changing = stages.iter().filter(|stage| !self.changes_nothing(stage));
        let holdout = changing.flat_map(|stage| self.run.pipeline.holdouts_of(stage)).next();
        let own_condition = match holdout {
            Some((holdout, _)) => {
                Some(format!("its run also passes the holdout gate {}", holdout.name))
            }
            None => (!has_passed).then(|| "its run passes".to_owned()),
        };
        let conditions = Vec::from_iter(push_condition.into_iter().chain(own_condition.as_deref()));
        let condition = if conditions.is_empty() {
            String::new()
        } else {
            format!(", if {}", conditions.join(" and "))
        };

        let actions = Vec::from_iter(stages.iter().filter_map(|stage| self.action(stage)));
        let mut sentences = vec![format!("Merging will {}{condition}", actions.join(" and "))];
        sentences.extend(self.waits(&stages));
        sentences
            .extend(obstacle.map(|reason| format!("The rest is not released, because {reason}")));
        Ok(sentences)
    }

    /// Returns what else must hold for the merge to start a run, or fails if it starts none.
    fn push_condition(&self) -> Result<Option<&'static str>, String> {
        let Some(triggers) = &self.triggers else { return Ok(Some("it matches `triggers.push`")) };
        let base = &self.run.git.branch;
        let push = (triggers.push.as_ref().filter(|push| matches_ref(push, &branch_ref(base))))
            .ok_or_else(|| format!("a push to {base} starts no run"))?;

        let has_other_paths = !push.paths.is_empty()
            && triggers.pull_request.as_ref().is_none_or(|pull| pull.paths != push.paths);
        Ok(has_other_paths.then_some("a change matches the `paths` of `push`"))
    }

    fn action(&self, stage: &Stage) -> Option<String> {
        let action = match (deploy_of(stage), self.changes_nothing(stage)) {
            (Some(deploy), true) => {
                format!("keep the model and the server code of {}", deploy.name)
            }
            (Some(deploy), false) => format!("deploy to {}", deploy.name),
            (None, true) => format!("keep the weights of {}", promoted_alias(stage)?),
            (None, false) if self.stays_on_staging(stage) => {
                format!("leave {} as it is", promoted_alias(stage)?)
            }
            (None, false) => format!("promote the model to {}", promoted_alias(stage)?),
        };
        let condition = if self.is_enabled(stage).is_none() { " (subject to `if:`)" } else { "" };
        Some(action + condition)
    }

    fn stays_on_staging(&self, gate: &Stage) -> bool {
        promoted_alias(gate).is_some_and(|it| self.run.reaches_only_staging(&it, Some(gate)))
    }

    /// Returns whether a gate's alias, or a deploy stage's deployment, has this release already.
    fn changes_nothing(&self, stage: &Stage) -> bool {
        let is_live = match promoted_alias(stage) {
            Some(alias) => model_version(self.state, &self.run.project, &alias)
                .is_ok_and(|live| Some(live.root) == self.state.gate_candidate(&self.run, stage)),
            None => self.is_served(stage) == Some(true),
        };
        is_live && self.are_verdicts_current
    }

    /// Returns why the merged commit's run will not get through `stage`.
    fn obstacle(&self, stage: &Stage) -> Option<String> {
        // A stage with `if: always()` may run after a failure.
        self.is_enabled(stage)?;
        self.path_to(stage).into_iter().find_map(|stage| {
            let name = &stage.name;
            let Some(outcome) = self.outcome(stage) else {
                let has_failed = self.run.stages.get(name)?.state() == TaskState::Failed;
                let fails_again = has_failed && self.are_verdicts_current;
                return fails_again.then(|| format!("stage {name} fails"));
            };

            let rejection = format!("stage {name} rejects this model");
            if let Some(base) = outcome.inherited_from() {
                return Some(format!(
                    "stage {name} does not pass the model of {base} without a person"
                ));
            }
            if outcome.overridden.is_some() && outcome.basis.is_none() {
                return Some(format!("{rejection}, until an admin overrides that run too"));
            }
            (outcome.decision == GateDecision::Rejected).then_some(rejection)
        })
    }

    fn outcome(&self, gate: &Stage) -> Option<&GateOutcome> {
        let task = self.state.result_task(&self.run, &gate.name)?;
        task.gate.as_deref().filter(|_| self.are_verdicts_current)
    }

    /// Returns the stages that `stage` needs and the stage itself, in the order in which they run.
    fn path_to<'s>(&'s self, stage: &'s Stage) -> Vec<&'s Stage> {
        self.run.upstream(stage).into_iter().rev().chain([stage]).collect()
    }

    /// Returns whether the `if:` conditions on the way to `stage` hold; `None` if only the merged
    /// commit's run can tell.
    fn is_enabled(&self, stage: &Stage) -> Option<bool> {
        let env = RunEnv::for_run(&self.run);
        let is_known = |reference: &Reference| match reference {
            Reference::Git(name) => name == "branch" || name == "tag",
            _ => env.get(reference).is_some(),
        };

        let mut is_enabled = Some(true);
        for text in self.path_to(stage).iter().rev().filter_map(|stage| stage.condition.as_ref()) {
            let condition = Expr::parse(text).ok().filter(|condition| !condition.asks_status())?;
            if !condition.references().all(|(reference, _)| is_known(reference)) {
                is_enabled = None;
            } else if !condition.holds(&env).ok()? {
                return Some(false);
            }
        }
        is_enabled
    }
}

fn deploy_of(stage: &Stage) -> Option<&Deploy> {
    let StageKind::Deploy(deploy) = &stage.kind else { return None };
    Some(deploy)
}
