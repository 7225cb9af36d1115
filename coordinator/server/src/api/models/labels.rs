//! Receives a table of labels, and has it joined with a deployment's captured rows.

use std::sync::Arc;
use std::time::Duration;

use runyard_controllers::capture::{LabelTable, commit};
use runyard_controllers::capture_writer::CaptureKey;
use runyard_proto::v1::{AddLabelsRequest, AddLabelsResponse, RowLabel};
use runyard_proto::{LABEL_BYTES_MAX, LABELS_BYTES_MAX, LABELS_MAX, label_bytes};
use runyard_requests::admission::storage_quota::check_storage_quota;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::auth::authorization::{authorize_dataset_version, require_project_role};
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_state::State;
use runyard_state::entity::{Capture, Deployment, Role};
use runyard_types::DeploymentName;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use crate::context::ServerContext;

/// How long a client may pause, while other calls may be waiting for it.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn add(
    ctx: &ServerContext,
    principal: &Principal,
    mut messages: impl Stream<Item = Result<AddLabelsRequest, Status>> + Unpin,
) -> Result<AddLabelsResponse, Status> {
    let first = messages.next().await;
    let first = first.ok_or_else(|| Status::invalid_argument("the request is empty"))??;
    if first.total > LABELS_MAX {
        return Err(over_limit(&format!("{} labels", first.total), LABELS_MAX));
    }
    let capture_key = admit(ctx, principal, &first).await?;
    let _slot = ctx.capture_writer.label_table_slot().await;

    let AddLabelsRequest { key, total, labels, replace, .. } = first;
    let table = LabelTable {
        key: Some(key).filter(|key| !key.is_empty()),
        labels: receive_labels(labels, messages, total).await?,
        replaces: replace,
        principal: principal.name.clone(),
    };

    let (version, report) =
        commit(&ctx.controller_context(), &capture_key, Some(Arc::new(table))).await?;
    let report = report.ok_or_else(|| Status::internal("the labels were not joined"))?;
    Ok(AddLabelsResponse {
        dataset: capture_key.1.to_string(),
        version,
        matched: report.matched,
        unmatched: report.unmatched,
        unmatched_examples: report.unmatched_examples,
        rows_labelled: report.rows_labelled,
        rows_corrected: report.rows_corrected,
        rows_unchanged: report.rows_unchanged,
        rows_withdrawn: replace.then_some(report.rows_cleared),
        rows_kept: report.rows_kept,
        unfit: report.unfit,
        warning: report.warning.unwrap_or_default(),
    })
}

/// Checks all that does not depend on the labels, and returns the dataset that gets them.
async fn admit(
    ctx: &ServerContext,
    principal: &Principal,
    request: &AddLabelsRequest,
) -> Result<CaptureKey, Status> {
    let project = names::parse_project(&request.project)?;
    let name = DeploymentName::new(&request.deployment)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

    let deployment = view.state.deployment(&project, &name).ok_or_else(|| {
        Status::not_found(format!("deployment `{name}` not found; `runyard deploy ls` lists them"))
    })?;
    let capture = view.state.recording_capture(&project, &name).ok_or_else(|| {
        Status::failed_precondition(format!(
            "{name} captures no traffic, so it has no rows to label; add `capture: {{ to: DATASET }}` \
             to its `deploy:`"
        ))
    })?;
    authorize(&view.state, principal, deployment, capture)?;

    if !request.key.is_empty() && capture.settings.key.as_ref() != Some(&request.key) {
        let actual = capture.settings.key.as_ref();
        let actual = actual.map_or_else(|| "no `key`".to_owned(), |key| format!("`key: {key}`"));
        return Err(Status::failed_precondition(format!(
            "the labels are by {:?}, but the `capture:` of {name} has {actual}; name the rows by \
             `request_id`, or change `key`",
            request.key
        )));
    }

    check_storage_quota(&ctx.replicated, &ctx.store, &project)?;
    Ok((project, capture.settings.to.clone()))
}

/// Requires the operator role if labels can change what is in production.
fn authorize(
    state: &State,
    principal: &Principal,
    deployment: &Deployment,
    capture: &Capture,
) -> Result<(), Status> {
    authorize_dataset_version(state, principal, &capture.project, &capture.settings.to)?;

    if !deployment.alarm_acts() {
        return Ok(());
    }

    require_project_role(state, principal, &capture.project, Role::Operator).map_err(|status| {
        Status::permission_denied(format!(
            "labels can raise an alarm, on which {} retrains or rolls back: {}",
            deployment.name,
            status.message()
        ))
    })
}

