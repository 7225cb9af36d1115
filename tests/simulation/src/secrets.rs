//! Checks the guarantees for secrets in docs/design/testing.md: plaintext values appear only where they are
//! set and where they are delivered, and every coordinator can decrypt the latest value.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_consensus::sim::SimDisk;
use runyard_encryption::{EncryptionKey, Nonce};
use runyard_leader as leader;
use runyard_pipeline::SecretName;
use runyard_replication::StateView;
use runyard_state::entity::{Role, WorkerPhase};
use runyard_state::{ApplyResult, Command, State};
use runyard_types::{NodeName, Parent, ProjectName, WorkerKey, encode};

use crate::admin_actions::has_role;
use crate::summary::SimSummary;

/// Marker at both ends of each value. Because it repeats one byte, a scan needs to test only one
/// byte per marker length.
const MARK: &str = "~~~~~~~~";

/// Secret values by name.
type SecretValues = BTreeMap<String, Vec<u8>>;

/// Returns the cluster's encryption key, which the simulation never rotates.
fn key() -> EncryptionKey {
    EncryptionKey::parse(&"5e".repeat(32)).expect("these are 64 hexadecimal digits")
}

/// Returns the only value that `admin` ever sets, so that a command's plaintext is known without
/// decrypting it.
fn value_of(admin: &str) -> Vec<u8> {
    format!("{MARK}{admin}{MARK}").into_bytes()
}

fn shows_value(bytes: &[u8]) -> bool {
    let (mark, reach) = (MARK.as_bytes(), MARK.len() - 1);
    let mut at = reach;
    while at < bytes.len() {
        let around = || &bytes[at - reach..bytes.len().min(at + mark.len())];
        if bytes[at] == mark[0] && around().windows(mark.len()).any(|part| part == mark) {
            return true;
        }
        at += mark.len();
    }
    false
}

/// Checks that `bytes` contain no secret value. `what` names them in the error.
pub(crate) fn check_hidden(what: &str, bytes: &[u8]) -> Result<(), String> {
    match shows_value(bytes) {
        true => Err(format!("the value of a secret is in {what}")),
        false => Ok(()),
    }
}

/// Panics if `bytes` contain a secret value. For callbacks from product code, which cannot return
/// the error.
pub(crate) fn assert_hidden(what: &str, bytes: &[u8]) {
    assert!(!shows_value(bytes), "the value of a secret is in {what}");
}

/// Checks that no file on the disk, synced or not, contains a secret value.
pub(crate) fn check_disk(disk: &SimDisk) -> Result<(), String> {
    disk.files().iter().try_for_each(|(file, _)| {
        check_hidden(&file.to_string_lossy(), &disk.bytes(file).unwrap_or_default())
    })
}

/// An admin's request to set a secret, with the nonce that the system RNG would supply.
#[derive(Debug, Clone)]
pub(crate) struct SetSecretCall {
    pub(crate) name: SecretName,
    pub(crate) admin: String,
    /// Whether the value contains a byte that is invalid in an environment variable.
    pub(crate) is_malformed: bool,
    pub(crate) nonce: Nonce,
}

impl SetSecretCall {
    /// Returns the command that a leader with `state` proposes, or `None` if it rejects the
    /// request.
    pub(crate) fn command(self, state: &State) -> Option<Command> {
        let mut value = value_of(&self.admin);
        value.extend(self.is_malformed.then_some(0));
        let place = (ProjectName::default_project(), self.name);
        let set = leader::set_secret_command(state, &key(), self.nonce, place, &value, self.admin);
        let set =
            set.inspect_err(|refusal| assert_hidden("a refusal", refusal.message().as_bytes()));
        set.ok().map(Command::SetSecret)
    }
}

/// A leader's response to a node's request for a worker's secrets.
#[derive(Debug)]
pub(crate) struct SecretsDelivery {
    view: Arc<StateView>,
    node: NodeName,
    worker: WorkerKey,
    answer: Result<SecretValues, String>,
}

impl SecretsDelivery {
    pub(crate) fn new(view: Arc<StateView>, node: NodeName, worker: WorkerKey) -> Self {
        let answer =
            match leader::secrets_for_worker(&view.state, &node, &worker, || Ok(key().into())) {
                Ok(secrets) => {
                    Ok(secrets.into_iter().map(|one| (one.name, one.value.to_vec())).collect())
                }
                Err(refusal) => Err(refusal.message().to_owned()),
            };
        Self { view, node, worker, answer }
    }

    /// Returns the secrets that the worker's stage declares, if the worker is on the requesting
    /// node, belongs to the current attempt, and is about to start.
    fn names(&self) -> Option<Vec<&SecretName>> {
        let (state, key) = (&self.view.state, &self.worker.attempt);
        let task = state.tasks.get(&key.task)?;
        let attempt = task.attempts.last().filter(|last| last.number == key.number)?;
        let worker = attempt.workers.get(self.worker.rank as usize)?;
        let is_over = attempt.outcome.is_some() || attempt.stop.is_some();
        if is_over || worker.node != self.node || worker.phase >= WorkerPhase::Running {
            return None;
        }
        match &key.task.parent {
            Parent::Stage { run, stage } => {
                let run = state.run(&key.task.project, run)?;
                let acts_for_repository =
                    run.policy.automatic_trigger().is_some() && run.retried_by.is_none();
                let may = acts_for_repository
                    || !state.version_records_retrying_user()
                    || has_role(state, run.owner(), Role::Submitter);
                Some(run.pipeline.stage(stage.as_str()).filter(|_| may)?.secrets.iter().collect())
            }
            Parent::Revision { deployment, revision } => {
                let revision =
                    state.deployment(&key.task.project, deployment)?.revision(*revision)?;
                Some(revision.spec.secrets.keys().collect())
            }
        }
    }
}

