//! Resolves the connection settings: coordinator addresses, trusted CAs and the user's token.

use std::fmt;
use std::path::Path;

use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_transport::token::UserToken;
use runyard_transport::{ContextStore, CredentialsFile, trusted_cas_from_pem};
use runyard_types::Name;
use rustls::pki_types::CertificateDer;

use crate::config::CliConfig;
use crate::files;
use crate::options::GlobalArgs;
use crate::paths::CliPaths;
use crate::workstation;

pub(crate) const NO_CLUSTER_MESSAGE: &str = "no cluster is configured";

/// The settings needed to connect to a cluster.
#[derive(Clone)]
pub struct ConnectionConfig {
    pub addresses: Vec<String>,
    /// The trusted CAs. A coordinator's certificate must be issued by one of them.
    pub ca: Vec<CertificateDer<'static>>,
    pub token: Option<UserToken>,
    /// Where these settings came from, for use in messages.
    pub origin: String,
    /// The context that supplied the addresses and the CA, if any.
    pub context: Option<Name>,
    /// Whether `runyard dev` wrote these settings.
    pub is_dev: bool,
    /// Whether that dev cluster or the workstation appears to be stopped. If so, a refused
    /// connection to this host is not retried.
    pub is_stopped_dev: bool,
}

impl fmt::Debug for ConnectionConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionConfig")
            .field("addresses", &self.addresses)
            .field("origin", &self.origin)
            .finish_non_exhaustive()
    }
}

impl ConnectionConfig {
    /// Resolves the settings. Flags override environment variables, which override files.
    ///
    /// A context's token is sent only to that context's addresses, never to another address given
    /// by a flag, the environment or a repository's config file. Likewise, a token given by a flag
    /// or the environment is never sent to a cluster that a directory's config file names.
    pub fn resolve(
        global: &GlobalArgs,
        config: &CliConfig,
        paths: &CliPaths,
        env_var: impl Fn(&str) -> Option<String>,
    ) -> Result<Self> {
        let stored = load_stored_credentials(global, config, paths, &env_var)?;
        let address = global.address.clone().or_else(|| env_var("RUNYARD_ADDRESS"));
        let ca = match global.ca.clone().or_else(|| env_var("RUNYARD_CA").map(Into::into)) {
            Some(path) => Some(read_ca(&path)?),
            None => None,
        };
        let is_chosen_by_folder =
            address.is_none() && stored.as_ref().is_some_and(|stored| stored.is_from_folder_config);

        let mut connection = match (address, stored) {
            (None, None) => return Err(no_cluster_error(paths)),
            (None, Some(stored)) => Self::from_stored(stored, ca),
            (Some(address), stored) => {
                let addresses = split_addresses(&address)?;
                match (stored, ca) {
                    (Some(stored), ca)
                        if addresses
                            .iter()
                            .all(|address| stored.credentials.addresses.contains(address)) =>
                    {
                        Self { addresses, context: None, ..Self::from_stored(stored, ca) }
                    }
                    (_, Some(ca)) => {
                        let origin = "--address or RUNYARD_ADDRESS".to_owned();
                        Self {
                            addresses,
                            ca,
                            token: None,
                            origin,
                            context: None,
                            is_dev: false,
                            is_stopped_dev: false,
                        }
                    }
                    (_, None) => {
                        return Err(CliError::usage(format!("no trusted CA for {address}")).help(
                            "pass the cluster's CA with --ca FILE or RUNYARD_CA, or log in with `runyard login`",
                        ));
                    }
                }
            }
        };

        if is_chosen_by_folder {
            connection.reject_foreign_token(global, &env_var)?;
        } else if let Some(path) = &global.token_file {
            connection.token = Some(parse_user_token(&files::read_secret(path)?)?);
        } else if let Some(token) = env_var("RUNYARD_TOKEN") {
            connection.token = Some(parse_user_token(&token)?);
        }
        Ok(connection)
    }

    /// Returns whether these settings are the context of `runyard dev --workstation`.
    pub fn is_workstation(&self) -> bool {
        self.context.as_ref().is_some_and(|name| name.as_str() == workstation::CONTEXT)
    }

    /// Ensures that a cluster named by a directory's config file receives only the token in its own
    /// credentials file. Fails if the user supplied another.
    fn reject_foreign_token(
        &self,
        global: &GlobalArgs,
        env_var: &impl Fn(&str) -> Option<String>,
    ) -> Result<()> {
        let token_source = match (&global.token_file, env_var("RUNYARD_TOKEN")) {
            (Some(_), _) => "--token-file",
            // If the credentials file has a token, `RUNYARD_TOKEN` is ignored, so `runyard dev`
            // works in a shell that exports another cluster's token.
            (None, Some(_)) if self.token.is_none() => "RUNYARD_TOKEN",
            _ => return Ok(()),
        };

        Err(CliError::new(
            CliErrorKind::Auth,
            format!(
                "refusing to send the token from {token_source} to {}, an address set by {} in this directory",
                self.addresses.join(", "),
                self.origin
            ),
        )
        .help("a directory's .runyard/config.toml can select one of your contexts (`context = …`), but cannot \
             choose where your token is sent; use --context NAME, or --address and --ca"))
    }

    fn from_stored(stored: StoredCredentials, ca: Option<Vec<CertificateDer<'static>>>) -> Self {
        let StoredCredentials {
            credentials,
            origin,
            context,
            is_from_folder_config,
            is_stopped_dev: is_stopped,
        } = stored;
        // `runyard dev` is the only command that names a cluster in a directory's config file. It
        // also creates the `dev` context.
        let is_dev =
            is_from_folder_config || context.as_ref().is_some_and(|name| name.as_str() == "dev");

        let CredentialsFile { addresses, ca: stored_ca, token } = credentials;
        let context = if ca.is_none() { context } else { None };
        let ca = ca.unwrap_or(stored_ca);
        Self { addresses, ca, token, origin, context, is_dev, is_stopped_dev: is_stopped }
    }
}

