//! The `Models` service: RPCs for models, gates and deployments.

mod api_keys;
mod capture_view;
mod deployment_findings;
mod deployment_view;
pub(super) mod gate_override;
mod labels;
pub(super) mod lineage;
mod live_view;
mod pins;
mod releases;
mod replay_view;
mod replicas;
mod rollback;
mod rollback_preview;
mod rollout;
pub(super) mod standing;
#[cfg(test)]
mod tests;
mod versions;
pub(crate) mod view;

use std::sync::Arc;

use runyard_agents::predictions::{self, PredictionSender};
use runyard_leader::gate_promotion;
use runyard_pipeline::{Stage, StageKind};
use runyard_proto::v1::models_server::Models;
use runyard_proto::v1::{
    AddApiKeyRequest, AddLabelsRequest, AddLabelsResponse, AddModelRequest, AddModelResponse,
    AddPredictionsRequest, AddPredictionsResponse, ApiKeys, ApiKeysRequest, ControlRolloutRequest,
    DecideGateRequest, Deployment, DeploymentTraffic, GateView, GetDeploymentRequest,
    GetGateRequest, GetModelRequest, ListDeploymentsRequest, ListDeploymentsResponse,
    ListModelsRequest, ListModelsResponse, ListPinsRequest, ListReleasesRequest,
    ListReleasesResponse, Model, ModelVersion, OverrideGateRequest, PinRequest, Pins,
    RemoveApiKeyRequest, RemoveDeploymentRequest, RemoveDeploymentResponse, RemoveModelRequest,
    RemoveModelResponse, RequireApiKeysRequest, RestartDeploymentRequest, RollbackModelRequest,
    RollbackRequest, ScaleDeploymentRequest, SetAliasRequest, UnpinRequest, UpdateModelRequest,
};
use runyard_requests::auth::authentication;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names::{self, ResolvedTarget};
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{self, Task, TaskState};
use runyard_state::{
    ApiKeyChange, ApproveGate, Command, DeploymentAction, RemoveDeployment, Rollback, SetAlias,
    State,
};
use runyard_support::wall_ms;
use runyard_types::{AliasName, TaskKey};
use tonic::{Request, Response, Status, Streaming};

use self::rollback_preview::{PREVIEWS_MAX, preview};
use crate::api::version_pages::PAGE_BYTES;
use crate::context::ServerContext;

/// Implements the `Models` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct ModelsService {
    ctx: ServerContext,
}

impl ModelsService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx }
    }

    /// Returns the gate as it is after a decision.
    fn gate_response(&self, key: &TaskKey) -> Result<Response<GateView>, Status> {
        let state = &self.ctx.replicated.local_view().state;
        let task =
            state.tasks.get(key).ok_or_else(|| Status::not_found("the gate no longer exists"))?;
        Ok(Response::new(view::gate(&self.ctx, state, task)))
    }
}

/// Resolves `target` to a gate task: the target itself, or the only gate of the run that it names.
fn gate_task<'a>(state: &'a State, project: &str, target: &str) -> Result<&'a Task, Status> {
    let project = names::parse_project(project)?;
    let resolved = names::resolve_target(state, &project, target)?;
    let stage_of = |task: &Task| {
        let run = state.run(&project, task.key.run()?)?;
        run.pipeline.stage(task.stage.as_ref()?.as_str())
    };
    let is_gate =
        |task: &Task| stage_of(task).is_some_and(|it| matches!(it.kind, StageKind::Gate(_)));

    let mut gates = resolved.tasks(state);
    gates.retain(|task| is_gate(task));
    // A run's holdout is meant only if it holds up the other gate.
    let is_holdout = |task: &Task| stage_of(task).and_then(Stage::holdout).is_some();
    let holds_up = |task: &Task| task.state != TaskState::Succeeded && task.gate.is_some();
    if gates.iter().any(|task| is_holdout(task) && holds_up(task)) {
        gates.retain(|task| is_holdout(task) && holds_up(task));
    } else if !gates.iter().all(|task| is_holdout(task)) {
        gates.retain(|task| !is_holdout(task));
    }

    let mut gates = gates.into_iter();
    let first = gates.next().ok_or_else(|| Status::not_found(format!("`{target}` has no gate")))?;
    match (gates.next(), &resolved) {
        (Some(second), ResolvedTarget::Run(_)) => Err(Status::invalid_argument(format!(
            "`{target}` has multiple gates; specify one, such as {} or {}",
            first.key, second.key
        ))),
        _ => Ok(first),
    }
}

