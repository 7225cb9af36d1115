//! CLI contexts: the stored addresses, CA and token for each cluster.

use std::fmt;
use std::path::{Path, PathBuf};

use runyard_types::{IdError, Name, ProjectName};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::token::{TokenError, UserToken};
use crate::{PemError, SecretFileError, read_secret, trusted_cas_from_pem, write_secret};

/// An error from reading or writing a context.
#[derive(Debug, thiserror::Error)]
pub enum ContextError {
    /// The context does not exist.
    #[error("context `{name}` not found in `{}`; run `runyard login` to create it", folder.display())]
    Unknown { name: Name, folder: PathBuf },
    /// The file could not be read or written, or its permissions are too open.
    #[error(transparent)]
    File(#[from] SecretFileError),
    /// The file is not a valid context file.
    #[error("`{path}` is not a valid context file; run `runyard login` again")]
    Malformed {
        path: String,
        #[source]
        source: toml::de::Error,
    },
    /// The CA certificate in the file is invalid.
    #[error("`{path}` contains an invalid CA certificate; run `runyard login` again")]
    Ca {
        path: String,
        #[source]
        source: PemError,
    },
    /// The token in the file is invalid.
    #[error("`{path}` contains an invalid token; run `runyard login` again")]
    Token {
        path: String,
        #[source]
        source: TokenError,
    },
    /// The stored name of the current context is invalid.
    #[error("the name of the current context is invalid; run `runyard context use NAME`")]
    Current(#[source] IdError),
}

/// The addresses and credentials that the CLI needs to reach one cluster.
#[derive(Clone)]
pub struct CredentialsFile {
    /// The coordinator addresses, as `host:port`.
    pub addresses: Vec<String>,
    /// The cluster's CA certificate, or two during CA rotation.
    pub ca: Vec<CertificateDer<'static>>,
    /// The user's token. `None` before `login`.
    pub token: Option<UserToken>,
}

impl fmt::Debug for CredentialsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialsFile")
            .field("addresses", &self.addresses)
            .field("token", &self.token.as_ref().map(|token| &token.id))
            .finish_non_exhaustive()
    }
}

/// The TOML representation of a context file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CredentialsToml {
    addresses: Vec<String>,
    ca: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl CredentialsFile {
    /// Reads a context file. Fails if other users have access to it.
    pub fn load(path: &Path) -> Result<Self, ContextError> {
        let display_path = || path.display().to_string();
        let stored: CredentialsToml =
            toml::from_str(&read_secret(path)?).map_err(|mut source| {
                // The error would otherwise quote the offending line, which may contain the token.
                source.set_input(None);
                ContextError::Malformed { path: display_path(), source }
            })?;

        let ca = trusted_cas_from_pem(&stored.ca)
            .map_err(|source| ContextError::Ca { path: display_path(), source })?;
        let token = stored
            .token
            .map(|text| text.parse())
            .transpose()
            .map_err(|source| ContextError::Token { path: display_path(), source })?;
        Ok(Self { addresses: stored.addresses, ca, token })
    }

    /// Writes the context file with mode 0600.
    pub fn save(&self, path: &Path) -> Result<(), ContextError> {
        let stored = CredentialsToml {
            addresses: self.addresses.clone(),
            ca: self.ca.iter().map(crate::certificate_to_pem).collect(),
            token: self.token.as_ref().map(UserToken::expose),
        };
        let text = toml::to_string(&stored).expect("strings and lists serialize to TOML");
        Ok(write_secret(path, &text)?)
    }
}

/// The directory that stores contexts as `contexts/NAME.toml`, and the current context's name in
/// `current`.
#[derive(Debug, Clone)]
pub struct ContextStore {
    folder: PathBuf,
}

impl ContextStore {
    /// Creates a store rooted at `folder`.
    pub fn at(folder: impl Into<PathBuf>) -> Self {
        Self { folder: folder.into() }
    }

    /// Returns the path of the context `name`.
    pub fn path(&self, name: &Name) -> PathBuf {
        self.folder.join("contexts").join(format!("{name}.toml"))
    }

