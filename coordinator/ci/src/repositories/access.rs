//! Builds the git and forge clients of a repository from its settings and secrets.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use runyard_encryption::decrypt_secret;
use runyard_forge::Forge;
use runyard_git::{Limits, Mirror, Remote};
use runyard_pipeline::SecretName;
use runyard_pki::identity::ClusterIdentity;
use runyard_state::State;
use runyard_state::entity::{ForgeKind, RepositoryRef, RepositorySettings};
use runyard_support::error_chain;
use runyard_types::{Digest, ProjectName, encode};
use tokio::sync::Semaphore;

use super::problem::Problem;

/// Maximum number of fetches and checkouts at a time, over all repositories.
const TRANSFERS_MAX: usize = 8;

/// Opens repositories with their current credentials.
pub struct RepositoryAccess {
    /// Holds the mirrors, by project and name, and the SSH host keys.
    dir: PathBuf,
    identity: Arc<ClusterIdentity>,
    /// Forge clients keep caches, so each is reused while the digest of its settings is the same.
    forges: Mutex<BTreeMap<RepositoryRef, (Digest, Arc<Forge>)>>,
    pub(crate) transfer_permits: Semaphore,
}

impl std::fmt::Debug for RepositoryAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RepositoryAccess").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl RepositoryAccess {
    pub fn new(dir: PathBuf, identity: Arc<ClusterIdentity>) -> Self {
        let transfer_permits = Semaphore::new(TRANSFERS_MAX);
        Self { dir, identity, forges: Mutex::default(), transfer_permits }
    }

    /// Returns the value of a secret, without surrounding whitespace.
    pub fn secret(
        &self,
        state: &State,
        project: &ProjectName,
        name: &SecretName,
    ) -> Result<String, Problem> {
        let problem = |error: String| {
            Problem::lasting(
                error,
                format!("an admin can set it with `runyard secrets set {name}`"),
            )
        };
        let secret = state.secrets.get(&(project.clone(), name.clone()));
        let secret =
            secret.ok_or_else(|| problem(format!("project {project} has no secret {name}")))?;

        let key = self.identity.encryption_key_for_state(state);
        let key = key.map_err(|error| Problem::transient(error_chain(&error)))?;
        let value = decrypt_secret(&key, project, name, &secret.ciphertext)
            .ok_or_else(|| problem(format!("failed to decrypt secret {name}")))?;
        Ok(String::from_utf8_lossy(&value).trim().to_owned())
    }

    /// Returns the directory that holds the mirrors, each in `PROJECT/NAME`.
    pub(crate) fn mirrors_dir(&self) -> PathBuf {
        self.dir.join("mirrors")
    }

    /// Returns the repository's mirror. To do more with it than list refs, take the repository's turn.
    pub async fn mirror(
        &self,
        state: &State,
        key: &RepositoryRef,
        settings: &RepositorySettings,
    ) -> Result<Mirror, Problem> {
        let (project, name) = key;
        let dir = self.mirrors_dir().join(project.as_str()).join(name.as_str());
        let mut remote = self.remote(state, project, settings)?;
        if settings.github_app.is_some()
            && let Some(forge) = self.forge(state, key, settings)?
        {
            remote.token = forge.token().await?;
        }
        Ok(Mirror::new(dir, self.dir.join("known_hosts"), remote, Limits::default()))
    }

    /// Makes the repository's GitHub App, if it has one, get a new token.
    pub(crate) fn discard_app_token(&self, key: &RepositoryRef) {
        let forges = self.forges.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, forge)) = forges.get(key) {
            forge.discard_app_token();
        }
    }

    /// Returns the client of the repository's forge, or `None` for a plain git server.
    pub fn forge(
        &self,
        state: &State,
        key: &RepositoryRef,
        settings: &RepositorySettings,
    ) -> Result<Option<Arc<Forge>>, Problem> {
        let Some(kind) = settings.forge else { return Ok(None) };
        let (project, _) = key;
        let token = self.remote(state, project, settings)?.token;
        let app = match (&settings.github_app, &settings.credential) {
            (Some(app), Some(name)) => Some((app, self.secret(state, project, name)?)),
            _ => None,
        };
        let digest = Digest::of(&encode(&(kind, &settings.api, &settings.url, &token, &app)));

        let mut forges = self.forges.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, forge)) =
            forges.get(key).filter(|(cached_digest, _)| *cached_digest == digest)
        {
            return Ok(Some(Arc::clone(forge)));
        }

        let kind = match kind {
            ForgeKind::GitHub => runyard_forge::ForgeKind::GitHub,
            ForgeKind::GitLab => runyard_forge::ForgeKind::GitLab,
            ForgeKind::Gitea => runyard_forge::ForgeKind::Gitea,
        };
        let forge = Arc::new(match &app {
            Some((app, key_pem)) => Forge::for_github_app(
                &settings.api,
                &settings.url,
                &app.id,
                key_pem,
                &app.submodules,
            )?,
            None => Forge::new(kind, &settings.api, &settings.url, token.as_deref())?,
        });
        forges.retain(|repository, _| state.ci.repositories.contains_key(repository));
        forges.insert(key.clone(), (digest, Arc::clone(&forge)));
        Ok(Some(forge))
    }

    fn remote(
        &self,
        state: &State,
        project: &ProjectName,
        settings: &RepositorySettings,
    ) -> Result<Remote, Problem> {
        let read = |name: &Option<SecretName>| {
            name.as_ref().map(|name| self.secret(state, project, name)).transpose()
        };
        // A GitHub App's credential is its private key, which git never gets.
        let mut token = read(&settings.credential)?.filter(|_| settings.github_app.is_none());
        let mut ssh_key = read(&settings.ssh_key)?;

        // `--credential` may name an SSH key, which must never be sent as a token.
        if let Some(key) = token.take_if(|text| text.contains("PRIVATE KEY-----")) {
            ssh_key.get_or_insert(key);
        }
        // ssh rejects a key without its final newline.
        let ssh_key = ssh_key.map(|key| key + "\n");
        Ok(Remote { url: settings.url.clone(), token, ssh_key })
    }
}
