//! Remembers which stages have failed with a model, so that a partial run cannot go round them.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_pipeline_model::{ModelRef, Pipeline, Stage, StageKind};
use runyard_types::{Digest, ModelName, StageName, TaskKey};

use crate::apply::retry::depends_on;
use crate::entity::{Objection, ObjectionKind, Run, TaskState, promoted_alias};
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

impl State {
    /// Returns the stages of `full` that `partial` leaves out although one of its deploy stages needs
    /// them. Those up to a promotion make the model, and are no tests of it.
    pub fn omitted_tests(&self, partial: &Pipeline, full: &Pipeline) -> BTreeSet<StageName> {
        let deploys = Vec::from_iter(
            partial.stages.iter().filter(|it| matches!(it.kind, StageKind::Deploy(_))),
        );
        let gates = Vec::from_iter(full.stages.iter().filter(|it| promoted_alias(it).is_some()));
        let leads_to = |stages: &[&Stage], name: &StageName| {
            stages.iter().any(|stage| stage.name == *name || depends_on(full, &stage.name, name))
        };
        let names = full.stages.iter().map(|stage| &stage.name).filter(|name| {
            self.version_has_pins()
                && partial.stage(name.as_str()).is_none()
                && leads_to(&deploys, name)
                && !leads_to(&gates, name)
        });
        names.cloned().collect()
    }

    /// Records the result of each stage that the command has ended.
    pub(in crate::apply::release) fn record_test_results(&mut self, ctx: &ApplyContext) {
        if !self.version_has_pins() {
            return;
        }
        for event in &ctx.events {
            if let EventKind::TaskFinished { task, .. } | EventKind::TaskRestored { task, .. } =
                &event.kind
            {
                self.record_test_result(task);
            }
        }
    }

    fn record_test_result(&mut self, task: &TaskKey) -> Option<()> {
        // A pull request can change the test, so its result neither blocks nor clears a model.
        let run = self.run_of(task).ok().filter(|run| run.policy.no_promote.is_none())?.clone();
        let stage = run.stage_of(task).filter(|it| run.policy.reused_stage(&it.name).is_none())?;
        let has_failed = run.stage_state(stage) == TaskState::Failed;
        if !has_failed && run.stage_state(stage) != TaskState::Succeeded {
            return None;
        }

        let test = test_name(&run, &stage.name);
        for (name, root) in self.tested_models(&run, stage) {
            let Some(model) = self.models.get_mut(&(run.project.clone(), name)) else { continue };
            let changed = model.versions.iter().filter(|it| {
                it.root == root && (has_failed || it.failed_tests.contains_key(&test))
            });
            for number in Vec::from_iter(changed.map(|version| version.number)) {
                let failed_tests = &mut Arc::make_mut(model).version_mut(number)?.failed_tests;
                if has_failed {
                    failed_tests.insert(test.clone(), run.name.clone());
                } else {
                    failed_tests.remove(&test);
                }
            }
        }
        Some(())
    }

    /// Returns the models that the run has promoted, staged or set an alias to, and those that `stage` or
    /// its evaluation read. Without any, it tested those that an earlier run of the gates left.
    fn tested_models(&self, run: &Run, stage: &Stage) -> Vec<(ModelName, Digest)> {
        let promoted = run
            .upstream(stage)
            .into_iter()
            .filter_map(|gate| Some((promoted_alias(gate)?, self.gate_candidate(run, gate)?)));
        let staged = self
            .upstream_revisions(run, stage)
            .into_iter()
            .flat_map(|(_, _, revision)| revision.spec.models());
        let reader =
            if let StageKind::Gate(gate) = &stage.kind { &gate.results } else { &stage.name };
        let read = self
            .stage_tasks(&run.project, &run.name, reader)
            .take(1)
            .flat_map(|task| task.inputs.iter())
            .filter_map(|input| input.model());
        let moved = run.alias_moves.iter().filter_map(|(alias, moved)| {
            let alias: ModelRef = alias.parse().ok()?;
            let root = self.model_root(&run.project, &alias.name, moved.version?)?;
            Some((alias, root))
        });
        let mut models = Vec::from_iter(
            promoted.chain(staged).chain(read).chain(moved).map(|(it, root)| (it.name, root)),
        );
        if models.is_empty() {
            let aliases = run.policy.omitted_promotions.iter();
            models.extend(
                aliases.filter_map(|it| {
                    Some((it.name.clone(), self.model_at(&run.project, it)?.root))
                }),
            );
        }
        models
    }

    /// Returns an objection for each stage that `run` leaves out, and that has failed with these weights.
    pub(super) fn failed_test_objections(
        &self,
        run: &Run,
        model: &ModelRef,
        root: Digest,
    ) -> Vec<Objection> {
        let objections = run.policy.omitted_tests.iter().filter_map(|stage| {
            let test = test_name(run, stage);
            let mut versions =
                self.model(&run.project, &model.name)?.versions.iter().filter(|it| it.root == root);
            let (number, failed_run) =
                versions.find_map(|it| Some((it.number, it.failed_tests.get(&test)?)))?;
            let message = format!(
                "this run leaves out stage {stage}, which failed with {}@{number} in {failed_run}",
                model.name
            );
            Some(Objection { kind: ObjectionKind::FailedTest(stage.clone()), message })
        });
        objections.collect()
    }
}

fn test_name(run: &Run, stage: &StageName) -> String {
    format!("{}/{stage}", run.name.pipeline)
}
