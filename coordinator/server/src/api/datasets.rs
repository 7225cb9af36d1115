//! The `Datasets` service: RPCs for datasets and data triggers.

pub(super) mod view;

use std::sync::Arc;

use runyard_pipeline::{DatasetRef, RemoteSource};
use runyard_proto::v1::datasets_server::Datasets;
use runyard_proto::v1::{
    AddDatasetRequest, AddDatasetResponse, Dataset, GetDatasetRequest, ListDataTriggersRequest,
    ListDataTriggersResponse, ListDatasetsRequest, ListDatasetsResponse, RemoveDataTriggerRequest,
    RemoveDataTriggerResponse, RemoveDatasetRequest, RemoveDatasetResponse, SetDatasetAliasRequest,
};
use runyard_requests::auth::{authentication, authorization};
use runyard_requests::grpc_status::{proposal_status, task_failed, unexpected_reply};
use runyard_requests::names;
use runyard_requests::new_version::NewVersion;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{self, TriggerOwner};
use runyard_state::{
    AddDatasetVersion, Command, CommandReply, RemoveDataTrigger, RemoveDataset, SetDatasetAlias,
    State,
};
use runyard_transport::task::blocking;
use runyard_types::{AliasName, DatasetName, PipelineName, ProjectName};
use tonic::{Request, Response, Status};

use crate::context::ServerContext;

/// Implements the `Datasets` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct DatasetsService {
    ctx: ServerContext,
}

impl DatasetsService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx }
    }
}

fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

fn parse_names(project: &str, name: &str) -> Result<(ProjectName, DatasetName), Status> {
    Ok((names::parse_project(project)?, DatasetName::new(name).map_err(invalid)?))
}

fn find_dataset<'a>(
    state: &'a State,
    project: &ProjectName,
    name: &DatasetName,
) -> Result<&'a entity::Dataset, Status> {
    let dataset = state.dataset(project, name).filter(|dataset| dataset.latest().is_some());
    dataset.ok_or_else(|| {
        Status::not_found(format!(
            "dataset `{name}` not found; list datasets with `runyard datasets ls`"
        ))
    })
}

/// Validates the location of an in-place version, whose data stays in a bucket or on a mount. Empty
/// text means that the blob store holds the data.
fn parse_in_place(text: String) -> Result<Option<String>, Status> {
    if text.is_empty() {
        return Ok(None);
    }

    let is_mount = text
        .strip_prefix("mount:/")
        .is_some_and(|path| !path.contains('\0') && path.split('/').all(|name| name != ".."));
    if is_mount || matches!(text.parse::<RemoteSource>(), Ok(RemoteSource::S3 { .. })) {
        return Ok(Some(text));
    }
    Err(invalid(format!(
        "invalid in-place location {text:?}; use `s3://BUCKET/PREFIX`, or `mount:/PATH` without `..`"
    )))
}