/// Returns `first` and the labels of all further messages, which must be `total` in number.
async fn receive_labels(
    first: Vec<RowLabel>,
    mut messages: impl Stream<Item = Result<AddLabelsRequest, Status>> + Unpin,
    total: u64,
) -> Result<Vec<RowLabel>, Status> {
    let (mut labels, mut bytes) = (Vec::new(), 0);
    let mut next = Some(first);

    while let Some(batch) = next {
        for size in batch.iter().map(label_bytes) {
            if size > LABEL_BYTES_MAX {
                return Err(Status::invalid_argument(format!(
                    "a label has {size} bytes, over the limit of {LABEL_BYTES_MAX}; none was added"
                )));
            }
            bytes += size;
        }
        if bytes > LABELS_BYTES_MAX {
            return Err(over_limit(&format!("{bytes} bytes of labels"), LABELS_BYTES_MAX));
        }

        labels.extend(batch);
        if labels.len() as u64 > total {
            break;
        }

        let message =
            tokio::time::timeout(MESSAGE_TIMEOUT, messages.next()).await.map_err(|_| {
                Status::deadline_exceeded("timed out waiting for more labels; none was added")
            })?;
        next = message.transpose()?.map(|message| message.labels);
    }

    // A stream that its client has cancelled can look like one that has ended.
    if labels.len() as u64 != total {
        return Err(Status::invalid_argument(format!(
            "{total} labels were announced, but {} arrived; none was added, so send them again",
            labels.len()
        )));
    }
    Ok(labels)
}

fn over_limit(amount: &str, limit: u64) -> Status {
    Status::invalid_argument(format!(
        "{amount} are over the limit of {limit} for one call; none was added, so split the file"
    ))
}

#[cfg(test)]
mod tests {
    use runyard_requests::auth::authentication::request_principal;
    use runyard_state::entity::Grants;
    use runyard_test_state::deployments::serving_fixture;
    use runyard_types::{CaptureSettings, OnAlarm};
    use tonic::Code;

    use super::*;
    use crate::testing::TestServer;

    fn message(count: usize, id_bytes: usize) -> Result<AddLabelsRequest, Status> {
        let label = RowLabel { id: "x".repeat(id_bytes), ..Default::default() };
        Ok(AddLabelsRequest { labels: vec![label; count], ..Default::default() })
    }

    #[tokio::test]
    async fn stream_must_have_the_announced_labels_within_the_limits() {
        let receive = async |messages: Vec<_>| {
            receive_labels(Vec::new(), tokio_stream::iter(messages), 3).await.map(|it| it.len())
        };

        assert_eq!(receive(vec![message(2, 1), message(1, 1)]).await.expect("complete"), 3);
        for messages in [
            vec![message(2, 1)],
            vec![message(3, 1), message(1, 1)],
            vec![message(3, LABEL_BYTES_MAX as usize)],
        ] {
            let refusal = receive(messages).await.expect_err("refused");
            assert!(refusal.message().contains("none was added"), "{refusal}");
        }
    }

    #[tokio::test]
    async fn submitter_may_add_labels_unless_an_alarm_acts() {
        let dir = tempfile::tempdir().expect("a folder");
        let server = TestServer::start_with_state(serving_fixture().state, dir).await;
        let principal = request_principal(&server.ctx.replicated, &server.request(()));
        let principal = principal.expect("a valid token");

        let mut state = State::clone(&server.ctx.replicated.local_view().state);
        let mut deployment = Deployment::clone(state.deployments.first().expect("one").1);
        let projects = [(deployment.project.clone(), Role::Submitter)].into();
        state.users.get_mut(&principal.name).expect("a user").grants =
            Grants { projects, ..Default::default() };
        let settings = CaptureSettings::new("traffic".parse().expect("a name"));
        let (project, name) = (deployment.project.clone(), deployment.name.clone());
        let capture = Capture::new(project, name, settings);

        assert!(authorize(&state, &principal, &deployment, &capture).is_ok());
        deployment.revisions[0].spec.options.watch.on_alarm = OnAlarm::Run;
        let refusal = authorize(&state, &principal, &deployment, &capture).expect_err("refused");
        assert_eq!(refusal.code(), Code::PermissionDenied);
    }
}
