//! Compares a gate's candidate with the releases that production serves besides the champion.
//!
//! Each comparison is a job of its own, in which that release takes the champion's place. It has only
//! the gate's margins, and it never rejects: if it does not pass, a person decides.

use runyard_evaluation::gate::{
    BaselineEvaluation, CheckSpec, DecisionRecord, GateSpec, Inconclusive, OnFail, Remark, Verdict,
};
use runyard_leader::resolve::model_version;
use runyard_pipeline::Gate;
use runyard_state::entity::{ReleaseIdentity, Run, ServedResult, ServedVerdict, Task};
use runyard_state::{ServedRelease, ServedRole, State};
use runyard_types::{Digest, TaskKey};
use tonic::Status;

use super::added_columns::NarrowerResults;
use super::baseline::{Baseline, BaselineModel, Evaluation};
use super::earlier_runs::LoadedRun;
use super::job::{GateJob, JobBaseline, JobRelease, JobSide};
use super::prepare::{
    BaselineRelease, ComparisonNotes, Fallbacks, GateStep, find_baseline, job_baseline,
};
use super::released_run::{ReleaseLookup, ReleasedRun};
use super::since_release::champion_release;
use crate::context::ControllerContext;

/// A served release, and the run that released it.
pub(super) type ServedLookup = (ServedRelease, ReleaseLookup);

/// A served release whose results are ready, or cannot be had.
pub(super) struct ServedBaseline {
    release: ServedRelease,
    results: JobBaseline,
    /// Its results at its release, which show whether it has taken the same test today.
    released: Option<Result<JobRelease, String>>,
    evaluation: BaselineEvaluation,
    fallbacks: Fallbacks,
}

/// The comparisons that a gate has made so far.
#[derive(Default)]
pub(super) struct ServedComparisons {
    /// `None` if the gate has no margin against the alias to which it promotes.
    verdicts: Option<Vec<ServedVerdict>>,
    /// What a person must decide about the releases that the run would replace.
    questions: Vec<Remark>,
    remarks: Vec<Remark>,
}

fn served_releases(state: &State, run: &Run, gate: &TaskKey) -> Option<Vec<ServedRelease>> {
    state.served_releases(run, run.stage_of(gate)?)
}

/// Returns the served releases that the gate may have to evaluate.
pub(super) fn baselines(state: &State, run: &Run, gate: &TaskKey) -> Vec<BaselineRelease> {
    let releases = served_releases(state, run, gate).into_iter().flatten();
    let compared = releases.filter(|release| release.role != ServedRole::AssumedStaging);
    compared.map(|release| (release.model, release.released_by)).collect()
}

/// Loads the runs of the gate's served releases. Fails while the archive cannot be read.
pub(super) async fn load(
    ctx: &ControllerContext,
    current: &LoadedRun,
    gate: &TaskKey,
) -> Result<Option<Vec<ServedLookup>>, Status> {
    let Some(releases) = served_releases(&current.state, &current.run, gate) else {
        return Ok(None);
    };

    let mut loaded = Vec::new();
    for release in releases {
        let run = ReleasedRun::load_judged(ctx, current, release.released_by.as_ref()).await?;
        loaded.push((release, run));
    }
    Ok(Some(loaded))
}

/// Gives `fallbacks` the results of the served releases. Returns the step that must come first, if any. Blocks.
pub(super) fn prepare(
    evaluation @ Evaluation { store, state, run, stage }: Evaluation<'_>,
    (gate, task): (&Gate, &Task),
    candidate: &JobSide,
    releases: Vec<ServedLookup>,
    notes: &mut ComparisonNotes,
    fallbacks: &mut Fallbacks,
) -> Result<Option<GateStep>, String> {
    let (Some(against), Ok(root)) = (&gate.against, Digest::parse(&candidate.model)) else {
        return Ok(None);
    };
    let own = ReleaseIdentity { root, evaluation: Digest::parse(&candidate.evaluation_key).ok() };

    if let Some(server) = stage.deployed_server().and_then(|server| server.stage.deploy()) {
        for (deployment, hotfix) in state.unjudged_hotfixes(run, &server.name) {
            let text = format!(
                "{deployment} serves the hotfix of {hotfix}, which this commit does not contain. This \
                 model was not compared with it, because the evaluation starts the server of {}.",
                server.name
            );
            let may_release = run.policy.no_promote.is_none();
            let list = if may_release { &mut notes.served.questions } else { &mut notes.remarks };
            list.push(Remark::warning("it would replace a hotfix", text));
        }
    }

    let verdicts = notes.served.verdicts.insert(Vec::new());
    let mut next_step = None;
    for (release, released_run) in releases {
        if state.may_replace(&run.project, &against.model, own, release.identity) {
            verdicts
                .push(ServedVerdict { release: release.identity, result: ServedResult::Passed });
            continue;
        }
        if release.role == ServedRole::AssumedStaging {
            continue;
        }

        let (mut how, mut own_fallbacks) = (BaselineEvaluation::default(), Fallbacks::default());
        let found = model_version(state, &run.project, &release.model).map_err(|(_, it)| it);
        let found = found.and_then(|version| {
            let (role, reference) = ("production", &release.model);
            let model = BaselineModel { role, reference, version, release: &released_run };
            let outputs = (&mut how, &mut own_fallbacks.champion.evaluation);
            find_baseline(evaluation, against, &model, outputs, &mut notes.remarks)
        });
        let found = match found.unwrap_or_else(Baseline::Broken) {
            Baseline::Add(command) => return Ok(Some(GateStep::Reference(command))),
            Baseline::Wait => {
                next_step = Some(GateStep::Wait);
                continue;
            }
            ready => ready,
        };
        let baseline = (&release.model, &found, how);
        let released = champion_release(evaluation, (gate, task), baseline, &released_run);
        let results = job_baseline(evaluation, found).unwrap_or_else(JobBaseline::Broken);

        own_fallbacks.champion.narrower_results = (released.iter().flatten().next())
            .and_then(|it| NarrowerResults::of((store, &run.project), candidate, it.side.clone()));
        let baseline = ServedBaseline {
            release,
            results,
            released,
            evaluation: how,
            fallbacks: own_fallbacks,
        };
        fallbacks.served.push(baseline);
    }
    Ok(next_step)
}

