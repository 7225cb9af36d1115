//! Uploads segments, turns them into versions, expires and removes those, and serves a trigger on them.

use runyard_state::entity::{
    Capture, CapturedRows, Dataset, Fingerprint, LabelDelivery, PendingSegment, SubmittedFile,
    TriggerDeclaration,
};
use runyard_state::{
    AddCaptureSegment, AddPredictions, Command, CommitCapture, CountNewRows, DataTriggerChange,
    ExpireData, FiringWait, NewCapturedVersion, RefuseFiring, RemoveDataset, SetDatasetAlias,
    State, VersionContent,
};
use runyard_types::{Digest, DurationMs, ProjectName, TimestampMs, encode};

use super::{EXPORTS, TRAFFIC};
use crate::client::submission_of;
use crate::random::SimRng;
use crate::releases::developers::add_data;
use crate::releases::{ADMIN, name};

/// Its runs postpone the expiry of the version that they read.
const RETRAIN: &str = r"
version: 2
name: retrain
triggers:
  dataset: [{ name: traffic, min-new-rows: 10, cool-down: 5s }, { name: exports, min-new-rows: 10 }]
stages:
  fit: { run: 'true', resources: { cpu: 0.1 }, inputs: { rows: 'dataset://traffic@latest' } }
";

fn capture(state: &State) -> Option<&Capture> {
    state.capture(&ProjectName::default_project(), &name(TRAFFIC))
}

fn dataset(state: &State) -> Option<&Dataset> {
    state.dataset(&ProjectName::default_project(), &name(TRAFFIC))
}

/// Uploads the next segment of one of two spools, or repeats one whose acknowledgement was lost.
pub(super) fn upload_segment(state: &State, random: &mut SimRng) -> Option<Command> {
    let capture = capture(state)?;
    let spool = (*random.pick(&["first", "second"])?).to_owned();
    let received = capture.spools.get(&spool).map_or(0, |cursor| cursor.sequence);
    let sequence = if random.chance(250) { received.max(1) } else { received + 1 };

    Some(Command::AddCaptureSegment(Box::new(AddCaptureSegment {
        project: capture.project.clone(),
        deployment: capture.deployment.clone(),
        dataset: capture.settings.to.clone(),
        blob: Some(Digest::of(&encode(&(&spool, sequence)))),
        spool,
        sequence,
        bytes: 100,
        records: 1 + sequence % 5,
        // A backlog, which may expire before it becomes rows.
        newest: TimestampMs(state.clock.unadjusted_wall.0.saturating_sub(sequence % 4 * 5_000)),
        skipped: Default::default(),
        matched_drop: Vec::new(),
    })))
}

/// Sends one of a few tables of predictions, so that some are sent again.
pub(super) fn send_table(state: &State, random: &mut SimRng) -> Option<Command> {
    let (capture, table) = (capture(state)?, random.below(8));
    let segment = |records: u64| PendingSegment {
        blob: Digest::of(&encode(&(table, records))),
        bytes: 100,
        records,
        newest: state.clock.unadjusted_wall,
        received_at: DurationMs(0),
        replaces: false,
        prunes: false,
    };

    Some(Command::AddPredictions(Box::new(AddPredictions {
        project: capture.project.clone(),
        deployment: capture.deployment.clone(),
        dataset: capture.settings.to.clone(),
        table: Fingerprint::of(&table),
        segments: vec![segment(2), segment(1)],
        expired_rows: 0,
        matched_drop: Vec::new(),
    })))
}

