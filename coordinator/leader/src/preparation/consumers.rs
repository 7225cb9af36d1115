//! Predicts whether the stages that need a built-in stage (which prepares one of their inputs) will
//! run, so that nothing is fetched for a stage that is skipped.

use std::collections::BTreeMap;

use runyard_pipeline::expr::{Expr, Value};
use runyard_pipeline::{Stage, StageKind};
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::StageName;

use crate::expressions::TaskEnv;

/// Whether a stage will run, if no further stage fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StageOutlook {
    Runs,
    Skipped,
    /// Its condition, or that of a stage before it, depends on results that do not exist yet.
    Undecided,
}

/// The outlook of each stage of a run's pipeline file.
#[derive(Debug)]
pub struct StageOutlooks(BTreeMap<StageName, StageOutlook>);

impl StageOutlooks {
    pub fn for_run(state: &State, run: &Run) -> Self {
        let mut outlooks = Self(BTreeMap::new());
        for stage in run.pipeline.user_stages() {
            outlooks.0.insert(stage.name.clone(), outlooks.predict(state, run, stage));
        }
        outlooks
    }

    /// Returns the outlook of a built-in stage, from those of the waiting stages that need it.
    ///
    /// It is undecided only if all of theirs are. A stage that will be skipped still waits for the
    /// built-in stage, and an undecided one may wait for that stage in turn.
    pub(super) fn built_in_outlook(&self, run: &Run, name: &StageName) -> StageOutlook {
        let is_waiting_consumer = |stage: &&Stage| {
            stage.needs.contains(name)
                && run.stages.get(&stage.name).is_some_and(|progress| progress.waiting > 0)
        };
        let consumers = run.pipeline.stages.iter().filter(is_waiting_consumer);
        let outlooks = consumers.filter_map(|stage| self.0.get(&stage.name).copied());
        let combine = |a, b| if a == b { a } else { StageOutlook::Runs };
        outlooks.reduce(combine).unwrap_or(StageOutlook::Skipped)
    }

    /// Returns whether a stage with `rows:` will run.
    pub(super) fn has_reader_of_rows(&self, run: &Run) -> bool {
        run.pipeline.user_stages().any(|stage| {
            self.0.get(&stage.name) == Some(&StageOutlook::Runs)
                && stage.inputs.values().any(|input| input.rows.is_some())
        })
    }

    /// Predicts `stage` from the outlooks of the stages before it.
    fn predict(&self, state: &State, run: &Run, stage: &Stage) -> StageOutlook {
        let mut has_unfinished_need = false;
        let mut has_undecided_need = false;
        let mut has_unsuccessful_need = false;
        for need in run.deciding_needs(stage) {
            match run.stages.get(need) {
                Some(progress) if progress.is_final() => {
                    has_unsuccessful_need |= !progress.is_success()
                }
                Some(_) => {
                    has_unfinished_need = true;
                    has_unsuccessful_need |= self.0.get(need) == Some(&StageOutlook::Skipped)
                        && !run.is_implied_need(stage, need);
                    has_undecided_need |= self.0.get(need) == Some(&StageOutlook::Undecided);
                }
                None => {}
            }
        }

        // A condition that does not parse or evaluate fails its task, which is not a skip.
        let condition = stage.condition.as_deref().and_then(|source| Expr::parse(source).ok());
        let calls_status_function = condition.as_ref().is_some_and(Expr::asks_status);
        // `no_promote` is the reason why the run may neither promote nor deploy.
        let is_forbidden_deploy =
            matches!(stage.kind, StageKind::Deploy(_)) && run.policy.no_promote.is_some();
        let is_forbidden = is_forbidden_deploy || run.holdout_skip_reason(stage).is_some();
        if is_forbidden || has_unsuccessful_need && !calls_status_function {
            return StageOutlook::Skipped;
        }

        if let Some(condition) = condition {
            let reads_results = condition.references().any(|(name, _)| name.stage().is_some());
            if has_unfinished_need && (calls_status_function || reads_results) {
                return StageOutlook::Undecided;
            }

            let mut tasks = state.stage_tasks(&run.project, &run.name, &stage.name);
            let is_false = tasks.all(|task| {
                matches!(
                    condition.eval(&TaskEnv { state, run, stage, task }),
                    Ok(Value::Bool(false))
                )
            });
            if is_false {
                return StageOutlook::Skipped;
            }
        }

        if has_undecided_need { StageOutlook::Undecided } else { StageOutlook::Runs }
    }
}
