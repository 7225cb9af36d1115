//! Renders one outbox item from the current state and sends it.

use std::time::Duration;

use futures::future::join_all;
use runyard_forge::ForgeError;
use runyard_state::entity::{CommitCheck, OutboxKey, OutboxMessage, Repository};
use runyard_transport::task;
use runyard_types::{Digest, encode};
use tokio_util::task::AbortOnDropHandle;

use super::link::PageLinks;
use super::queue::{Delivery, DeliveryOutcome};
use super::run_summary::{CheckReport, RunSummary};
use super::{comment, notification, reply, run_details, status};
use crate::context::CiContext;
use crate::repositories::problem::Problem;

/// Timeout for rendering and sending one item, which may take several requests.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a comment waits for the last log lines of failed tasks to be sealed.
const LOG_WAIT_MS: u64 = 8_000;

/// Tries once to deliver an item, in a task that ends when the future is dropped.
pub(super) async fn deliver(ctx: &CiContext, delivery: &Delivery) -> DeliveryOutcome {
    let (ctx, delivery) = (ctx.clone(), delivery.clone());
    let sending = task::spawn("outbox delivery", async move { send(&ctx, &delivery).await });
    match tokio::time::timeout(DELIVERY_TIMEOUT, AbortOnDropHandle::new(sending)).await {
        Ok(Ok(Ok(outcome) | Err(outcome))) => outcome,
        Ok(Err(error)) => transient_problem(format!("failed to deliver an item: {error}")).into(),
        Err(_) => {
            transient_problem(format!("delivery timed out after {DELIVERY_TIMEOUT:?}")).into()
        }
    }
}

/// Returns `Err` with the outcome of a failure, so that `?` can convert errors.
async fn send(ctx: &CiContext, delivery: &Delivery) -> Result<DeliveryOutcome, DeliveryOutcome> {
    // `last_sent` is the digest of what was last delivered under this key.
    let Delivery { key, item, last_sent, waited_ms, rechecked_pull } = delivery;
    let Some(name) = key.repository() else {
        notification::send(ctx, key, &item.message).await?;
        return Ok(DeliveryOutcome::Sent(Digest::of(&encode(key))));
    };

    let (repository, forge) = {
        let state = &ctx.replicated.local_view().state;
        let Some(repository) = state.ci.repositories.get(name).cloned() else {
            return Ok(DeliveryOutcome::Unchanged);
        };
        let forge = ctx.repository_access.forge(state, name, &repository.settings)?;
        (repository, forge)
    };
    let Some(forge) = forge else { return Ok(DeliveryOutcome::Unchanged) };

    let digest = match (key, &item.message) {
        (_, OutboxMessage::Status(check)) => {
            let CommitCheck { commit, status_name, .. } = check;
            let mut new_pipeline = None;
            if let Some(number) = *rechecked_pull {
                new_pipeline = forge.pipeline_without_status(number, commit, status_name).await?;
                if new_pipeline.is_none() {
                    return Ok(DeliveryOutcome::Unchanged);
                }
            }

            let status = {
                let (ctx, mut report) = load_report(ctx, &repository, check).await?;
                if let Some(run) = report.run.as_mut().filter(|run| run.may_quote())
                    && forge.is_public().await?
                {
                    run_details::make_public(&ctx, run).await;
                }
                status::render(&report)
            };
            let digest = Digest::of(format!("{status:?}").as_bytes());
            if *last_sent == Some(digest) {
                return Ok(DeliveryOutcome::Unchanged);
            }
            match new_pipeline {
                Some(pipeline) => forge.add_status_to_pipeline(&pipeline, &status).await?,
                None => forge.set_status(commit, &status).await?,
            }
            digest
        }
        (OutboxKey::Comment { pull_request, .. }, OutboxMessage::Comment(checks)) => {
            let mut loaded = Vec::new();
            for check in checks {
                loaded.push(load_report(ctx, &repository, check).await?);
            }
            let mut runs = loaded.iter().filter_map(|(_, report)| report.run.as_ref());
            if *waited_ms < LOG_WAIT_MS && runs.any(RunSummary::awaits_logs) {
                return Ok(DeliveryOutcome::NotReady);
            }

            let may_quote =
                loaded.iter().any(|(_, it)| it.run.as_ref().is_some_and(RunSummary::may_quote));
            let is_public = may_quote && forge.is_public().await?;
            let reports =
                loaded.into_iter().map(|(ctx, report)| run_details::add(ctx, report, is_public));
            let reports = join_all(reports).await;
            let marker = comment::marker(name);
            let chars_max = forge.comment_chars_max().saturating_sub(marker.len() + 1);
            let body = comment::render(&reports, chars_max);
            let digest = Digest::of(body.as_bytes());
            if *last_sent == Some(digest) {
                return Ok(DeliveryOutcome::Unchanged);
            }
            forge.upsert_comment(*pull_request, &marker, &body).await?;
            digest
        }
        (OutboxKey::Reply { pull_request, comment, .. }, OutboxMessage::Reply(text)) => {
            let (marker, body) = (reply::marker(name, *comment), reply::render(text));
            forge.upsert_comment(*pull_request, &marker, &body).await?;
            Digest::of(body.as_bytes())
        }
        _ => return Ok(DeliveryOutcome::Unchanged),
    };
    Ok(DeliveryOutcome::Sent(digest))
}

/// Summarizes the run that `check` follows. Also returns a context whose views hold that run even
/// if it is archived.
async fn load_report(
    ctx: &CiContext,
    repository: &Repository,
    check: &CommitCheck,
) -> Result<(CiContext, CheckReport), Problem> {
    let mut report = CheckReport { check: check.clone(), run: None };
    let Some(name) = check.run() else { return Ok((ctx.clone(), report)) };
    let project = &repository.project;
    let links = PageLinks::new(&repository.settings.web_ui_url, &ctx.identity.web_url, project);
    let ctx = ctx.host.with_archived(project.as_str(), &name.to_string()).await;
    let ctx = ctx.map_err(|error| {
        transient_problem(format!("failed to read run {name}: {}", error.message()))
    })?;

    let view = ctx.replicated.local_view();
    report.run = match view.state.run(project, name) {
        Some(run) => Some(RunSummary::new(&view.state, run, links.run(name))),
        None if view.state.is_archived(project, name) => {
            return Err(transient_problem(format!(
                "run {name} was archived while it was being read"
            )));
        }
        None => None,
    };
    Ok((ctx, report))
}

fn transient_problem(error: String) -> Problem {
    Problem::new(error, "the leader tries again within a minute")
}

impl From<Problem> for DeliveryOutcome {
    fn from(problem: Problem) -> Self {
        Self::Failed { problem, retry_after_ms: None }
    }
}

impl From<ForgeError> for DeliveryOutcome {
    fn from(error: ForgeError) -> Self {
        if error.is_permanent() {
            return Self::Refused(error.into());
        }
        let millis = |wait: Duration| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        Self::Failed { retry_after_ms: error.retry_after().map(millis), problem: error.into() }
    }
}
