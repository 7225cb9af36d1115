//! Adds and changes repositories. New settings are stored only after they have been used to read
//! the repository.

use std::time::Duration;

use runyard_ci::repositories::problem::Problem;
use runyard_git::{UrlKind, check_url};
use runyard_proto::v1::SetRepositoryRequest;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::auth::authorization::{AuthzContext, AuthzScope};
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::proposals::{already_applied, propose_idempotent};
use runyard_state::entity::{RepositoryRef, RepositorySettings, Role};
use runyard_state::{ChangeRepository, Command, RepositoryChange, State};
use tokio::time::timeout;
use tonic::Status;

use super::{find, parse_key, settings};
use crate::context::ServerContext;

/// How long the git server and the forge have to answer a probe. Less than
/// [`RESPONSE_TIMEOUT`](super::RESPONSE_TIMEOUT).
const PROBE_TIMEOUT: Duration = Duration::from_secs(14);

pub(super) async fn add(
    ctx: &ServerContext,
    principal: Principal,
    request: SetRepositoryRequest,
) -> Result<RepositoryRef, Status> {
    let is_new = true;
    store_settings(ctx, principal, request, is_new).await
}

pub(super) async fn update(
    ctx: &ServerContext,
    principal: Principal,
    request: SetRepositoryRequest,
) -> Result<RepositoryRef, Status> {
    let is_new = false;
    store_settings(ctx, principal, request, is_new).await
}

pub(super) async fn propose(
    ctx: &ServerContext,
    principal: Principal,
    key: &RepositoryRef,
    change: RepositoryChange,
) -> Result<(), Status> {
    propose_idempotent(
        &ctx.replicated,
        principal.idempotency_key,
        command(&principal, key, change),
    )
    .await?;
    Ok(())
}

fn command(principal: &Principal, key: &RepositoryRef, change: RepositoryChange) -> Command {
    Command::ChangeRepository(Box::new(ChangeRepository {
        repository: key.clone(),
        change,
        principal: principal.name.clone(),
    }))
}

async fn store_settings(
    ctx: &ServerContext,
    principal: Principal,
    request: SetRepositoryRequest,
    is_new: bool,
) -> Result<RepositoryRef, Status> {
    let key = parse_key(&request.project, &request.name)?;
    if already_applied(&ctx.replicated, principal.idempotency_key).await? {
        return Ok(key);
    }

    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let state = &*view.state;
    let settings = settings::parse(request.settings.unwrap_or_default())?;
    principal.audit_details.set_text(format!("url {:?}", settings.url));
    let change = if is_new {
        RepositoryChange::Add(settings.clone())
    } else {
        RepositoryChange::Update(settings.clone())
    };

    if is_new || find(state, &key)?.settings.url != settings.url {
        authorize_url(state, &principal, &settings.url)?;
    }
    settings::check_secrets(state, &key, &settings)?;
    probe(ctx, state, &key, &settings).await.map_err(|Problem { error, remedy, .. }| {
        let verb = if is_new { "add" } else { "change" };
        let (_, name) = &key;
        Status::failed_precondition(format!("cannot {verb} repository `{name}`: {error}; {remedy}"))
    })?;
    drop(view);

    let build = |state: &State| {
        if let Some(base) = &request.base
            && *base != super::view::settings(&find(state, &key)?.settings)
        {
            let (_, name) = &key;
            return Err(Status::aborted(format!(
                "the settings of repository `{name}` were changed concurrently; read them and try again"
            )));
        }
        Ok(command(&principal, &key, change))
    };
    ctx.updates.propose(&ctx.replicated, principal.idempotency_key, build).await?;
    Ok(key)
}

/// Checks that the caller may use `url`. A local path reads the coordinators' disks, which belong to
/// no project.
fn authorize_url(state: &State, principal: &Principal, url: &str) -> Result<(), Status> {
    if matches!(check_url(url), Ok(UrlKind::Http | UrlKind::Ssh)) {
        return Ok(());
    }

    let requirement = AuthzContext::new(principal, Some(Role::Admin), AuthzScope::AllProjects);
    requirement.authorize(state).map_err(|refusal| {
        let message = format!("cannot use a path on the coordinator: {}", refusal.message());
        Status::new(refusal.code(), message)
    })
}

/// Lists the repository's refs and open pull requests with `settings`.
async fn probe(
    ctx: &ServerContext,
    state: &State,
    key: &RepositoryRef,
    settings: &RepositorySettings,
) -> Result<(), Problem> {
    let access = &ctx.repository_access;
    let (project, _) = key;
    if let (Some(name), Some(_)) = (&settings.credential, settings.forge)
        && settings.github_app.is_none()
        && access.secret(state, project, name)?.contains("PRIVATE KEY-----")
    {
        return Err(Problem::new(
            format!("secret {name} is a private key, but the forge's API needs an access token"),
            "for a GitHub App's key, add `--github-app ID`; give an SSH key with `--ssh-key` and a token with \
             `--credential`, or use `--forge none`",
        ));
    }

    let forge = access.forge(state, key, settings)?;
    let timed_out = |server: &str| {
        Problem::new(
            format!("{server} did not answer within {}s", PROBE_TIMEOUT.as_secs()),
            "check that the coordinators can reach it, and try again",
        )
    };

    let refs = async {
        let listing = Box::pin(async {
            let mirror = access.mirror(state, key, settings).await?;
            mirror.list_refs().await?;
            Ok::<_, Problem>(())
        });
        timeout(PROBE_TIMEOUT, listing).await.unwrap_or_else(|_| Err(timed_out("the git server")))
    };
    let pull_requests = async {
        if let Some(forge) = &forge {
            let listing = timeout(PROBE_TIMEOUT, forge.list_open_pull_requests()).await;
            listing.map_err(|_| timed_out("the forge's API"))??;
        }
        Ok::<_, Problem>(())
    };

    let (refs, pull_requests) = tokio::join!(refs, pull_requests);
    refs.and(pull_requests)
}