/// Parses a user token. The error does not contain the token.
pub fn parse_user_token(text: &str) -> Result<UserToken> {
    text.trim().parse().context(CliErrorKind::Auth, || "invalid user token".into())
}

/// Reads the cluster's CA certificates from a PEM file. There are two during a CA rotation.
pub fn read_ca(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    trusted_cas_from_pem(&files::read_text(path)?)
        .context(CliErrorKind::Usage, || format!("no CA certificate found in `{}`", path.display()))
}

/// Credentials loaded from a context or a credentials file.
struct StoredCredentials {
    credentials: CredentialsFile,
    origin: String,
    /// The context's name; `None` for a credentials file.
    context: Option<Name>,
    /// Whether a directory's config file named the credentials file.
    is_from_folder_config: bool,
    /// Whether these belong to a `runyard dev` cluster that appears to be stopped.
    is_stopped_dev: bool,
}

/// Builds the error for when no cluster is configured.
fn no_cluster_error(paths: &CliPaths) -> CliError {
    let mut help =
        "start one with `runyard dev --workstation`, or log in with `runyard login HOST:PORT --pin SHA256`"
            .to_owned();
    let context_names = ContextStore::at(&paths.config).list().unwrap_or_default();
    let context_names: Vec<String> = context_names.iter().map(ToString::to_string).collect();
    if let Some(first) = context_names.first() {
        help.push_str(&format!(
            "; saved contexts: {}; use `--context {first}` for one command, or `runyard context use \
             {first}` to set the default",
            context_names.join(", ")
        ));
    }

    CliError::usage(NO_CLUSTER_MESSAGE).help(help)
}

/// Returns the selected context, or `None` if there is none or a credentials file is used instead.
fn selected_context(
    global: &GlobalArgs,
    config: &CliConfig,
    contexts: &ContextStore,
    env_var: &impl Fn(&str) -> Option<String>,
) -> Result<Option<Name>> {
    let requested = global.context.clone().or_else(|| env_var("RUNYARD_CONTEXT"));
    let name = match (requested, &config.credentials, &config.context) {
        (Some(name), _, _) => name,
        (None, Some(_), _) => return Ok(None),
        (None, None, Some(name)) => name.clone(),
        (None, None, None) => return Ok(contexts.current()?),
    };
    Name::new(&name)
        .map(Some)
        .map_err(|error| CliError::usage(format!("invalid context name: {error}")))
}

/// Returns the selected context and the project that it remembers, unless the command goes to another
/// cluster or has another token. A broken context is reported when a command connects.
pub(crate) fn remembered_project(
    global: &GlobalArgs,
    config: &CliConfig,
    paths: &CliPaths,
    env_var: &impl Fn(&str) -> Option<String>,
) -> Option<(Name, String)> {
    let contexts = ContextStore::at(&paths.config);
    let name = selected_context(global, config, &contexts, env_var).ok()??;
    let project = contexts.project(&name)?;
    let CredentialsFile { addresses: known, token, .. } = contexts.load(&name).ok()?;
    let is_other = |text: String| token.is_none_or(|token| token.expose() != text.trim());
    if global.token_file.is_some() || env_var("RUNYARD_TOKEN").is_some_and(is_other) {
        return None;
    }
    if let Some(address) = global.address.clone().or_else(|| env_var("RUNYARD_ADDRESS"))
        && !split_addresses(&address).ok()?.iter().all(|address| known.contains(address))
    {
        return None;
    }
    Some((name, project.to_string()))
}

/// Loads the selected context or credentials file, if any.
fn load_stored_credentials(
    global: &GlobalArgs,
    config: &CliConfig,
    paths: &CliPaths,
    env_var: &impl Fn(&str) -> Option<String>,
) -> Result<Option<StoredCredentials>> {
    let contexts = ContextStore::at(&paths.config);
    let Some(name) = selected_context(global, config, &contexts, env_var)? else {
        let Some(file) = &config.credentials else { return Ok(None) };
        return Ok(Some(StoredCredentials {
            credentials: CredentialsFile::load(file)?,
            origin: format!("`{}`", file.display()),
            context: None,
            is_from_folder_config: config.has_folder_credentials,
            is_stopped_dev: config.has_folder_credentials && runyard_devcluster::is_stopped(file),
        }));
    };

    // A context does not record the cluster's directory, so there is nothing to check. An
    // unreachable dev cluster is far more likely to have been stopped than to have just crashed.
    let is_stopped = name.as_str() == "dev"
        || (name.as_str() == workstation::CONTEXT && workstation::is_stopped(paths));
    Ok(Some(StoredCredentials {
        credentials: contexts.load(&name)?,
        origin: format!("context `{name}`"),
        context: Some(name),
        is_from_folder_config: false,
        is_stopped_dev: is_stopped,
    }))
}

/// Parses a comma-separated list of `HOST:PORT` addresses.
pub fn split_addresses(text: &str) -> Result<Vec<String>> {
    text.split(',')
        .map(|address| {
            let address = address.trim().trim_start_matches("https://").trim_end_matches('/');
            let is_valid = address.rsplit_once(':').is_some_and(|(host, port)| {
                !host.is_empty() && !host.contains(['/', '@', ' ']) && port.parse::<u16>().is_ok()
            });
            if !is_valid {
                return Err(CliError::usage(format!("invalid address `{address}`"))
                    .help("use HOST:PORT, e.g. trainer.example.org:7443"));
            }
            Ok(address.to_owned())
        })
        .collect()
}

#[cfg(test)]
mod tests;
