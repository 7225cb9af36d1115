//! Decides whether a deploy stage asks for its `approval:`, by trying the rest of its run on a copy of
//! the state.
//!
//! The trial only chooses where the question is asked. After a waiver, `apply` makes the first stage
//! ask that would change something, so a wrong forecast passes no approval.

use runyard_pipeline::StageKind;
use runyard_state::entity::{ObjectionKind, Run, TaskState};
use runyard_state::{Command, EntryTimestamp, Resolution, ResolveTasks, State};
use runyard_types::{DurationMs, TaskKey};

use crate::deploy::{ReadText, deploy_stage_command};
use crate::release::CodeSnapshots;

/// The log index of the trial's commands, which is beyond that of any entry.
const TRIAL_INDEX: u64 = 1 << 62;
/// A deploy stage takes the most rounds: it is waived, begins and ends.
const ROUNDS_PER_STAGE: usize = 3;

/// A callback that resolves the due tasks of a run in a copy of the state. It must record nothing.
pub type ResolveRun<'a> = &'a dyn Fn(&State, &Run) -> Vec<(TaskKey, Resolution)>;

/// Returns the resolution of a task that lacks its approval: a waiver if it is a deploy stage, and
/// it and all later stages would end without a change. Otherwise it is the request. A deploy stage with
/// questions of its own gets a waiver too, and then asks for its approval together with them.
pub fn request_or_waive(
    state: &State,
    key: &TaskKey,
    resolve: ResolveRun<'_>,
    read_text: ReadText<'_>,
    snapshots: &dyn CodeSnapshots,
) -> Resolution {
    match may_waive(state, key, resolve, read_text, snapshots) {
        Some(true) => Resolution::WaiveApproval,
        Some(false) | None => Resolution::RequestApproval,
    }
}

/// Returns whether the stage and those after it would get through with their approvals waived, or
/// the stage would ask a question of its own. `None` if that is unknown.
fn may_waive(
    state: &State,
    key: &TaskKey,
    resolve: ResolveRun<'_>,
    read_text: ReadText<'_>,
    snapshots: &dyn CodeSnapshots,
) -> Option<bool> {
    let run = state.run(&key.project, key.run()?)?;
    let stage = run.stage_of(key)?;
    if !matches!(stage.kind, StageKind::Deploy(_)) {
        return Some(false);
    }

    let mut trial = state.clone();
    let at = EntryTimestamp { wall: state.clock.wall, delta: DurationMs::ZERO };
    for _ in 0..ROUNDS_PER_STAGE * run.pipeline.stages.len() {
        let before = trial.run(&run.project, &run.name)?.clone();
        let mut items = resolve(&trial, &before);
        for (_, resolution) in &mut items {
            // `apply` refuses the waiver of any other kind of stage, which then stays waiting.
            if *resolution == Resolution::RequestApproval {
                *resolution = Resolution::WaiveApproval;
            }
        }

        let deploys = trial
            .tasks_of(&before)
            .filter_map(|task| deploy_stage_command(read_text, snapshots, &trial, &task.key));
        let commands: Vec<_> =
            deploys.chain([Command::ResolveTasks(ResolveTasks { items })]).collect();
        for command in commands {
            trial.apply(TRIAL_INDEX, at, command);
        }
        if *trial.run(&run.project, &run.name)? == before {
            break;
        }
    }

    let mut asked = trial.awaited_objections(trial.run(&run.project, &run.name)?, stage).iter();
    if asked
        .any(|it| matches!(it.kind, ObjectionKind::ShorterKeep | ObjectionKind::SkippedSteps(_)))
    {
        return Some(true);
    }

    let progress = &trial.run(&run.project, &run.name)?.stages;
    let mut later = run.pipeline.stages.iter().filter(|later| run.comes_after(later, stage));
    let has_ended_well = later.all(|later| {
        let state = progress.get(&later.name).map(|it| it.state());
        matches!(state, Some(TaskState::Succeeded | TaskState::Skipped))
    });
    Some(has_ended_well && trial.tasks.get(key)?.state == TaskState::Succeeded)
}
