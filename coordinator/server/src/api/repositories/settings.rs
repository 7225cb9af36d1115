//! Validates a repository's settings and fills in their defaults.
//!
//! No error quotes a URL or an invalid secret name, because either can hold a mistyped credential.
//!
//! *Branch secrets* are those that runs of refs other than release refs may get. A *reserved*
//! secret, such as a repository's credential, is given to no stage.

use axum::http::Uri;
use runyard_forge::{default_api_url, guess_forge};
use runyard_git::check_url;
use runyard_leader::run_policy::check_secret_not_reserved;
use runyard_pipeline::SecretName;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{
    ForgeKind, GitHubAppSettings, RepositoryRef, RepositorySettings, SecretReservation,
};
use runyard_types::DurationMs;
use tonic::Status;

const DEFAULT_FILE: &str = "runyard.yaml";
const POLL_MS_DEFAULT: u64 = 30_000;
const POLL_MS_MIN: u64 = 1_000;
const POLL_MS_MAX: u64 = 24 * 3_600_000;
const FILES_MAX: usize = 20;
const RELEASE_PATTERNS_MAX: usize = 50;
const BRANCH_SECRETS_MAX: usize = 100;
/// Length limit for an app ID. It rejects a client secret that is passed by mistake.
const APP_ID_BYTES_MAX: usize = 32;
const APP_SUBMODULES_MAX: usize = 100;
const URL_BYTES_MAX: usize = 2_000;
/// Maximum length of a file's path or of a pattern.
const ITEM_BYTES_MAX: usize = 255;

/// Parses the settings of a request.
pub(super) fn parse(requested: v1::RepositorySettings) -> Result<RepositorySettings, Status> {
    if requested.url.len() > URL_BYTES_MAX {
        return Err(invalid("repository URL", format!("it is longer than {URL_BYTES_MAX} bytes")));
    }
    check_url(&requested.url)
        .map_err(|error| Status::invalid_argument(format!("{error}; {}", error.remedy())))?;

    let (forge, api) = forge_and_api(&requested)?;
    let credential = optional_secret("--credential", &requested.credential)?;
    let github_app = github_app(&requested, forge)?;
    if forge.is_some() && credential.is_none() {
        return Err(Status::invalid_argument(
            "the forge needs an access token to list pull requests and post statuses; store one \
             with `runyard secrets set NAME` and give `--credential NAME`, or use `--forge none` \
             for pushes and schedules only",
        ));
    }

    check_list("--release", &requested.release, RELEASE_PATTERNS_MAX)?;
    for pattern in &requested.release {
        runyard_leader::triggers::check_release_pattern(pattern)
            .map_err(|reason| invalid(&format!("--release {pattern:?}"), reason))?;
    }
    check_list("--branch-secret", &requested.branch_secrets, BRANCH_SECRETS_MAX)?;
    let branch_secrets =
        requested.branch_secrets.iter().map(|name| secret("--branch-secret", name));

    Ok(RepositorySettings {
        forge,
        api,
        credential,
        github_app,
        ssh_key: optional_secret("--ssh-key", &requested.ssh_key)?,
        webhook_secret: optional_secret("--webhook-secret", &requested.webhook_secret)?,
        poll_interval: poll_interval(requested.poll_ms)?,
        files: files(requested.files)?,
        release_refs: requested.release,
        branch_secrets: branch_secrets.collect::<Result<_, _>>()?,
        web_ui_url: if requested.link.is_empty() {
            requested.link
        } else {
            base_url("--link", &requested.link)?
        },
        url: requested.url,
    })
}

/// Checks that every named secret exists, and that stages may get the branch secrets.
pub(super) fn check_secrets(
    state: &State,
    (project, repository): &RepositoryRef,
    settings: &RepositorySettings,
) -> Result<(), Status> {
    let credentials = [
        ("--credential", &settings.credential),
        ("--ssh-key", &settings.ssh_key),
        ("--webhook-secret", &settings.webhook_secret),
    ];
    let credentials =
        credentials.into_iter().filter_map(|(flag, name)| Some((flag, name.as_ref()?)));
    for (flag, name) in
        credentials.chain(settings.branch_secrets.iter().map(|name| ("--branch-secret", name)))
    {
        if !state.secrets.contains_key(&(project.clone(), name.clone())) {
            // Access tokens have lower-case letters, and some are valid names.
            let may_be_token = name.as_str().contains(|c: char| c.is_ascii_lowercase());
            let name = if may_be_token { "NAME" } else { name.as_str() };
            return Err(Status::failed_precondition(format!(
                "the secret of `{flag} {name}` does not exist in project {project}; store it with \
                 `runyard secrets set {name}`"
            )));
        }
    }

    for name in &settings.branch_secrets {
        if settings.credentials().any(|credential| credential == name) {
            let reason =
                format!("secret {name} is a credential of this repository, so no stage can get it");
            return Err(invalid("--branch-secret", reason));
        }
        // The new settings replace the repository's old credentials.
        if state.secret_reservation(project, name)
            != Some(SecretReservation::Repository(repository))
        {
            check_secret_not_reserved(state, project, name)
                .map_err(|reason| invalid("--branch-secret", reason))?;
        }
    }
    Ok(())
}

fn invalid(setting: &str, reason: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("invalid {setting}: {reason}"))
}

