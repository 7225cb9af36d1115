//! Keeps the verdicts of open pull requests tied to the champion.
//!
//! A verdict is *outdated* while an alias that its gates compared with has another release. The
//! leader then starts a *renewal*: a run of the same head that is cancelled before it would train.

use std::collections::BTreeSet;

use runyard_pipeline_model::{ModelAt, ModelRef, Pipeline, Stage, StageKind, StageRole};
use runyard_types::{Digest, ModelName, ProjectName, RunName, StageName, TaskKey};

use crate::command::CancelRun;
use crate::entity::{CheckOutcome, ComparedChampion, PullRequest, RepositoryRef, Run, RunState};
use crate::event::{Event, EventKind};
use crate::state::{ApplyContext, State};

impl State {
    /// Returns whether `run` has finished, gives an open pull request its status, and was compared with
    /// a champion that has since changed.
    pub fn is_verdict_outdated(&self, run: &Run) -> bool {
        run.state.is_final()
            && self.current_commit_check(run).is_some()
            && pull_request_of(run)
                .and_then(|(key, number)| {
                    self.ci.repositories.get(&key)?.pull_requests.get(&number)
                })
                .is_some_and(|pull| self.newer_champions(&run.project, pull, &run.name).is_some())
    }

    /// Returns a text that identifies the current champions, if they outdate the verdict of `run`.
    pub fn newer_champions(
        &self,
        project: &ProjectName,
        pull: &PullRequest,
        run: &RunName,
    ) -> Option<String> {
        let mut is_outdated = false;
        let mut champions = Vec::new();
        for compared in pull.champions.iter().filter(|compared| compared.run == *run) {
            let current = self.alias_root(project, &compared.alias);
            let evaluation = self.alias_evaluation_key(project, &compared.alias);
            let is_champion =
                (current, evaluation) == (compared.champion, compared.champion_evaluation);
            let is_candidate = current.is_some()
                && current == compared.candidate
                && compared.candidate_evaluation.is_none_or(|key| evaluation == Some(key));
            is_outdated |= !is_champion && !is_candidate;
            champions.push(current.map_or_else(|| "none".to_owned(), |root| root.short()));
            champions.extend(evaluation.map(|key| key.short()));
        }
        is_outdated.then(|| champions.join(" "))
    }

    /// Returns the model that `alias` points to, if it is an existing alias.
    fn alias_root(&self, project: &ProjectName, alias: &ModelRef) -> Option<Digest> {
        Some(self.model(project, &alias.name)?.version_at(&alias.at)?.root)
    }

    /// Updates pull requests after `event`. It must precede the event's entry in the outbox.
    pub(crate) fn update_pull_verdicts(&mut self, event: &Event) -> Option<()> {
        let project = event.project.as_ref().filter(|_| self.version_renews_pull_verdicts())?;
        match &event.kind {
            EventKind::GateDecided { task, .. } => self.record_compared_champion(task),
            EventKind::AliasMoved { model, alias, .. } => {
                self.report_moved_champion(project, model, alias);
                Some(())
            }
            // A cancelled renewal leaves the earlier verdict in place, unless a user retries it.
            EventKind::RunFinished { run, .. } => {
                let run = self.run(project, run).filter(|run| run.state == RunState::Cancelled)?;
                let run = run.clone();
                self.move_check(&run, &run.name, run.policy.pull_request()?.renews_unasked()?)
            }
            EventKind::RunRetried { run, .. } => {
                let run = self.run(project, run)?.clone();
                self.move_check(&run, run.policy.pull_request()?.renews_unasked()?, &run.name)
            }
            _ => None,
        }
    }

    fn record_compared_champion(&mut self, key: &TaskKey) -> Option<()> {
        let task = self.tasks.get(key)?;
        let run = self.run(&key.project, key.run()?)?;
        let Some(StageKind::Gate(gate)) = self.stage_kind_of(key) else { return None };
        let alias = &gate.against.as_ref()?.model;
        let ModelAt::Alias(_) = alias.at else { return None };

        let candidate = gate.promote.as_ref().and_then(|promote| {
            let outputs = &self.result_task(run, &promote.stage)?.result.outputs;
            Some(outputs.get(promote.output.as_str())?.root)
        });
        let outcome = task.gate.as_ref()?;
        let compared = ComparedChampion {
            file: self.current_commit_check(run)?.file.clone(),
            run: run.name.clone(),
            gate: task.stage.clone()?,
            alias: alias.clone(),
            champion: outcome.champion,
            candidate,
            champion_evaluation: outcome.champion_evaluation,
            candidate_evaluation: outcome.evaluation.as_ref().map(|evaluation| evaluation.key),
        };
        let renewed = run.policy.pull_request()?.renews_unasked().cloned();
        let (repository, number) = pull_request_of(run)?;

        let pull = self.repository_mut(&repository).ok()?.pull_requests.get_mut(&number)?;
        pull.champions.retain(|old| {
            old.file != compared.file
                || old.run == compared.run && old.gate != compared.gate
                || Some(&old.run) == renewed.as_ref()
        });
        pull.champions.push(compared);
        Some(())
    }