impl ServedBaseline {
    /// Returns the job that compares the candidate of `main` with this release.
    pub(super) fn into_job(self, main: &GateJob) -> (ServedRelease, Box<GateJob>, Fallbacks) {
        let margins = (main.spec.checks.iter())
            .filter(|check| check.margin.is_some() && check.on_fail != OnFail::Warn)
            .map(|check| CheckSpec { min: None, max: None, ..check.clone() });
        let spec = GateSpec {
            checks: margins.collect(),
            anchor_margin: None,
            champion_evaluation: self.evaluation,
            ..main.spec.clone()
        };
        let job = GateJob {
            spec,
            options: main.options.clone(),
            candidate: main.candidate.clone(),
            champion: self.results,
            anchors: Vec::new(),
            released: self.released,
            seed: main.seed,
        };
        (self.release, Box::new(job), self.fallbacks)
    }
}

impl ServedComparisons {
    /// Adds the comparison with `release`, which `record` has in the champion's place.
    pub(super) fn add(&mut self, release: &ServedRelease, record: &DecisionRecord) {
        let doubt = record.approval_reason();
        let outcome = match record.verdict {
            _ if doubt.is_some() => Some("may not be comparable with it"),
            Verdict::Pass => None,
            Verdict::Inconclusive if record.spec.inconclusive == Inconclusive::Allow => None,
            Verdict::Inconclusive => Some("may be worse"),
            Verdict::Fail => Some("is worse"),
            Verdict::CannotTest => Some("could not be compared with it"),
        };
        let detail = doubt
            .map(|doubt| format!("with {} as the champion, {doubt}", release.model))
            .or_else(|| record.champion_broken.clone())
            .or_else(|| record.deciding_scores())
            .or_else(|| record.reasons.first().cloned())
            .map_or_else(String::new, |detail| format!(": {}", detail.trim_end_matches('.')));
        let text = format!(
            "{}, which is not the champion, and this model {}{detail}.",
            describe_places(release),
            outcome.unwrap_or("passes against it")
        );

        let result = match outcome {
            None => ServedResult::Passed,
            Some(_) if release.role == ServedRole::Replaced => ServedResult::Asked,
            Some(_) => ServedResult::NotPassed,
        };
        if result == ServedResult::Asked {
            self.questions.push(Remark::warning("it would replace another release", text));
        } else {
            self.remarks.push(Remark::note(text));
        }
        self.verdicts
            .get_or_insert_default()
            .push(ServedVerdict { release: release.identity, result });
    }

    /// Returns the verdicts, and the questions for the gate's own `record`. `remarks` gets the rest. A
    /// rejected candidate asks nothing, but an admin who overrides the rejection must see the questions.
    pub(super) fn conclude(
        &mut self,
        record: &str,
        remarks: &mut Vec<Remark>,
    ) -> (Option<Vec<ServedVerdict>>, Vec<Remark>) {
        let Self { verdicts, mut questions, remarks: own } = std::mem::take(self);
        if DecisionRecord::from_bytes(record.as_bytes()).is_ok_and(|it| it.is_rejected()) {
            remarks.append(&mut questions);
        }
        remarks.extend(own);
        (verdicts, questions)
    }
}

/// Returns text such as `churn-eu serves churn@2`.
fn describe_places(release: &ServedRelease) -> String {
    let names = Vec::from_iter(release.deployments.iter().map(ToString::to_string));
    let verb = if names.len() == 1 { "serves" } else { "serve" };
    format!("{} {verb} {}", names.join(" and "), release.model)
}