runyard_requests::grpc_service!(
    impl Models for ModelsService {
        async fn list_models(
            &self,
            request: Request<ListModelsRequest>,
        ) -> Result<Response<ListModelsResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let project = names::parse_project(&request.get_ref().project)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let items = view::list_items(&view.state, &project, &principal.name);
            Ok(Response::new(ListModelsResponse { index: view.index, items }))
        }

        async fn get_model(
            &self,
            request: Request<GetModelRequest>,
        ) -> Result<Response<Model>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let project = names::parse_project(&request.project)?;
            let name = names::parse_model(&request.name)?;

            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let model = names::find_model(&view.state, &project, &name)?;
            // A selector names one version. Without it, list the versions numbered below `before`.
            let mut response = if request.selector.is_empty() {
                view::with_version_page(&view.state, model, request.before, PAGE_BYTES)
            } else {
                let version = names::select_version(model, &request.selector)?;
                let versions = vec![view::version(&view.state, model, version)];
                Model { versions, ..view::summary(&view.state, model) }
            };
            standing::complete(&view.state, model, response.versions.iter_mut());
            response.findings = standing::findings(&view.state, model);
            Ok(Response::new(response))
        }

        async fn add_model(
            &self,
            request: Request<AddModelRequest>,
        ) -> Result<Response<AddModelResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            versions::add(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn update_model(
            &self,
            request: Request<UpdateModelRequest>,
        ) -> Result<Response<ModelVersion>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            versions::update(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn remove_model(
            &self,
            request: Request<RemoveModelRequest>,
        ) -> Result<Response<RemoveModelResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            versions::remove(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn set_alias(
            &self,
            request: Request<SetAliasRequest>,
        ) -> Result<Response<Model>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let project = names::parse_project(&request.project)?;
            let model = names::parse_model(&request.model)?;
            let alias = AliasName::new(&request.alias)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;

            let command = SetAlias {
                project: project.clone(),
                model: model.clone(),
                alias,
                version: (!request.remove).then_some(request.version),
                principal: principal.name,
                override_reason: (!request.override_reason.is_empty())
                    .then_some(request.override_reason),
                // The alias's own revision counter, which detects a concurrent move.
                expected_revision: request.expected_revision,
                task: None,
            };
            propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::SetAlias(command),
            )
            .await?;

            let view = self.ctx.replicated.local_view();
            let model = view
                .state
                .model(&project, &model)
                .ok_or_else(|| Status::not_found("the model no longer exists"))?;
            Ok(Response::new(view::model(&view.state, model)))
        }

        async fn get_gate(
            &self,
            request: Request<GetGateRequest>,
        ) -> Result<Response<GateView>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let ctx = self.ctx.with_archived(&request.project, &request.target).await?;
            let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let task = gate_task(&view.state, &request.project, &request.target)?;
            runyard_requests::grpc_status::with_available_store(|| {
                Response::new(view::gate(&ctx, &view.state, task))
            })
        }

        async fn decide_gate(
            &self,
            request: Request<DecideGateRequest>,
        ) -> Result<Response<GateView>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let task = gate_task(&view.state, &request.project, &request.target)?;
            if request.approve
                && let Some(advice) = gate_override::advice(&view.state, task)
            {
                return Err(Status::failed_precondition(format!(
                    "gate {} is not waiting for approval, because it rejected the candidate; {advice}",
                    task.key
                )));
            }

            let run = task.key.run().and_then(|run| view.state.run(&task.key.project, run));
            let stage = run.and_then(|run| run.pipeline.stage(task.stage.as_ref()?.as_str()));
            let promote = match (run, stage.map(|stage| &stage.kind)) {
                (Some(run), Some(StageKind::Gate(gate))) => {
                    gate_promotion(&view.state, run, gate).map_err(Status::failed_precondition)?
                }
                _ => None,
            };

            let key = task.key.clone();
            let command = ApproveGate {
                task: key.clone(),
                approve: request.approve,
                principal: principal.name,
                reason: request.reason,
                promote,
            };
            propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::ApproveGate(command),
            )
            .await?;
            self.gate_response(&key)
        }

        async fn override_gate(
            &self,
            request: Request<OverrideGateRequest>,
        ) -> Result<Response<GateView>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            // An archived run is looked up too, so that the refusal can name the remedy.
            let ctx = self.ctx.with_archived(&request.project, &request.target).await?;
            let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let key = &gate_task(&view.state, &request.project, &request.target)?.key;

            gate_override::propose(&self.ctx, principal, key, request.reason).await?;
            self.gate_response(key)
        }

        async fn list_deployments(
            &self,
            request: Request<ListDeploymentsRequest>,
        ) -> Result<Response<ListDeploymentsResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let project = names::parse_project(&request.get_ref().project)?;

            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let items = view
                .state
                .deployments
                .values()
                .filter(|deployment| deployment.project == project && !deployment.is_removed())
                .map(|deployment| {
                    let mut item = deployment_view::deployment(&self.ctx, &view.state, deployment);
                    deployment_findings::add(&mut item);
                    item.rollback = preview(&view.state, deployment, &principal.name, None);
                    item
                })
                .collect();
            Ok(Response::new(ListDeploymentsResponse { index: view.index, items }))
        }

        async fn get_deployment(
            &self,
            request: Request<GetDeploymentRequest>,
        ) -> Result<Response<Deployment>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let mut response =
                self.deployment_response(&view.state, &request.project, &request.name)?;
            let deployment = find_deployment(&view.state, &request.project, &request.name)?;
            response.get_mut().live = live_view::report(&self.ctx.store, deployment).await;
            let advice = crate::api::runs::hotfix::deployment_advice(&self.ctx, deployment).await;
            response.get_mut().hotfix_advice = advice.unwrap_or_default();
            response.get_mut().still_serving = rollback::still_serving(&view.state, deployment);
            deployment_findings::add(response.get_mut());
            response.get_mut().rollback = preview(&view.state, deployment, &principal.name, None);
            let mut targets = request.rollback_targets;
            targets.truncate(PREVIEWS_MAX);
            let revisions = response.get_mut().revisions.iter_mut();
            for revision in revisions.filter(|it| targets.contains(&it.number)) {
                let to = Some(revision.number);
                revision.rollback = preview(&view.state, deployment, &principal.name, to);
            }
            Ok(response)
        }

        async fn get_deployment_traffic(
            &self,
            request: Request<GetDeploymentRequest>,
        ) -> Result<Response<DeploymentTraffic>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let deployment = find_deployment(&view.state, &request.project, &request.name)?;
            Ok(Response::new(self.ctx.counters.traffic.last_day(deployment, wall_ms())))
        }

        async fn list_releases(
            &self,
            request: Request<ListReleasesRequest>,
        ) -> Result<Response<ListReleasesResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            releases::list(&view, request.get_ref()).map(Response::new)
        }

        async fn rollback(
            &self,
            request: Request<RollbackRequest>,
        ) -> Result<Response<Deployment>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();

            let command = Rollback {
                project: names::parse_project(&request.project)?,
                deployment: names::parse_deployment(&request.deployment)?,
                to: (request.to_revision > 0).then_some(request.to_revision),
                principal: principal.name,
                reason: request.reason,
            };
            let (project, name) = (command.project.clone(), command.deployment.clone());
            let reply = propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::Rollback(command),
            )
            .await?;

            let state = &self.ctx.replicated.local_view().state;
            let mut response =
                self.deployment_response(state, &request.project, &request.deployment)?;
            if let runyard_state::CommandReply::Revision(from) = reply
                && let Some(deployment) = state.deployment(&project, &name)
            {
                let warnings = &mut response.get_mut().warnings;
                warnings.extend(rollback::changed_inputs_note(deployment, from));
                warnings.extend(rollback::newer_target_note(deployment, from));
                warnings.extend(state.describe_kept_weights(deployment, from).into_iter().flatten());
                warnings.extend(rollback::input_alias_notes(state, deployment, from));
                warnings.extend(rollback::still_serving(state, deployment));
                warnings.extend(rollback::old_secret_note(state, deployment));
                warnings.extend(rollback::pin_note(state, deployment));
            }
            Ok(response)
        }

        async fn rollback_model(&self, request: Request<RollbackModelRequest>) -> Result<Response<Pins>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            pins::roll_back_alias(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn pin(&self, request: Request<PinRequest>) -> Result<Response<Pins>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            pins::pin(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn unpin(&self, request: Request<UnpinRequest>) -> Result<Response<Pins>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            pins::unpin(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn list_pins(&self, request: Request<ListPinsRequest>) -> Result<Response<Pins>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let project = names::parse_project(&request.get_ref().project)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            Ok(Response::new(pins::list(&view.state, &project, Vec::new())))
        }

        async fn remove_deployment(
            &self,
            request: Request<RemoveDeploymentRequest>,
        ) -> Result<Response<RemoveDeploymentResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let command = RemoveDeployment {
                project: names::parse_project(&request.project)?,
                deployment: names::parse_deployment(&request.name)?,
                principal: principal.name,
            };
            propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::RemoveDeployment(command),
            )
            .await?;
            Ok(Response::new(RemoveDeploymentResponse {}))
        }

        async fn control_rollout(
            &self,
            request: Request<ControlRolloutRequest>,
        ) -> Result<Response<Deployment>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            rollout::control(&self.ctx, principal, &request).await?;
            self.deployment_response(
                &self.ctx.replicated.local_view().state,
                &request.project,
                &request.deployment,
            )
        }

        async fn scale_deployment(
            &self,
            request: Request<ScaleDeploymentRequest>,
        ) -> Result<Response<Deployment>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let ScaleDeploymentRequest { project, deployment, replicas } = request.into_inner();
            let action = DeploymentAction::Scale(replicas);
            self.control_replicas(principal, &project, &deployment, action).await
        }

        async fn restart_deployment(
            &self,
            request: Request<RestartDeploymentRequest>,
        ) -> Result<Response<Deployment>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let RestartDeploymentRequest { project, deployment } = request.into_inner();
            self.control_replicas(principal, &project, &deployment, DeploymentAction::Restart).await
        }

        async fn add_labels(
            &self,
            request: Request<Streaming<AddLabelsRequest>>,
        ) -> Result<Response<AddLabelsResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            labels::add(&self.ctx, &principal, request.into_inner()).await.map(Response::new)
        }

        async fn add_predictions(
            &self,
            request: Request<Streaming<AddPredictionsRequest>>,
        ) -> Result<Response<AddPredictionsResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let (ctx, sender) = (self.ctx.controller_context().report_context(), PredictionSender::User(&principal));
            predictions::receive(&ctx, sender, request.into_inner()).await.map(Response::new)
        }

        async fn list_api_keys(
            &self,
            request: Request<ApiKeysRequest>,
        ) -> Result<Response<ApiKeys>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let ApiKeysRequest { project, deployment } = request.into_inner();
            api_keys::list(&self.ctx, &project, &deployment).await
        }

        async fn add_api_key(
            &self,
            request: Request<AddApiKeyRequest>,
        ) -> Result<Response<ApiKeys>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let change = api_keys::parse_addition(&self.ctx, &request)?;
            let AddApiKeyRequest { project, deployment, project_wide, .. } = request;
            if project_wide {
                return api_keys::change_project_wide(&self.ctx, principal, &project, &deployment, change).await;
            }
            api_keys::change(&self.ctx, principal, &project, &deployment, change).await
        }

        async fn remove_api_key(
            &self,
            request: Request<RemoveApiKeyRequest>,
        ) -> Result<Response<ApiKeys>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let RemoveApiKeyRequest { project, deployment, name, project_wide } = request.into_inner();
            let change = ApiKeyChange::Remove { name: api_keys::key_name(&name)? };
            if project_wide {
                return api_keys::change_project_wide(&self.ctx, principal, &project, &deployment, change).await;
            }
            api_keys::change(&self.ctx, principal, &project, &deployment, change).await
        }

        async fn require_api_keys(
            &self,
            request: Request<RequireApiKeysRequest>,
        ) -> Result<Response<ApiKeys>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let RequireApiKeysRequest { project, deployment, before_deploy } = request.into_inner();
            let change = ApiKeyChange::Require { before_deploy };
            api_keys::change(&self.ctx, principal, &project, &deployment, change).await
        }

        async fn disable_api_keys(
            &self,
            request: Request<ApiKeysRequest>,
        ) -> Result<Response<ApiKeys>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let ApiKeysRequest { project, deployment } = request.into_inner();
            api_keys::change(&self.ctx, principal, &project, &deployment, ApiKeyChange::Disable).await
        }
    }
);