fn forge_and_api(
    requested: &v1::RepositorySettings,
) -> Result<(Option<ForgeKind>, String), Status> {
    use runyard_forge::ForgeKind::{GitHub, GitLab, Gitea};
    let kind = match requested.forge.as_str() {
        "" => guess_forge(&requested.url),
        "github" => Some(GitHub),
        "gitlab" => Some(GitLab),
        "gitea" => Some(Gitea),
        "none" => None,
        _ => return Err(invalid("--forge", "use github, gitlab, gitea or none")),
    };
    let Some(kind) = kind else {
        if !requested.api.is_empty() {
            return Err(invalid("--api", "it needs `--forge github`, `gitlab` or `gitea`"));
        }
        return Ok((None, String::new()));
    };

    let api = match requested.api.as_str() {
        "" => default_api_url(kind, &requested.url)
            .map_err(|error| Status::invalid_argument(format!("{error}; {}", error.remedy())))?,
        api => base_url("--api", api)?,
    };
    let kind = match kind {
        GitHub => ForgeKind::GitHub,
        GitLab => ForgeKind::GitLab,
        Gitea => ForgeKind::Gitea,
    };
    Ok((Some(kind), api))
}

fn github_app(
    requested: &v1::RepositorySettings,
    forge: Option<ForgeKind>,
) -> Result<Option<GitHubAppSettings>, Status> {
    let (id, submodules) = (&requested.github_app, &requested.app_submodules);
    if id.is_empty() && submodules.is_empty() {
        return Ok(None);
    }
    if id.is_empty() {
        return Err(invalid(
            "--app-submodule",
            "it needs `--github-app`; `--app-submodule ''` removes it",
        ));
    }
    if id.len() > APP_ID_BYTES_MAX || !id.chars().all(|c| c.is_ascii_alphanumeric() || c == '.') {
        return Err(invalid(
            "--github-app",
            "give the app ID or the client ID from the app's settings",
        ));
    }
    if forge != Some(ForgeKind::GitHub) || requested.credential.is_empty() {
        return Err(invalid(
            "--github-app",
            "it needs `--forge github`, and the secret with the app's private key as `--credential`; \
             `--github-app ''` removes it",
        ));
    }

    check_list("--app-submodule", submodules, APP_SUBMODULES_MAX)?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if submodules.iter().any(|name| name.is_empty() || !name.chars().all(is_plain)) {
        return Err(invalid(
            "--app-submodule",
            "give a repository's name without its owner, which must be that of this repository",
        ));
    }
    Ok(Some(GitHubAppSettings { id: id.clone(), submodules: submodules.clone() }))
}

/// Validates a URL to which paths are appended, and returns it without a trailing slash. It has
/// only characters that need no escaping in a Markdown or Slack link.
fn base_url(flag: &str, text: &str) -> Result<String, Status> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~:/%[]".contains(c);
    let is_http = |uri: Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
    };

    if text.len() <= URL_BYTES_MAX && text.chars().all(is_plain) && text.parse().is_ok_and(is_http)
    {
        return Ok(text.trim_end_matches('/').to_owned());
    }
    Err(invalid(flag, "use an http or https URL without a user, password, query or fragment"))
}

fn secret(flag: &str, text: &str) -> Result<SecretName, Status> {
    SecretName::new(text).map_err(|_| {
        invalid(
            flag,
            "give the name of a secret, such as GIT_TOKEN, and store its value with `runyard \
             secrets set GIT_TOKEN`",
        )
    })
}

fn optional_secret(flag: &str, text: &str) -> Result<Option<SecretName>, Status> {
    (!text.is_empty()).then(|| secret(flag, text)).transpose()
}

fn poll_interval(ms: u64) -> Result<DurationMs, Status> {
    match ms {
        0 => Ok(DurationMs(POLL_MS_DEFAULT)),
        POLL_MS_MIN..=POLL_MS_MAX => Ok(DurationMs(ms)),
        _ => Err(invalid("--poll", "use an interval from 1s to 24h")),
    }
}

fn files(paths: Vec<String>) -> Result<Vec<String>, Status> {
    check_list("--file", &paths, FILES_MAX)?;

    let mut files = Vec::new();
    for requested_path in &paths {
        let path = requested_path.strip_prefix("./").unwrap_or(requested_path).to_owned();
        let is_clean = path.split('/').all(|part| !matches!(part, "" | "." | ".." | ".git"))
            && !path.contains(|c: char| c.is_control() || c == '\\');
        if !is_clean {
            return Err(invalid(
                &format!("--file {requested_path:?}"),
                "use a path from the repository's root without `..`, such as ci/runyard.yaml",
            ));
        }
        if !files.contains(&path) {
            files.push(path);
        }
    }

    Ok(if files.is_empty() { vec![DEFAULT_FILE.to_owned()] } else { files })
}

fn check_list(flag: &str, items: &[String], count_max: usize) -> Result<(), Status> {
    if items.len() > count_max {
        return Err(invalid(
            flag,
            format!("it has {} values; use at most {count_max}", items.len()),
        ));
    }
    if items.iter().any(|item| item.len() > ITEM_BYTES_MAX) {
        return Err(invalid(flag, format!("a value is longer than {ITEM_BYTES_MAX} bytes")));
    }
    Ok(())
}
