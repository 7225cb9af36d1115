//! Simulated operators who serve models and manage secrets: they deploy, override, roll back, and
//! gain and lose roles.
//!
//! They appear in a quarter of the histories, which they lengthen. They use their own RNG, so the
//! other histories are the same as without them.

use runyard_pipeline::SecretName;
use runyard_state::entity::{Role, TokenKind};
use runyard_state::{
    CancelRun, Command, CreateToken, Grant, RemoveDeployment, RemoveSecret, Rollback, SetUser,
    State,
};
use runyard_types::{Digest, ProjectName, WorkerKey};

use crate::client::submission_of;
use crate::deployments::deployment;
use crate::network::SimEndpoint;
use crate::random::SimRng;
use crate::secrets::SetSecretCall;
use crate::server::ProposalContinuation;
use crate::wire::{ToPeer, ToServer, UserOperation, UserRequest};
use crate::world::{SimEvent, World, leads};
use crate::{aliases, pipelines};

const ADMIN: &str = "ops";
/// The user who submits all other pipelines and always remains an operator.
const STEADY: &str = "ann";
/// The user who submits this module's pipelines, whatever their current role.
const FICKLE: &str = "bob";
/// Maximum number of concurrent active runs of `FICKLE`.
const LIVE_MAX: usize = 3;

/// Returns the operators' RNG if the history for `seed` includes them.
pub(crate) fn draw(seed: u64) -> Option<SimRng> {
    let mut random = SimRng::new(!seed);
    random.chance(250).then_some(random)
}

/// Returns whether user `name` has at least `role`. Until users exist, every name has all roles.
pub(crate) fn has_role(state: &State, name: &str, role: Role) -> bool {
    let user = state.users.get(name).filter(|user| !user.disabled);
    state.users.is_empty() || user.is_some_and(|user| user.grants.everywhere >= Some(role))
}

impl World {
    /// Performs one random operator action.
    pub(crate) fn let_people_act(&mut self) -> Result<(), String> {
        let Some(random) = &mut self.people else { return Ok(()) };
        let (state, wait) = (self.history.state(), random.between(100, 2_000));
        let asked = match self.faults {
            true => wish(state, self.now, random),
            false => tidy(state).map(change),
        };
        let (pries, is_new) = (pry(state, random).filter(|_| self.faults), state.users.is_empty());
        let host = random.below(self.hosts.len() as u64) as usize;
        self.after(wait, SimEvent::People);
        let Some(leader) = self.seats.iter().position(leads) else { return Ok(()) };
        if is_new {
            return self.serve(leader, |server, turn| {
                server.propose(turn, users(), ProposalContinuation::Nothing)
            });
        }
        if let Some(asked) = asked {
            // These requests are never retried, so they need no number.
            let call = ToPeer::User(UserRequest { user: 0, number: 0, asked });
            self.send(
                SimEndpoint::USERS,
                SimEndpoint::peer(leader),
                SimEvent::ToPeer(leader, call),
            );
        }
        if let Some((worker, host)) = pries.zip(self.hosts.keys().nth(host).cloned()) {
            self.say(&host, leader, ToServer::Secrets(worker));
        }
        Ok(())
    }
}

fn users() -> Vec<Command> {
    let first = CreateToken {
        id: "first".to_owned(),
        kind: TokenKind::User,
        name: ADMIN.to_owned(),
        hash: Digest::of(b"first"),
        ttl: None,
        principal: ADMIN.to_owned(),
    };
    let operator = |name| set_user(name, Role::Operator, false);
    vec![Command::CreateToken(first), operator(STEADY), operator(FICKLE)]
}

fn set_user(name: &str, role: Role, disabled: bool) -> Command {
    Command::SetUser(SetUser {
        name: name.to_owned(),
        grant: Some(Grant { project: None, role: Some(role) }),
        disabled: Some(disabled),
        principal: ADMIN.to_owned(),
    })
}

fn change(command: Command) -> UserOperation {
    UserOperation::Change(Box::new(command))
}

fn wish(state: &State, now: u64, random: &mut SimRng) -> Option<UserOperation> {
    let (project, principal) = (ProjectName::default_project(), ADMIN.to_owned());
    let name = SecretName::new(random.pick(&["KEY", "TOKEN"])?).ok()?;
    let own = state.runs.values().filter(|run| run.principal == FICKLE && !run.state.is_final());
    let live: Vec<_> = own.map(|run| &run.name).collect();
    let command = match random.below(100) {
        0..45 if live.len() < LIVE_MAX => {
            let versions = state.models.values().next().map_or(0, |model| model.versions.len());
            let text = pipelines::of_people(versions as u64, random);
            let submission = submission_of(&text, FICKLE, now, random.below(1 << 60));
            return Some(UserOperation::Submit(Box::new(submission)));
        }
        45..48 => {
            let run = (*random.pick(&live)?).clone();
            Command::CancelRun(CancelRun { project, run, reason: String::new(), principal })
        }
        48..60 => rollback(state, random)?,
        60..68 => aliases::by_hand(state, random)?,
        68..72 => set_user(FICKLE, *random.pick(&Role::ALL[..3])?, random.chance(200)),
        72..86 if !has_role(state, FICKLE, Role::Operator) => {
            set_user(FICKLE, Role::Operator, false)
        }
        86..97 => {
            let nonce = std::array::from_fn(|_| random.below(256) as u8);
            let (admin, is_malformed) = (format!("admin-{now}"), random.chance(100));
            return Some(UserOperation::SetSecret(SetSecretCall {
                name,
                admin,
                is_malformed,
                nonce,
            }));
        }
        97..99 => Command::RemoveSecret(RemoveSecret { project, name, principal }),
        99 if random.chance(300) => removal(state)?,
        _ => return None,
    };
    Some(change(command))
}

/// Builds a rollback to the previous revision or to any recent one, regardless of its state.
fn rollback(state: &State, random: &mut SimRng) -> Option<Command> {
    let known = deployment(state)?;
    let last: Vec<u32> = known.revisions.iter().rev().take(6).map(|one| one.number).collect();
    Some(Command::Rollback(Rollback {
        project: known.project.clone(),
        deployment: known.name.clone(),
        to: random.pick(&last).copied().filter(|_| random.chance(750)),
        principal: ADMIN.to_owned(),
        reason: String::new(),
    }))
}

fn removal(state: &State) -> Option<Command> {
    let known = deployment(state).filter(|known| !known.is_removed())?;
    Some(Command::RemoveDeployment(RemoveDeployment {
        project: known.project.clone(),
        deployment: known.name.clone(),
        principal: ADMIN.to_owned(),
    }))
}

/// Returns the next cleanup command after the last fault. Restores the role so that all runs can
/// proceed, waits for all rollouts to finish by themselves, then removes the deployment.
fn tidy(state: &State) -> Option<Command> {
    if !has_role(state, FICKLE, Role::Operator) {
        return Some(set_user(FICKLE, Role::Operator, false));
    }
    let is_rolling = deployment(state)?.rolling().is_some();
    let is_over = !is_rolling && state.runs.values().all(|run| run.state.is_final());
    removal(state).filter(|_| is_over)
}

/// Picks a worker whose secrets an arbitrary node will request, regardless of where the worker is
/// placed or whether its attempt is live.
fn pry(state: &State, random: &mut SimRng) -> Option<WorkerKey> {
    let workers: Vec<&WorkerKey> = state.nodes.values().flat_map(|node| &node.workers).collect();
    let mut worker = (*random.pick(&workers)?).clone();
    worker.attempt.number -= u32::from(worker.attempt.number > 1 && random.chance(300));
    Some(worker)
}