    /// Reads the context `name`.
    pub fn load(&self, name: &Name) -> Result<CredentialsFile, ContextError> {
        let path = self.path(name);
        if !path.exists() {
            return Err(ContextError::Unknown { name: name.clone(), folder: self.folder.clone() });
        }
        CredentialsFile::load(&path)
    }

    /// Writes the context `name`.
    pub fn save(&self, name: &Name, credentials: &CredentialsFile) -> Result<(), ContextError> {
        let _lock = self.lock();
        credentials.save(&self.path(name))
    }

    /// Updates the context `name` under the store's lock. It is written back only if `change`
    /// returns `true`.
    pub fn change(
        &self,
        name: &Name,
        change: impl FnOnce(&mut CredentialsFile) -> bool,
    ) -> Result<(), ContextError> {
        let _lock = self.lock();
        let mut credentials = self.load(name)?;
        if change(&mut credentials) { credentials.save(&self.path(name)) } else { Ok(()) }
    }

    /// The project has a file of its own, because older clients refuse a context with unknown keys.
    fn project_path(&self, name: &Name) -> PathBuf {
        self.path(name).with_extension("project")
    }

    /// Returns the project that the context `name` remembers.
    pub fn project(&self, name: &Name) -> Option<ProjectName> {
        fs_err::read_to_string(self.project_path(name)).ok()?.trim().parse().ok()
    }

    /// Makes the context `name` remember `project`, or none.
    pub fn set_project(&self, name: &Name, project: Option<&str>) -> Result<(), ContextError> {
        let path = self.project_path(name);
        match project {
            Some(project) => write_secret(&path, &format!("{project}\n"))?,
            None if path.exists() => fs_err::remove_file(path).map_err(SecretFileError::Io)?,
            None => {}
        }
        Ok(())
    }

    /// Deletes the context `name`, and unsets it if it is the current one.
    pub fn remove(&self, name: &Name) -> Result<(), ContextError> {
        let _lock = self.lock();
        let remove_file = |path: PathBuf| fs_err::remove_file(path).map_err(SecretFileError::Io);
        match remove_file(self.path(name)) {
            Err(SecretFileError::Io(error)) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(ContextError::Unknown {
                    name: name.clone(),
                    folder: self.folder.clone(),
                });
            }
            result => result?,
        }

