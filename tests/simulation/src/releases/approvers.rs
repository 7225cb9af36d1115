//! Answers whatever waits for a person: gates, stages, rollouts, followed aliases and forks. Also
//! overrides rejections.

use runyard_pipeline::StageKind;
use runyard_state::entity::{Approval, Deployment, GateDecision, Role, Run, TaskState};
use runyard_state::{
    ApproveGate, ApproveGateChanges, ApproveRun, Command, ControlRollout, DecideStage,
    OverrideGate, RolloutAction, State,
};

use super::ADMIN;
use super::poller::repository_ref;
use super::repository::SimRepository;
use crate::random::SimRng;

const REASON: &str = "checked";

/// Answers a random open request, usually with an approval.
pub(crate) fn answer(state: &State, random: &mut SimRng) -> Option<Command> {
    let approve = random.chance(800);
    let mut answers = Vec::new();
    for run in state.runs.values().filter(|run| !run.state.is_final()) {
        answers.extend(answer_gate(state, run, approve));
        answers.extend(answer_stage(run, approve));
        answers.extend(answer_fork(run, random));
    }

    for deployment in state.deployments.values() {
        let progress = deployment.rolling_revision().map(|rolling| &rolling.progress);
        if progress.is_some_and(|progress| progress.paused_by.is_some()) {
            answers.push(control_rollout(deployment, RolloutAction::Resume));
        } else if progress.is_some_and(|progress| progress.awaits_approval)
            || state.awaited_follow_request(deployment).is_some()
        {
            answers.push(control_rollout(deployment, RolloutAction::Promote));
        }
    }
    random.pick(&answers).cloned()
}

fn answer_gate(state: &State, run: &Run, approve: bool) -> Option<Command> {
    let task = state.tasks_of(run).find(|task| {
        task.gate.as_ref().is_some_and(|gate| gate.decision == GateDecision::Waiting)
    })?;
    let StageKind::Gate(gate) = state.stage_kind_of(&task.key)? else { return None };
    Some(Command::ApproveGate(ApproveGate {
        task: task.key.clone(),
        approve,
        principal: ADMIN.to_owned(),
        reason: REASON.to_owned(),
        promote: runyard_leader::gate_promotion(state, run, gate).ok()?,
    }))
}

/// Overrides one of the latest gates that failed, which the state may well refuse.
pub(crate) fn override_gate(
    state: &State,
    repository: &SimRepository,
    random: &mut SimRng,
) -> Option<Command> {
    let mut failed = Vec::from_iter(
        state.tasks.values().filter(|task| task.gate.is_some() && task.state == TaskState::Failed),
    );
    failed.sort_by_key(|task| std::cmp::Reverse(task.ended_at));
    failed.truncate(2);

    let key = &random.pick(&failed)?.key;
    let run = state.run(&key.project, key.run()?)?;
    let stage = run.stage_of(key)?;
    let StageKind::Gate(gate) = &stage.kind else { return None };
    Some(Command::OverrideGate(Box::new(OverrideGate {
        task: key.clone(),
        principal: ADMIN.to_owned(),
        reason: REASON.to_owned(),
        promote: runyard_leader::gate_promotion(state, run, gate).ok()?,
        sources: runyard_leader::release::gate_sources(repository, state, run, stage),
    })))
}

fn answer_stage(run: &Run, approve: bool) -> Option<Command> {
    Some(Command::DecideStage(DecideStage {
        stage: run.stages_awaiting_approval().next()?.clone(),
        project: run.project.clone(),
        run: run.name.clone(),
        approve,
        principal: ADMIN.to_owned(),
        reason: REASON.to_owned(),
    }))
}

fn answer_fork(run: &Run, random: &mut SimRng) -> Option<Command> {
    let pull = run.policy.pull_request().filter(|pull| pull.approval == Approval::Pending)?;
    let (project, run, principal) = (run.project.clone(), run.name.clone(), ADMIN.to_owned());
    Some(if random.chance(300) {
        let (repository, pull_request) = (repository_ref(), pull.number);
        Command::ApproveGateChanges(ApproveGateChanges { repository, pull_request, run, principal })
    } else {
        Command::ApproveRun(ApproveRun { project, run, principal })
    })
}

pub(crate) fn control_rollout(deployment: &Deployment, action: RolloutAction) -> Command {
    Command::ControlRollout(ControlRollout {
        project: deployment.project.clone(),
        deployment: deployment.name.clone(),
        action,
        expected_revision_and_step: deployment
            .rolling_revision()
            .map(|rolling| (rolling.number, rolling.progress.step)),
        expected_version: None,
        principal: ADMIN.to_owned(),
        role: Role::Admin,
        reason: REASON.to_owned(),
    })
}