/// Turns the first pending segments into rows. All earlier rows count as one file, which is left out once
/// its oldest row has expired.
pub(super) fn commit(state: &State, random: &mut SimRng) -> Option<Command> {
    let (capture, latest) = (capture(state)?, dataset(state).and_then(Dataset::latest));
    let consumed = &capture.pending[..capture.pending.len().min(random.between(1, 6) as usize)];
    let new_rows = consumed.iter().map(|segment| segment.records).sum();

    let earlier =
        latest.and_then(|latest| latest.captured).map(|it| it.current).unwrap_or_default();
    let has_expired = earlier.oldest.is_some_and(|oldest| oldest < capture.expired_before);
    if consumed.is_empty() && !has_expired {
        return None;
    }

    let kept = if has_expired { CapturedRows::default() } else { earlier };
    let arrival = (new_rows > 0).then_some(state.clock.unadjusted_wall);
    let (oldest, newest) = (kept.oldest.or(arrival), arrival.or(kept.newest));
    let rows = kept.rows + new_rows;
    let version = NewCapturedVersion {
        content: VersionContent {
            root: Digest::of(&encode(&(TRAFFIC, capture.commits))),
            bytes: 1,
            files: 1,
        },
        current: CapturedRows { rows, labelled: rows, oldest, newest, first_file_end: oldest },
        new_rows,
        new_labels: new_rows,
        principal: None,
    };
    Some(Command::CommitCapture(Box::new(CommitCapture {
        project: capture.project.clone(),
        dataset: capture.settings.to.clone(),
        commits: capture.commits,
        base: latest.map_or(0, |latest| latest.number),
        dropped_fields: Vec::new(),
        consumed: consumed.iter().map(|segment| segment.blob).collect(),
        version: Some(version),
        waiting_labels: None,
        label_delivery: arrival.map(|at| LabelDelivery { at, ..Default::default() }),
        skipped: Default::default(),
    })))
}

pub(super) fn expire() -> Command {
    Command::ExpireCaptures(ExpireData { project: ProjectName::default_project() })
}

/// Adds ordinary data, moves an alias of the captured dataset, or tries to remove its versions.
pub(super) fn change_datasets(state: &State, now: u64, random: &mut SimRng) -> Option<Command> {
    let (project, principal) = (ProjectName::default_project(), ADMIN.to_owned());
    let recent = Vec::from_iter(dataset(state)?.live_versions().rev().take(3));
    let version = random.pick(&recent).map(|version| version.number).filter(|_| random.chance(500));
    let dataset = name(TRAFFIC);

    Some(match random.below(10) {
        0..4 => add_data(EXPORTS, now),
        4..8 => {
            let alias = name("audited");
            Command::SetDatasetAlias(SetDatasetAlias {
                project,
                dataset,
                alias,
                version,
                principal,
            })
        }
        8 => Command::RemoveDataset(RemoveDataset { project, dataset, version, principal }),
        _ => Command::EraseDataset(RemoveDataset { project, dataset, version, principal }),
    })
}

/// Declares the trigger, or handles one of its pending firings as the leader would.
pub(super) fn serve_trigger(state: &State, now: u64, random: &mut SimRng) -> Option<Command> {
    dataset(state)?.latest()?;
    let mut submission = submission_of(RETRAIN, ADMIN, now, random.below(1 << 60));
    let Some((key @ (project, owner), trigger)) = state.data_triggers.triggers.first() else {
        let (name, text) = ("retrain.yaml".to_owned(), RETRAIN.to_owned());
        let file = SubmittedFile { name, text, params: Default::default() };
        let declaration = TriggerDeclaration::from_pipeline(&submission.pipeline)?;
        submission.data_trigger = Some(DataTriggerChange::Declare(declaration, file));
        return Some(Command::SubmitRun(Box::new(submission)));
    };

    let wall = state.clock.wall;
    let is_uncounted =
        |firing| state.firing_wait(project, trigger, firing, wall) == Some(FiringWait::Uncounted);
    if let Some(firing) = trigger.pending.iter().find(|firing| is_uncounted(*firing)) {
        return Some(Command::CountNewRows(CountNewRows {
            trigger: key.clone(),
            firing: firing.number,
            version: firing.version,
            new_rows: Ok(random.below(30)),
            alert: None,
        }));
    }

    let firing = state.due_firings(project, trigger, wall).into_iter().next()?;
    submission.pinned = state.pins_of_firing(project, &firing);
    if let Err(error) = state.resolve_pins(project, &submission.pipeline, &submission.pinned) {
        return Some(Command::RefuseFiring(RefuseFiring {
            trigger: key.clone(),
            firing: firing.number,
            reason: error.to_string(),
            is_temporary: false,
            alert: None,
        }));
    }

    submission.policy.data_firing = Some(Box::new(firing));
    submission.data_trigger = Some(DataTriggerChange::Fire(owner.clone()));
    Some(Command::SubmitRun(Box::new(submission)))
}
