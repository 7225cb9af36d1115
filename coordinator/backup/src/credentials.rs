//! The record of valid credentials that the leader stores beside the blobs. A restore uses it to
//! repeat the revocations that came after its backup.
//!
//! It lists the valid credentials, because the state has no trace of removed keys and users.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use runyard_blobs::StoreError;
use runyard_blobs::store::StoreFiles;
use runyard_datadir::blob_dir::recorded_location;
use runyard_datadir::directory::local_blob_dir;
use runyard_datadir::init::INITIAL_ADMIN;
use runyard_state::entity::{Token, TokenKind, User};
use runyard_state::{
    ApiKeyChange, ChangeApiKeys, ChangeProjectKeys, Command, RevokeToken, SetUser, State,
};
use runyard_support::wall_ms;
use runyard_types::{Digest, decode, encode};
use serde::{Deserialize, Serialize};

const VALID_FILE: &str = "credentials/valid";
/// The credentials that were created after the last restored backup. They were not revoked, so they
/// stay valid if a newer backup is restored next.
const FORGOTTEN_FILE: &str = "credentials/forgotten";
const PRINCIPAL: &str = "restore";

/// The user and pool tokens, API keys and enabled users of a state, each as a digest.
#[derive(Debug, Serialize, Deserialize)]
pub struct CredentialRecord {
    generation: u64,
    /// The log index of the state.
    index: u64,
    saved_ms: u64,
    credentials: BTreeSet<Digest>,
}

impl CredentialRecord {
    pub fn new(state: &State, generation: u64, index: u64) -> Self {
        let credentials = credentials(state, PRINCIPAL).into_keys().collect();
        Self { generation, index, saved_ms: wall_ms(), credentials }
    }

    pub fn has_same_credentials(&self, other: &Self) -> bool {
        self.credentials == other.credentials
    }

    /// Replaces the store's record. Blocks.
    pub fn save(&self, files: &StoreFiles) -> Result<(), StoreError> {
        files.put(VALID_FILE, encode(self))
    }

    /// Returns the store's record, or `None` if it has none that can be decoded. Blocks.
    pub fn load(files: &StoreFiles) -> Result<Option<Self>, StoreError> {
        let read = |name: &str| -> Result<Option<Self>, StoreError> {
            Ok(files.get(name)?.and_then(|bytes| decode("the credentials", &bytes).ok()))
        };
        let Some(mut record) = read(VALID_FILE)? else { return Ok(None) };
        let forgotten = read(FORGOTTEN_FILE)?.filter(|it| it.generation == record.generation);
        record.credentials.extend(forgotten.into_iter().flat_map(|it| it.credentials));
        Ok(Some(record))
    }

    /// Stores which of these credentials `restored`, the first state of `generation`, lacks. Blocks.
    pub fn save_forgotten(
        mut self,
        files: &StoreFiles,
        restored: &State,
        generation: u64,
    ) -> Result<(), StoreError> {
        let known = credentials(restored, PRINCIPAL);
        self.credentials.retain(|credential| !known.contains_key(credential));
        files.put(FORGOTTEN_FILE, encode(&Self { generation, ..self }))
    }
}

/// Returns the commands that revoke the credentials of `restored` which were revoked after its backup at
/// `backup_index`. A removed user is disabled. `admin_token` is the ID of the restore's own token,
/// which stays valid together with its user, and which authorizes the commands that disable users.
pub fn lost_revocations(
    restored: &State,
    backup_index: u64,
    record: Option<&CredentialRecord>,
    admin_token: &str,
) -> Vec<Command> {
    let record = record.filter(|record| record.index > backup_index);
    let is_revoked = |it: &Digest| record.is_some_and(|record| !record.credentials.contains(it));
    let mut revoked = credentials(restored, admin_token);
    revoked.retain(|credential, _| is_revoked(credential));

    // The new token enables its user, which must not revive that user's other tokens.
    if let Some(admin) = restored.users.get(INITIAL_ADMIN)
        && (admin.disabled || revoked.remove(&user_digest(admin)).is_some())
    {
        revoked.extend(user_tokens(restored).filter(|it| it.name == admin.name).map(revoke_token));
    }
    revoked.remove(&token_digest(admin_token));
    revoked.into_values().collect()
}

/// Returns when the record in the blob store of the restored directory `dir` was written, or `None` if
/// none can be read from here. Blocks.
pub fn credentials_recorded_ms(dir: &Path) -> Option<u64> {
    let files = match recorded_location(dir).ok()? {
        Some(shared) => StoreFiles::from_environment(&shared).ok()?,
        None => StoreFiles::folder(local_blob_dir(dir)),
    };
    Some(CredentialRecord::load(&files).ok()??.saved_ms)
}

/// Returns each credential with the command that revokes it. `admin` is the principal that disables users.
fn credentials(state: &State, admin: &str) -> BTreeMap<Digest, Command> {
    let pool_tokens = state.tokens.values().filter(|it| it.kind == TokenKind::Pool && !it.revoked);
    let mut all = BTreeMap::from_iter(user_tokens(state).chain(pool_tokens).map(revoke_token));

    for user in state.users.values().filter(|user| !user.disabled) {
        let (name, principal) = (user.name.clone(), admin.to_owned());
        let command = SetUser { name, grant: None, disabled: Some(true), principal };
        all.insert(user_digest(user), Command::SetUser(command));
    }

    for ((project, name), deployment) in state.deployments.iter() {
        for (key_name, key) in deployment.api_keys.iter().flatten() {
            let command = ChangeApiKeys {
                project: project.clone(),
                deployment: name.clone(),
                change: ApiKeyChange::Remove { name: key_name.clone() },
                principal: PRINCIPAL.to_owned(),
            };
            let digest = digest(&format!("key {project}/{name} {}", key.hash));
            all.insert(digest, Command::ChangeApiKeys(command));
        }
    }

    for project in state.projects_with_keys() {
        for (key_name, key) in state.project_keys(project) {
            let command = ChangeProjectKeys {
                project: project.clone(),
                change: ApiKeyChange::Remove { name: key_name.clone() },
                principal: PRINCIPAL.to_owned(),
            };
            let digest = digest(&format!("key {project} {}", key.hash));
            all.insert(digest, Command::ChangeProjectKeys(command));
        }
    }
    all
}

fn user_tokens(state: &State) -> impl Iterator<Item = &Token> {
    state.tokens.values().filter(|token| token.kind == TokenKind::User && !token.revoked)
}

fn revoke_token(token: &Token) -> (Digest, Command) {
    let command = RevokeToken { id: token.id.clone(), principal: PRINCIPAL.to_owned() };
    (token_digest(&token.id), Command::RevokeToken(command))
}

fn token_digest(id: &str) -> Digest {
    digest(&format!("token {id}"))
}

/// The creation time distinguishes users with the same name.
fn user_digest(user: &User) -> Digest {
    digest(&format!("user {} {}", user.name, user.created_at.0))
}

fn digest(description: &str) -> Digest {
    Digest::of(description.as_bytes())
}
