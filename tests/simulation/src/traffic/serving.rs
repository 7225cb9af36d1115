//! Deploys models that capture their traffic, ends their replays, and reports drift and falls in quality.

use runyard_state::entity::{
    Deployment, LiveFinding, LiveLook, ReplacedFall, Replay, ReplayOutcome,
};
use runyard_state::{
    AddModelVersion, Command, RecordLook, RevisionUpdate, State, SubmitRun, UpdateRevision,
};
use runyard_types::{Digest, ProjectName};

use super::{CHURN, TRAFFIC};
use crate::client::submission_of;
use crate::random::SimRng;
use crate::releases::developers::upload;
use crate::releases::repository::SimRepository;
use crate::releases::{ADMIN, name};

const ROLLOUTS: [&str; 3] =
    ["rollout: { replay: 5 },", "rollout: { replay: 5, steps: [20%, 100%], hold: 1s },", ""];

pub(super) fn deployment(state: &State) -> Option<&Deployment> {
    Some(state.deployment(&ProjectName::default_project(), &name(CHURN))?)
}

/// Deploys the newest model, or adds one if it has been deployed. One deploy in ten has no `capture:`.
/// A third of the deployments have `publish:`.
pub(super) fn deploy(
    state: &State,
    repository: &SimRepository,
    now: u64,
    random: &mut SimRng,
) -> Option<Command> {
    if state.runs.values().any(|run| run.code_root.is_some() && !run.state.is_final()) {
        return None;
    }

    let model = state.model(&ProjectName::default_project(), &name(CHURN));
    let newest = model.map_or(0, |model| model.highest_version_number());
    let last_revision = deployment(state).and_then(|it| it.revisions.last());
    if newest == last_revision.map_or(0, |revision| revision.spec.model_version) {
        return Some(Command::AddModelVersion(Box::new(AddModelVersion {
            project: ProjectName::default_project(),
            model: name(CHURN),
            content: upload(now),
            source: "weights/".to_owned(),
            notes: Default::default(),
            alias: None,
            principal: ADMIN.to_owned(),
            task: None,
        })));
    }

    let publishes = state.version_has_pins()
        && deployment(state).map_or(now.is_multiple_of(3), Deployment::is_published);
    let command = if publishes {
        "publish: { run: python serve.py, lease: 50s }"
    } else {
        "run: python serve.py, keep-warm: 15s"
    };
    let capture = if random.chance(900) {
        let rollout = if publishes { "" } else { *random.pick(&ROLLOUTS)? };
        format!("capture: {{ to: {TRAFFIC}, every: 1s, keep: 15s }}, {rollout}")
    } else {
        String::new()
    };
    let text = format!(
        "version: 2\nname: serve\nstages:\n  serve: {{ resources: {{ cpu: 0.1 }}, env: {{ BUILD: '{now}' }}, \
         deploy: {{ name: {CHURN}, model: {CHURN}@{newest}, {capture} {command}, \
         watch: {{ on-alarm: rollback }} }} }}\n"
    );
    Some(Command::SubmitRun(Box::new(SubmitRun {
        code_root: Some(repository.commits[repository.head].root),
        ..submission_of(&text, ADMIN, now, random.below(1 << 60))
    })))
}

fn update(deployment: &Deployment, revision: u32, update: RevisionUpdate) -> Command {
    let (project, deployment) = (deployment.project.clone(), deployment.name.clone());
    Command::UpdateRevision(UpdateRevision { project, deployment, revision, update })
}

/// Ends the running replay with a random outcome.
pub(super) fn finish_replay(state: &State, random: &mut SimRng) -> Option<Command> {
    use ReplayOutcome::{Failed, Inconclusive, Interrupted, Passed, Skipped};

    let deployment = deployment(state)?;
    let revision = deployment.running_replay()?.number;
    let outcome =
        *random.pick(&[Passed, Passed, Passed, Failed, Inconclusive, Skipped, Interrupted])?;
    let replay = Box::new(Replay::new(outcome, deployment.serving?));
    Some(update(deployment, revision, RevisionUpdate::FinishReplay { replay }))
}

/// Records a look at the captured traffic. The real leader raises the alarm for its finding.
pub(super) fn look_at_traffic(state: &State, random: &mut SimRng) -> Option<Command> {
    let deployment = deployment(state)?;
    let basis = state.live_basis(deployment)?;
    let (revision, number) = (basis.revision, deployment.next_look_number());
    let is_drift = random.chance(800);
    let metric = (!is_drift && state.version >= 7).then(|| "f1".to_owned());
    let finding = LiveFinding { is_drift, reason: "it has changed".to_owned(), metric };
    let capture = state.capture(&deployment.project, &basis.dataset)?;
    let replaced =
        deployment.replaced_models(deployment.serving_revision()?, capture.expired_before);
    let fallen =
        replaced.first().filter(|_| number % 2 == 1 && state.version_watches_replaced_models());
    let look = LiveLook {
        earlier_looks: state.earlier_looks(deployment),
        replaced_fall: fallen
            .map(|it| ReplacedFall { revisions: [it.number].into(), reason: "it fell".to_owned() }),
        basis,
        number,
        report: Digest::of(&number.to_le_bytes()),
        labelled_until: None,
        used_fields: Default::default(),
        rows_added: capture.rows_added,
        labels_added: capture.labels_added,
        findings: Vec::from_iter(random.chance(400).then_some(finding)),
    };

    let record = RecordLook { look, training_summary: None };
    Some(update(deployment, revision, RevisionUpdate::RecordLook(Box::new(record))))
}
