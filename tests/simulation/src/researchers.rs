//! Simulated researchers in several projects. They submit sweeps and stages with GPU shares, extend,
//! stop, cancel, retry and reuse them, and have their projects' weights changed.
//!
//! They appear in a quarter of the histories, never with those who serve models. They use their own
//! RNG, so the other histories are the same as without them.

use std::sync::Arc;

use runyard_leader::release::NoSnapshots;
use runyard_leader::reuse::{plan_reuse, select_for_reuse};
use runyard_state::entity::{Quota, Run, RunState};
use runyard_state::{
    CancelRun, Command, ExtendSweep, IdempotentCommand, RetryRun, SetQuota, State, StopSweep,
    SubmitRun,
};
use runyard_types::{Digest, DurationMs, ProjectName};

use crate::client::submission_of;
use crate::network::SimEndpoint;
use crate::random::SimRng;
use crate::research_pipelines;
use crate::wire::{ToPeer, UserOperation, UserRequest};
use crate::world::{SimEvent, World, leads};

/// Each researcher's name and project. Two compete within a project, and one with the other users.
const RESEARCHERS: [(&str, &str); 4] =
    [("cleo", "vision"), ("dan", "vision"), ("eve", "speech"), ("finn", "default")];
/// Maximum number of concurrent active runs of all researchers.
const LIVE_MAX: usize = 4;
/// Distinguishes the researchers' random stream from the others of the same seed.
const STREAM: u64 = 0x5eed << 48;

/// Returns the researchers' RNG if the history for `seed` may include them.
pub(crate) fn draw(seed: u64) -> Option<SimRng> {
    seed.is_multiple_of(3).then(|| SimRng::new(seed ^ STREAM))
}

impl World {
    /// Performs one random action of a researcher. They stop acting after the last fault.
    pub(crate) fn let_researchers_act(&mut self) {
        let Some(random) = self.researchers.as_mut().filter(|_| self.faults) else { return };
        let wait = random.between(100, 2_000);
        let asked = action(self.history.state(), self.now, random);
        self.after(wait, SimEvent::Research);
        let Some((asked, leader)) = asked.zip(self.seats.iter().position(leads)) else { return };
        // These requests are never retried, so they need no number. The network may duplicate them.
        let call = ToPeer::User(UserRequest { user: 0, number: 0, asked });
        self.send(SimEndpoint::USERS, SimEndpoint::peer(leader), SimEvent::ToPeer(leader, call));
    }
}

fn action(state: &State, now: u64, random: &mut SimRng) -> Option<UserOperation> {
    let (name, project) = *random.pick(&RESEARCHERS)?;
    let (principal, project) = (name.to_owned(), ProjectName::new(project).ok()?);
    let is_research = |run: &&Run| RESEARCHERS.iter().any(|(name, _)| run.principal == *name);
    let runs: Vec<&Run> = state.runs.values().map(|run| &**run).filter(is_research).collect();
    let live = runs.iter().filter(|run| !run.state.is_final()).count();
    let own: Vec<&Run> = runs.into_iter().filter(|run| run.principal == name).collect();
    let run = random.pick(&own).copied();
    let sweep = run.and_then(|run| state.tasks_of(run).find(|task| task.sweep().is_some()));
    let command = match random.below(100) {
        0..60 if live < LIVE_MAX => {
            let text = research_pipelines::pick(sweep.map(|sweep| &sweep.key), random);
            let mut submission = submission_of(&text, name, now, random.below(1 << 60));
            submission.project = project;
            return Some(UserOperation::Submit(Box::new(submission)));
        }
        60..68 => {
            let has_budget = sweep?.sweep()?.gpu_time_budget.is_some();
            let gpu_time = DurationMs(if has_budget { random.below(3) * 20_000 } else { 0 });
            let (task, trials) = (sweep?.key.clone(), random.below(3) as u32);
            Command::ExtendSweep(ExtendSweep { task, trials, gpu_time, principal })
        }
        68..71 => {
            let (task, now) = (sweep?.key.clone(), random.chance(500));
            Command::StopSweep(StopSweep { task, is_immediate: now, principal })
        }
        71..73 => {
            let run = run?.name.clone();
            Command::CancelRun(CancelRun { project, run, reason: String::new(), principal })
        }
        86..90 if live < LIVE_MAX && state.version >= 6 && run?.state == RunState::Succeeded => {
            let text = research_pipelines::pick(None, random);
            let submission = submission_of(&text, name, now, random.below(1 << 60));
            return Some(UserOperation::Submit(Box::new(reusing(state, run?, submission)?)));
        }
        73..90 => {
            let run = run.filter(|run| run.state != RunState::Succeeded)?.name.clone();
            Command::RetryRun(RetryRun { project, run, stage: None, principal })
        }
        90..100 => {
            let weight = Some(random.between(1, 4) as u32);
            // No simulated gang needs more than four GPUs.
            let gpus = random.chance(300).then_some(4);
            let quota = Quota { weight, gpus, ..Quota::default() };
            Command::SetQuota(SetQuota { project, quota, principal: "ops".to_owned() })
        }
        _ => return None,
    };
    let key = Digest::of(format!("research {now}").as_bytes());
    Some(UserOperation::Once(Box::new(IdempotentCommand { key, command })))
}

/// Makes `submission` take its sweep from `earlier`, if both have one.
fn reusing(state: &State, earlier: &Run, mut submission: SubmitRun) -> Option<SubmitRun> {
    let selected = ["use-best".parse().ok()?].into();
    let (stages, _) = select_for_reuse(&mut submission.pipeline, &selected).ok()?;
    let (pipeline, policy) = (Arc::new(submission.pipeline), submission.policy);
    let mut run = Run { pipeline, policy, ..earlier.clone() };
    plan_reuse(&NoSnapshots, (state, earlier), &mut run, &stages, &|_| Ok(true)).ok()?;

    let pipeline = Arc::unwrap_or_clone(run.pipeline);
    Some(SubmitRun { project: run.project, pipeline, policy: run.policy, ..submission })
}