/// Returns whether the command may change a secret.
pub(crate) fn may_change(command: &Command) -> bool {
    matches!(command, Command::SetSecret(_) | Command::RemoveSecret(_))
}

/// The expected secret values, keyed by the log index from which they apply.
#[derive(Debug, Default)]
pub(crate) struct SecretHistory(BTreeMap<u64, SecretValues>);

impl SecretHistory {
    /// Builds the history for a cluster re-bootstrapped at `index`.
    pub(crate) fn of(index: u64, state: &State) -> Self {
        let all = state.secrets.iter();
        let values = all.map(|((_, name), secret)| (name.to_string(), value_of(&secret.set_by)));
        Self([(index, values.collect())].into())
    }

    fn at(&self, index: u64) -> SecretValues {
        self.0.range(..=index).next_back().map(|(_, values)| values.clone()).unwrap_or_default()
    }

    /// Records an applied entry, whose accepted commands are `taken`, and checks that secrets
    /// decrypt correctly and did not leak.
    pub(crate) fn check_entry(
        &mut self,
        index: u64,
        (before, after): (&State, &State),
        taken: &[Command],
        applied: &[ApplyResult],
    ) -> Result<(), String> {
        for command in taken.iter().filter(|command| may_change(command)) {
            let mut values = self.at(index);
            match command {
                Command::SetSecret(set) => {
                    values.insert(set.name.to_string(), value_of(&set.principal));
                }
                Command::RemoveSecret(remove) => drop(values.remove(remove.name.as_str())),
                _ => {}
            }
            self.0.insert(index, values);
        }
        if self.0.contains_key(&index) || !before.secrets.ptr_eq(&after.secrets) {
            self.check_opens(index, after)?;
        }
        for one in applied.iter().filter(|_| !after.secrets.is_empty()) {
            check_hidden("an answer", &encode(&one.outcome))?;
            one.events.iter().try_for_each(|event| check_hidden("an event", &encode(&**event)))?;
        }
        Ok(())
    }

    /// Checks that decrypting the state at `index` yields exactly the latest values, and no removed
    /// secret.
    pub(crate) fn check_opens(&self, index: u64, state: &State) -> Result<(), String> {
        let mut opened = SecretValues::new();
        for ((project, name), secret) in state.secrets.iter() {
            let value =
                runyard_encryption::decrypt_secret(&key(), project, name, &secret.ciphertext);
            let value =
                value.ok_or_else(|| format!("the secret {name} does not open at {index}"))?;
            opened.insert(name.to_string(), value);
        }
        match self.at(index) {
            due if due == opened => Ok(()),
            due => Err(format!("at {index} the secrets are {}, not {}", told(&opened), told(&due))),
        }
    }

    /// Checks that a node received exactly the secrets that its worker is entitled to.
    pub(crate) fn check_given(
        &self,
        given: &SecretsDelivery,
        summary: &mut SimSummary,
    ) -> Result<(), String> {
        let SecretsDelivery { view, node, worker, answer } = given;
        let mut values = self.at(view.index);
        let due: Option<SecretValues> = given.names().and_then(|names| {
            names.into_iter().map(|name| values.remove_entry(name.as_str())).collect()
        });
        match answer {
            Ok(values) => summary.secrets_given += values.len() as u64,
            Err(refusal) => {
                check_hidden("a refusal", refusal.as_bytes())?;
                summary.secrets_refused += 1;
            }
        }
        if answer.as_ref().ok() == due.as_ref() {
            return Ok(());
        }
        let (answer, due) = (answer.as_ref().map(told), due.as_ref().map(told));
        Err(format!("{node} was answered {answer:?} for {worker}, and {due:?} is due"))
    }
}

fn told(values: &SecretValues) -> String {
    let all = values.iter().map(|(name, value)| format!("{name}={}", value.escape_ascii()));
    format!("[{}]", all.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_leak_scan_finds_marker_at_any_offset() {
        for before in 0..20 {
            for after in 0..20 {
                let among =
                    |text: &str| [&vec![0; before], text.as_bytes(), &vec![0; after]].concat();
                assert!(shows_value(&among(MARK)), "{before}, {after}");
                assert!(!shows_value(&among(&MARK[1..])), "{before}, {after}");
            }
        }
    }

    #[test]
    fn secret_leak_scan_finds_plaintext_on_simulated_disk() {
        let (disk, peer) = (SimDisk::new(), runyard_consensus::PeerId(1));
        crate::server::found(&disk, peer, &[peer]).expect("there is room");
        assert_eq!(check_disk(&disk), Ok(()));
        let (file, _) = disk.files().pop().expect("it has files");
        disk.overwrite(&file, value_of("admin-1")).expect("it is there");
        assert!(check_disk(&disk).is_err());
    }
}