        if self.current()?.as_ref() == Some(name) {
            remove_file(self.folder.join("current"))?;
        }
        self.set_project(name, None)
    }

    /// Locks the store for writing, so that concurrent updates are not lost. On a file system
    /// without locks, the last write wins.
    fn lock(&self) -> Option<fs_err::File> {
        let folder = fs_err::File::open(&self.folder).ok()?;
        folder.file().lock().ok()?;
        Some(folder)
    }

    /// Returns the sorted names of all contexts. Other files are ignored.
    pub fn list(&self) -> Result<Vec<Name>, ContextError> {
        let entries = match fs_err::read_dir(self.folder.join("contexts")) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(SecretFileError::Io(error).into()),
        };

        let mut names: Vec<Name> = entries
            .filter_map(|entry| {
                let file = entry.ok()?.file_name();
                Name::new(file.to_str()?.strip_suffix(".toml")?).ok()
            })
            .collect();
        names.sort();
        Ok(names)
    }

    /// Returns the context used when none is specified, or `None` before the first `login`.
    pub fn current(&self) -> Result<Option<Name>, ContextError> {
        match fs_err::read_to_string(self.folder.join("current")) {
            Ok(text) => Name::new(text.trim()).map(Some).map_err(ContextError::Current),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(SecretFileError::Io(error).into()),
        }
    }

    /// Makes `name` the current context; it must exist.
    pub fn set_current(&self, name: &Name) -> Result<(), ContextError> {
        self.load(name)?;
        Ok(write_secret(&self.folder.join("current"), &format!("{name}\n"))?)
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::ca::Ca;

    fn credentials() -> CredentialsFile {
        let new_ca_certificate =
            || Ca::create("test", SystemTime::now()).expect("a CA").certificate().clone();
        CredentialsFile {
            addresses: vec!["a:7443".into(), "[::1]:7443".into()],
            ca: vec![new_ca_certificate(), new_ca_certificate()],
            token: Some(UserToken::generate()),
        }
    }

    fn name(text: &str) -> Name {
        Name::new(text).expect("a name")
    }

    #[test]
    fn contexts_can_be_saved_listed_and_selected() {
        let folder = tempfile::tempdir().expect("a folder");
        let contexts = ContextStore::at(folder.path().join("runyard"));
        assert_eq!(contexts.current().expect("readable"), None);
        assert!(contexts.list().expect("readable").is_empty());
        let saved = credentials();
        contexts.save(&name("lab"), &saved).expect("saved");
        contexts
            .save(&name("dev"), &CredentialsFile { token: None, ..saved.clone() })
            .expect("saved");
        assert_eq!(contexts.list().expect("readable"), [name("dev"), name("lab")]);
        contexts.set_current(&name("lab")).expect("set");
        assert_eq!(contexts.current().expect("readable"), Some(name("lab")));

        let back = contexts.load(&name("lab")).expect("loaded");
        assert_eq!((back.addresses, back.ca), (saved.addresses, saved.ca));
        let hash = |token: Option<UserToken>| token.map(|token| token.hash());
        assert_eq!(hash(back.token), hash(saved.token));
        assert!(contexts.load(&name("dev")).expect("loaded").token.is_none());

        let unknown = contexts.set_current(&name("prod")).expect_err("unknown").to_string();
        assert!(unknown.contains("`prod`") && unknown.contains("runyard login"), "{unknown}");
    }

    #[test]
    fn concurrent_context_changes_are_all_applied() {
        let folder = tempfile::tempdir().expect("a folder");
        let contexts = ContextStore::at(folder.path());
        contexts.save(&name("lab"), &credentials()).expect("saved");
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let contexts = &contexts;
                scope.spawn(move || {
                    for number in 0..10 {
                        let add = |credentials: &mut CredentialsFile| {
                            credentials.addresses.push(format!("c{thread}-{number}:7443"));
                            true
                        };
                        contexts.change(&name("lab"), add).expect("changed");
                    }
                });
            }
        });
        let addresses = contexts.load(&name("lab")).expect("whole").addresses;
        assert_eq!(addresses.len(), 2 + 4 * 10, "{addresses:?}");
        contexts.set_current(&name("lab")).expect("set");
        contexts.remove(&name("lab")).expect("removed");
        assert_eq!(contexts.current().expect("readable"), None);
        let gone = contexts.change(&name("lab"), |_| true).expect_err("it does not come back");
        assert!(matches!(gone, ContextError::Unknown { .. }), "{gone}");
    }

    #[test]
    fn a41_context_file_with_loose_permissions_is_rejected() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().expect("a folder");
        let contexts = ContextStore::at(folder.path());
        contexts.save(&name("lab"), &credentials()).expect("saved");
        let path = contexts.path(&name("lab"));
        fs_err::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).expect("changed");
        let error = contexts.load(&name("lab")).expect_err("too open");
        assert!(error.to_string().contains("0640"), "{error}");
    }

    #[test]
    fn a41_errors_do_not_show_the_token() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("lab.toml");
        let token = UserToken::generate().expose();
        let secret = &token[token.len() - 20..];
        for bad in [
            format!("token = \"{token}\nca = 1"),
            format!("addresses = []\nca = \"\"\ntoken = \"{token}\""),
            format!("tokn = \"{token}\""),
        ] {
            write_secret(&path, &bad).expect("written");
            let mut text = String::new();
            let error = CredentialsFile::load(&path).expect_err("malformed");
            let mut cause: Option<&dyn std::error::Error> = Some(&error);
            while let Some(error) = cause {
                text.push_str(&format!("{error}\n"));
                cause = error.source();
            }
            assert!(!text.contains(secret), "{text}");
            assert!(text.contains("lab.toml"), "{text}");
        }
        let shown = format!("{:?}", credentials());
        assert!(!shown.contains("secret"), "{shown}");
    }
}