    /// Queues the statuses and comments whose verdicts depend on the alias.
    pub(super) fn report_moved_champion(
        &mut self,
        project: &ProjectName,
        model: &ModelName,
        alias: &str,
    ) {
        let is_moved = |compared: &ComparedChampion| {
            compared.alias.name == *model
                && matches!(&compared.alias.at, ModelAt::Alias(name) if name.as_str() == alias)
        };

        let repositories = self.ci.repositories.clone();
        for (key, repository) in repositories.iter().filter(|((owner, _), _)| owner == project) {
            for (number, pull) in &repository.pull_requests {
                for check in pull.checks.values() {
                    let mut champions = pull.champions.iter();
                    if champions.any(|it| Some(&it.run) == check.run() && is_moved(it)) {
                        self.queue_commit_status(key, check.clone());
                        self.queue_comment(key, *number);
                    }
                }
            }
        }
    }

    /// Makes the check of the pull request and file of `run` follow `to`, if it follows `from`.
    fn move_check(&mut self, run: &Run, from: &RunName, to: &RunName) -> Option<()> {
        let (key, number) = pull_request_of(run)?;
        let pull = self.repository_mut(&key).ok()?.pull_requests.get_mut(&number)?;
        let check = pull.checks.get_mut(&run.policy.trigger.as_ref()?.file)?;
        match &mut check.outcome {
            CheckOutcome::Run { run: followed, .. } if followed == from => followed.clone_from(to),
            _ => return None,
        }

        let check = check.clone();
        self.queue_commit_status(&key, check);
        self.queue_comment(&key, number);
        Some(())
    }

    /// Cancels a renewal whose task `key` has been queued, if that task may train. Returns `None` if the
    /// run goes on.
    pub(super) fn cancel_unasked_training(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
    ) -> Option<()> {
        let run = self.run(&key.project, key.run()?)?;
        run.policy.pull_request()?.renews_unasked()?;
        let stage = run.definition_of(self.tasks.get(key)?)?;
        let is_retried = run.retries > 0 || run.resubmits.is_some();
        if is_retried || !needs_request(&run.pipeline, stage) {
            return None;
        }

        let cancel = CancelRun {
            project: run.project.clone(),
            run: run.name.clone(),
            reason: format!(
                "stage {} is not cached, and a new champion alone starts no training; comment \
                 `/runyard run` on the pull request",
                stage.name
            ),
            principal: run.principal.clone(),
        };
        self.cancel_run(ctx, &cancel).ok().map(drop)
    }
}

fn pull_request_of(run: &Run) -> Option<(RepositoryRef, u64)> {
    let repository = run.policy.trigger.as_ref()?.repository.clone();
    Some(((run.project.clone(), repository), run.policy.pull_request()?.number))
}

/// Returns whether a stage may train, or write outside the cluster. Built-in stages do neither.
fn needs_request(pipeline: &Pipeline, stage: &Stage) -> bool {
    let producers = model_producers(pipeline);
    stage.role() != StageRole::BuiltIn
        && (stage.fan_out().is_sweep()
            || stage.lease.is_some()
            || matches!(stage.kind, StageKind::Task) && stage.resources.gpu.count > 0
            || producers.contains(&stage.name)
            || pipeline.lenders(&producers).contains(&stage.name))
}

/// Returns the stages with an output that is a model, or that is evaluated or promoted.
fn model_producers(pipeline: &Pipeline) -> BTreeSet<StageName> {
    let mut producers = BTreeSet::new();
    for stage in &pipeline.stages {
        if stage.outputs.values().any(|output| output.kind == "model") {
            producers.insert(stage.name.clone());
        }
        if let StageKind::Gate(gate) = &stage.kind {
            producers.extend(gate.promote.as_ref().map(|promote| promote.stage.clone()));
        }

        // Without `evaluates:`, any input of an evaluation may be its model.
        let reads_any = stage.results.is_some() && stage.evaluates.is_empty();
        let inputs = stage.inputs.iter();
        let evaluated = inputs.filter(|(name, _)| reads_any || stage.evaluates.contains(*name));
        producers.extend(evaluated.filter_map(|(_, input)| input.source.stage().cloned()));
    }
    producers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_runs_only_evaluations_and_light_stages() {
        let text = "version: 3
name: p
stages:
  clean: { run: a, outputs: { rows: out } }
  fit: { run: b, inputs: { rows: clean.rows }, outputs: { weights: out } }
  eval: { run: c, inputs: { weights: fit.weights }, results: rows.csv, resources: { gpu: 1 } }
  distill: { run: d, resources: { gpu: 1 } }
  lint: { run: e }
";
        let pipeline =
            runyard_pipeline::parse("runyard.yaml", text).expect("a valid file").pipeline;
        let unasked = pipeline.stages.iter().filter(|stage| !needs_request(&pipeline, stage));
        let names: BTreeSet<_> = unasked.map(|stage| stage.name.as_str()).collect();
        assert_eq!(names, BTreeSet::from(["eval", "lint"]));
    }
}