impl ModelsService {
    fn deployment_response(
        &self,
        state: &State,
        project: &str,
        name: &str,
    ) -> Result<Response<Deployment>, Status> {
        let deployment = find_deployment(state, project, name)?;
        let mut view = deployment_view::deployment(&self.ctx, state, deployment);
        replay_view::add_details(&self.ctx.store, state, deployment, &mut view);
        Ok(Response::new(view))
    }

    async fn control_replicas(
        &self,
        principal: authentication::Principal,
        project: &str,
        name: &str,
        action: DeploymentAction,
    ) -> Result<Response<Deployment>, Status> {
        let warning = replicas::control(&self.ctx, principal, project, name, action).await?;

        let view = self.ctx.replicated.local_view();
        let mut response = self.deployment_response(&view.state, project, name)?;
        response.get_mut().warnings.extend(warning);
        Ok(response)
    }
}

fn find_deployment<'a>(
    state: &'a State,
    project: &str,
    name: &str,
) -> Result<&'a Arc<entity::Deployment>, Status> {
    let project = names::parse_project(project)?;
    let name = names::parse_deployment(name)?;

    let deployment =
        state.deployment(&project, &name).filter(|deployment| !deployment.is_removed());
    deployment.ok_or_else(|| {
        Status::not_found(format!(
            "deployment `{name}` not found; list deployments with `runyard deploy ls`"
        ))
    })
}
