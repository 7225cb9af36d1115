//! Simulated people who release models, manage secrets, do the housekeeping, and gain and lose roles.
//!
//! They appear in a quarter of the histories, which they lengthen. They use their own RNG, so the
//! other histories are the same as without them.

use runyard_pipeline::SecretName;
use runyard_state::entity::{Role, TokenKind};
use runyard_state::{Command, CreateToken, Grant, RemoveSecret, SetUser, State};
use runyard_types::{Digest, ProjectName, WorkerKey};

use crate::client::{CLIENT_USER, submission_of};
use crate::network::SimEndpoint;
use crate::random::SimRng;
use crate::releases::repository::SimRepository;
use crate::releases::{ADMIN, DATASET, DEVELOPER, approvers, developers, interventions, poller};
use crate::secrets::SetSecretCall;
use crate::server::ProposalContinuation;
use crate::wire::{ToPeer, ToServer, UserOperation, UserRequest};
use crate::world::{SimEvent, World, leads};
use crate::{housekeeping, pipelines};

/// Returns whether the history for `seed` includes pushes, deployments and secrets.
pub fn has_releases(seed: u64) -> bool {
    draw(seed).is_some()
}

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
        let (state, wait) = (self.history.state(), random.between(50, 1_000));
        let asked = match self.faults {
            true => action(state, &mut self.repository, self.now, random),
            false => tidy(state, random).map(change),
        };
        let pries = if self.faults && random.chance(300) { pry(state, random) } else { None };
        let (is_new, upgrades) = (state.users.is_empty(), self.faults && random.chance(20));
        let host = random.below(self.hosts.len() as u64) as usize;
        self.after(wait, SimEvent::People);
        if upgrades {
            self.continue_upgrade();
        }

        let Some(leader) = self.seats.iter().position(leads) else { return Ok(()) };
        if is_new {
            return self.serve(leader, |server, turn| {
                server.propose(turn, setup(), ProposalContinuation::Nothing)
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

/// Returns the commands that create the users and the dataset, and connect the repository.
fn setup() -> Vec<Command> {
    let first = CreateToken {
        id: "first".to_owned(),
        kind: TokenKind::User,
        name: ADMIN.to_owned(),
        hash: Digest::of(b"first"),
        ttl: None,
        principal: ADMIN.to_owned(),
    };
    let operator = |name| set_user(name, Role::Operator, false);
    vec![
        Command::CreateToken(first),
        operator(CLIENT_USER),
        operator(DEVELOPER),
        developers::add_data(DATASET, 0),
        poller::connect(),
    ]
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

fn action(
    state: &State,
    repository: &mut SimRepository,
    now: u64,
    random: &mut SimRng,
) -> Option<UserOperation> {
    let command = match random.below(100) {
        0..25 => developers::start_run(state, repository, now, random),
        25..45 => approvers::answer(state, random),
        45..55 => approvers::answer(state, random)
            .or_else(|| approvers::override_gate(state, repository, random)),
        55..60 if repository.habits.uses_pins(state) => interventions::use_pins(random),
        55..70 if random.chance(repository.habits.intervention_permille) => {
            interventions::intervene(state, now, random)
        }
        55..70 => None,
        70..75 => housekeeping::collect(state, repository, random),
        75..83 => housekeeping::administer(state, now, random),
        83..85 => Some(set_user(DEVELOPER, *random.pick(&Role::ALL[..3])?, random.chance(200))),
        85..94 => restore_role(state),
        _ => return use_secrets(now, random),
    };
    command.map(change)
}

fn use_secrets(now: u64, random: &mut SimRng) -> Option<UserOperation> {
    let name = SecretName::new(random.pick(&["KEY", "TOKEN"])?).ok()?;
    Some(match random.below(10) {
        0..2 => {
            let key = random.below(1 << 60);
            UserOperation::Submit(Box::new(submission_of(
                pipelines::SECRETIVE,
                DEVELOPER,
                now,
                key,
            )))
        }
        2 => {
            let (project, principal) = (ProjectName::default_project(), ADMIN.to_owned());
            change(Command::RemoveSecret(RemoveSecret { project, name, principal }))
        }
        _ => {
            let nonce = std::array::from_fn(|_| random.below(256) as u8);
            let (admin, is_malformed) = (format!("admin-{now}"), random.chance(100));
            UserOperation::SetSecret(SetSecretCall { name, admin, is_malformed, nonce })
        }
    })
}

fn restore_role(state: &State) -> Option<Command> {
    (!has_role(state, DEVELOPER, Role::Operator))
        .then(|| set_user(DEVELOPER, Role::Operator, false))
}

/// Returns the next cleanup command after the last fault. Restores the role and answers all
/// requests, waits for all runs and rollouts to finish, then removes the deployments.
pub(crate) fn tidy(state: &State, random: &mut SimRng) -> Option<Command> {
    restore_role(state).or_else(|| approvers::answer(state, random)).or_else(|| {
        let deployment = state.deployments.values().find(|deployment| !deployment.is_removed())?;
        let is_idle = deployment.rolling_revision().is_none()
            && state.runs.values().all(|run| run.state.is_final());
        is_idle.then(|| interventions::remove(deployment))
    })
}

/// Picks a worker whose secrets an arbitrary node will request, regardless of where the worker is
/// placed or whether its attempt is live.
fn pry(state: &State, random: &mut SimRng) -> Option<WorkerKey> {
    let workers: Vec<&WorkerKey> = state.nodes.values().flat_map(|node| &node.workers).collect();
    let mut worker = (*random.pick(&workers)?).clone();
    worker.attempt.number -= u32::from(worker.attempt.number > 1 && random.chance(300));
    Some(worker)
}