runyard_requests::grpc_service!(
    impl Datasets for DatasetsService {
        async fn add(
            &self,
            request: Request<AddDatasetRequest>,
        ) -> Result<Response<AddDatasetResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let AddDatasetRequest { project, name, root, in_place, message, check_only, base_version } =
                request.into_inner();
            let (project, name) = parse_names(&project, &name)?;
            let in_place = parse_in_place(in_place)?;

            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            authorization::authorize_dataset_version(&view.state, &principal, &project, &name)?;
            drop(view);

            let new_version = NewVersion {
                project: &project,
                root: &root,
                in_place_location: in_place.clone(),
                check_only,
                idempotency_key: principal.idempotency_key,
            };
            let command = |content| {
                Command::AddDatasetVersion(Box::new(AddDatasetVersion {
                    project: project.clone(),
                    dataset: name.clone(),
                    content,
                    in_place,
                    base: base_version,
                    message,
                    principal: principal.name.clone(),
                }))
            };
            let Some((number, existed)) =
                new_version.add(&self.ctx.replicated, &self.ctx.store, Box::new(command)).await?
            else {
                // With `check_only`, nothing is added.
                let response = AddDatasetResponse { checks_base_version: true, ..Default::default() };
                return Ok(Response::new(response));
            };
            principal.audit_details.set_subject(format!("{name}@{number}"));

            let view = self.ctx.replicated.local_view();
            let version =
                view.state.dataset(&project, &name).and_then(|dataset| dataset.version(number));
            let triggered = if existed {
                Vec::new()
            } else {
                view::started_pipelines(&view.state, &project, &name)
            };
            Ok(Response::new(AddDatasetResponse {
                version: version.map(view::version),
                existed,
                triggered,
                checks_base_version: true,
            }))
        }

        async fn list(
            &self,
            request: Request<ListDatasetsRequest>,
        ) -> Result<Response<ListDatasetsResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let project = names::parse_project(&request.get_ref().project)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let datasets = view.state.datasets.values().filter(|dataset| dataset.project == project);
            let items = datasets.filter_map(|dataset| view::list_item(&view.state, dataset)).collect();
            Ok(Response::new(ListDatasetsResponse { index: view.index, items }))
        }

        async fn get(&self, request: Request<GetDatasetRequest>) -> Result<Response<Dataset>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let GetDatasetRequest { project, name, selector, before, limit } = request.into_inner();
            let (project, name) = parse_names(&project, &name)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let dataset = find_dataset(&view.state, &project, &name)?;

            if selector.is_empty() {
                return Ok(Response::new(view::with_version_page(&view.state, dataset, before, limit)));
            }

            let reference: DatasetRef = format!("{name}@{selector}").parse().map_err(invalid)?;
            let version = view.state.dataset_version(&project, &reference);
            let version = version.map_err(|error| Status::not_found(error.to_string()))?;
            let versions = vec![view::version(version)];
            let expiry = view::expiry(&view.state, dataset);
            Ok(Response::new(Dataset { versions, expiry, ..view::summary(&view.state, dataset) }))
        }

        async fn set_alias(
            &self,
            request: Request<SetDatasetAliasRequest>,
        ) -> Result<Response<Dataset>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let (project, name) = parse_names(&request.project, &request.dataset)?;
            let command = Command::SetDatasetAlias(SetDatasetAlias {
                project: project.clone(),
                dataset: name.clone(),
                alias: AliasName::new(&request.alias).map_err(invalid)?,
                version: (!request.remove).then_some(request.version),
                principal: principal.name,
            });
            propose_idempotent(&self.ctx.replicated, principal.idempotency_key, command).await?;

            let view = self.ctx.replicated.local_view();
            let dataset = find_dataset(&view.state, &project, &name)?;
            let (from_newest, no_limit) = (0, 0);
            Ok(Response::new(view::with_version_page(&view.state, dataset, from_newest, no_limit)))
        }

        async fn remove(
            &self,
            request: Request<RemoveDatasetRequest>,
        ) -> Result<Response<RemoveDatasetResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let RemoveDatasetRequest { project, name, version, force } = request.into_inner();
            let (project, dataset) = parse_names(&project, &name)?;
            let removal = RemoveDataset { project, dataset, version, principal: principal.name };
            let command =
                if force { Command::EraseDataset(removal) } else { Command::RemoveDataset(removal) };

            match propose_idempotent(&self.ctx.replicated, principal.idempotency_key, command).await? {
                CommandReply::Version(removed_count) => {
                    Ok(Response::new(RemoveDatasetResponse { removed: removed_count }))
                }
                reply => Err(unexpected_reply("remove the dataset", &reply)),
            }
        }

        async fn list_triggers(
            &self,
            request: Request<ListDataTriggersRequest>,
        ) -> Result<Response<ListDataTriggersResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let project = names::parse_project(&request.get_ref().project)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

            let polls = Arc::clone(&self.ctx.repositories);
            let list = blocking(move || {
                let items = view.state.data_triggers_of(&project).map(|(owner, trigger)| {
                    let wait_reason = match owner {
                        TriggerOwner::Submitted(_) => trigger.delay_reason.clone(),
                        TriggerOwner::Repository { repository, .. } => {
                            let key = (project.clone(), repository.clone());
                            let connected = view.state.ci.repositories.get(&key);
                            if connected.is_some_and(|connected| connected.paused) {
                                Some(format!("repository `{repository}` is paused"))
                            } else {
                                polls.status(&key).problems.first().map(|it| it.error.clone())
                            }
                        }
                    };
                    let wait_reason = wait_reason.unwrap_or_default();
                    view::trigger((&view.state, &project), owner, trigger, &wait_reason)
                });
                ListDataTriggersResponse { index: view.index, items: items.collect() }
            });
            Ok(Response::new(list.await.map_err(task_failed("list the triggers"))?))
        }

        async fn remove_trigger(
            &self,
            request: Request<RemoveDataTriggerRequest>,
        ) -> Result<Response<RemoveDataTriggerResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let command = Command::RemoveDataTrigger(RemoveDataTrigger {
                project: names::parse_project(&request.project)?,
                pipeline: PipelineName::new(&request.pipeline).map_err(invalid)?,
                principal: principal.name,
            });
            propose_idempotent(&self.ctx.replicated, principal.idempotency_key, command).await?;
            Ok(Response::new(RemoveDataTriggerResponse {}))
        }
    }
);
