//! The `Runs` service: submitting, listing and controlling runs, and their logs, events, metrics
//! and explanations.

mod data_trigger;
mod decide_stage;
mod deploy_notes;
mod diagnosis;
mod earlier_run;
mod events;
mod exclusive;
mod experiments;
mod expiry;
pub(super) mod failed_days;
pub(super) mod hotfix;
mod hydra_commas;
mod kept_files;
mod label;
mod large_inputs;
mod late_failures;
mod list;
pub(crate) mod logs;
mod metrics;
mod omitted_deploys;
mod param_usage;
mod plan;
pub(crate) mod reproduce;
mod rerun_commands;
mod resubmit;
mod resume;
mod reuse;
mod shell;
pub(super) mod submission_limits;
pub(crate) mod submit;
mod task_groups;
mod test_files;
pub(super) mod unsent_predictions;
mod view;
mod why;

use std::pin::Pin;
use std::sync::Arc;

use runyard_blobs::store::WriteBan;
use runyard_cluster::follower_reads::STALE_READ_HEADER;
use runyard_proto::v1::runs_server::Runs;
use runyard_proto::v1::{
    CancelRequest, CancelResponse, DecideStageRequest, DeleteRequest, DeleteResponse, Event,
    EventsRequest, GetRunRequest, LabelRunRequest, LabelRunResponse, LineageRequest,
    LineageResponse, ListRunsRequest, ListRunsResponse, LogRecord, LogsRequest, MetricsRequest,
    MetricsResponse, PlanResponse, RetryRequest, RetryResponse, Run, StageApproval, SubmitRequest,
    SubmitResponse, WhyRequest, WhyResponse,
};
use runyard_replication::StateView;
use runyard_requests::auth::{authentication, authorization};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_requests::names;
use runyard_requests::proposals::{already_applied, propose_idempotent};
use runyard_state::{CancelRun, Command, CommandReply, DeleteRun, RetryRun};
use runyard_transport::FairPermit;
use runyard_transport::task::{self, blocking};
use runyard_types::{ProjectName, StageName};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

pub(super) use self::expiry::check_code_retained;
pub(super) use self::list::listed_run;
pub(super) use self::resubmit::{check_still_stored, full_submission};
pub(super) use self::why::{OtherProjectTasks, summarize_wait};
use super::models::lineage;
use crate::context::ServerContext;

/// Implements the `Runs` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct RunsService {
    ctx: ServerContext,
}

impl RunsService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx }
    }

    /// Returns a view that includes the run that a request names, even if the run is archived.
    async fn view_including_run(
        &self,
        project: &str,
        run: &str,
    ) -> Result<(ProjectName, Arc<StateView>), Status> {
        let project_name = names::parse_project(project)?;
        let ctx = self.ctx.with_archived(project, run).await?;
        Ok((project_name, ctx.replicated.linearizable_view().await.map_err(proposal_status)?))
    }
}

type RpcResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Maximum number of log records buffered for a client. Beyond that, backpressure blocks the
/// source.
const BUFFERED_RECORDS_MAX: usize = 16;

/// Turns a channel into a response stream that holds `permit` until the client has read
/// everything, because buffered messages outlive the task that sent them.
fn response_stream<T: Send + 'static>(
    receiver: mpsc::Receiver<Result<T, Status>>,
    permit: FairPermit<String>,
) -> RpcResponseStream<T> {
    Box::pin(ReceiverStream::new(receiver).map(move |message| {
        let _permit = &permit;
        message
    }))
}

runyard_requests::grpc_service!(
    impl Runs for RunsService {
        type EventsStream = RpcResponseStream<Event>;
        type LogsStream = RpcResponseStream<LogRecord>;


        async fn submit(
            &self,
            request: Request<SubmitRequest>,
        ) -> Result<Response<SubmitResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            submit::submit(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn plan(
            &self,
            request: Request<SubmitRequest>,
        ) -> Result<Response<PlanResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            plan::plan(&self.ctx, request.into_inner()).await.map(Response::new)
        }

        async fn get(&self, request: Request<GetRunRequest>) -> Result<Response<Run>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let (project, view) = self.view_including_run(&request.project, &request.run).await?;
            let run = names::resolve_run(&view.state, &project, &request.run)?;
            Ok(Response::new(view::run(&view.state, &self.ctx.soft_state, run)))
        }

        async fn list(
            &self,
            request: Request<ListRunsRequest>,
        ) -> Result<Response<ListRunsResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let project = names::parse_project(&request.project)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            list::page(&self.ctx, &view, project, &request).await.map(Response::new)
        }

        async fn cancel(
            &self,
            request: Request<CancelRequest>,
        ) -> Result<Response<CancelResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let (project, view) = self.view_including_run(&request.project, &request.run).await?;
            let run = names::resolve_run(&view.state, &project, &request.run)?.name.clone();

            let command = CancelRun {
                project: project.clone(),
                run: run.clone(),
                reason: request.reason,
                principal: principal.name,
            };
            let reply = propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::CancelRun(command),
            )
            .await?;
            let stopped = match reply {
                CommandReply::Tasks(tasks) => tasks.len() as u32,
                _ => 0,
            };
            let state = &self.ctx.replicated.local_view().state;
            let notes = state.run(&project, &run).map(|run| deploy_notes::stop_notes(state, run));
            Ok(Response::new(CancelResponse { stopped, notes: notes.unwrap_or_default() }))
        }

        async fn decide_stage(
            &self,
            request: Request<DecideStageRequest>,
        ) -> Result<Response<StageApproval>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let (project, view) = self.view_including_run(&request.project, &request.run).await?;
            let run = names::resolve_run(&view.state, &project, &request.run)?;
            decide_stage::decide(&self.ctx, principal, run, request).await.map(Response::new)
        }

        async fn retry(
            &self,
            request: Request<RetryRequest>,
        ) -> Result<Response<RetryResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let (project, view) = self.view_including_run(&request.project, &request.run).await?;
            let run = names::resolve_run(&view.state, &project, &request.run)?;
            // `no_promote` holds the reason if the run may neither promote nor deploy.
            if run.policy.no_promote.is_none() {
                authorization::authorize_pipeline_run(
                    &view.state,
                    &principal,
                    &project,
                    &run.pipeline,
                )?;
            }

            let run_name = run.name.clone();
            let stage = match request.stage.as_str() {
                "" => None,
                text => Some(
                    StageName::new(text)
                        .map_err(|error| Status::invalid_argument(error.to_string()))?,
                ),
            };
            let warnings = runyard_leader::resume::retry_warnings(&view.state, run);

            let is_archived = self.ctx.replicated.local_view().state.is_archived(&project, &run_name);
            if is_archived && let Some(archived_run) = view.state.run(&project, &run_name) {
                check_code_retained(&view.state, archived_run)?;
                let archived_run =
                    Arc::new(runyard_leader::sweep::with_final_sweep_limits(&view.state, archived_run));
                let new_run = resubmit::resubmit(&self.ctx, principal, archived_run, stage).await?;
                return Ok(Response::new(RetryResponse {
                    tasks: Vec::new(),
                    run: new_run.to_string(),
                    warnings,
                }));
            }

            let name = run_name.to_string();
            let command = RetryRun { project, run: run_name, stage, principal: principal.name };
            let reply = propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::RetryRun(command),
            )
            .await?;
            let tasks = match reply {
                CommandReply::Tasks(tasks) => tasks.iter().map(ToString::to_string).collect(),
                _ => Vec::new(),
            };
            Ok(Response::new(RetryResponse { tasks, run: name, warnings }))
        }

        async fn label(
            &self,
            request: Request<LabelRunRequest>,
        ) -> Result<Response<LabelRunResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            label::label(&self.ctx, principal, request.into_inner()).await.map(Response::new)
        }

        async fn delete(
            &self,
            request: Request<DeleteRequest>,
        ) -> Result<Response<DeleteResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            if already_applied(&self.ctx.replicated, principal.idempotency_key).await? {
                return Ok(Response::new(DeleteResponse {}));
            }

            let request = request.into_inner();
            let (project, view) = self.view_including_run(&request.project, &request.run).await?;
            let run = names::resolve_run(&view.state, &project, &request.run)?;

            let command = DeleteRun {
                project: project.clone(),
                run: run.name.clone(),
                created_at: run.created_at,
                principal: principal.name,
            };
            propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::DeleteRun(command),
            )
            .await?;
            runyard_mlflow::tracking::purge_after_run_deletion(&self.ctx.tracking, project).await;
            Ok(Response::new(DeleteResponse {}))
        }

        async fn why(&self, request: Request<WhyRequest>) -> Result<Response<WhyResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let ctx = self.ctx.with_archived(&request.project, &request.target).await?;
            let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

            let soft_state = self.ctx.soft_state.clone();
            let now = self.ctx.replicated.elapsed_for_read(&view.state);
            let is_rehearsal = self.ctx.store.raw_files().write_ban() == Some(WriteBan::Rehearsal);
            let store = self.ctx.disks.blob_status();
            let lookups = self.ctx.fingerprint_lookups.clone();
            // Checking suggestions takes several scheduling passes.
            let response = blocking(move || {
                let ctx = why::WhyContext { soft_state: &soft_state, grants: &principal.grants, now };
                let response = why::why(&view.state, ctx, &request)
                    .map(|it| why::with_lookup_failure(it, &view.state, &request.project, &lookups))
                    .map(|response| why::with_store_fault(response, store.as_ref()));
                if is_rehearsal { response.map(why::for_rehearsal) } else { response }
            });
            response.await.map_err(grpc_status::task_failed("explain the task"))?.map(Response::new)
        }

        async fn lineage(
            &self,
            request: Request<LineageRequest>,
        ) -> Result<Response<LineageResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let LineageRequest { project, model, selector, .. } = &request;
            let ctx = self.ctx.with_model_origin(project, model, selector).await?;
            let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

            // Building the lineage reads the archive, which blocks.
            let response = blocking(move || {
                grpc_status::with_available_store(|| lineage::lineage(&ctx, &view.state, &request))?
            });
            response.await.map_err(grpc_status::task_failed("build the lineage"))?.map(Response::new)
        }

        async fn events(
            &self,
            request: Request<EventsRequest>,
        ) -> Result<Response<Self::EventsStream>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let permit = self.ctx.admission.acquire_stream_permit(&principal.name)?;
            let (sender, receiver) = mpsc::channel(256);
            self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

            drop(task::spawn(
                "events",
                events::events(self.ctx.clone(), principal.token_id, request.into_inner(), sender),
            ));
            Ok(Response::new(response_stream(receiver, permit)))
        }

        async fn logs(
            &self,
            request: Request<LogsRequest>,
        ) -> Result<Response<Self::LogsStream>, Status> {
            let permit = self.ctx.admission.acquire_stream_permit(
                &authentication::request_principal(&self.ctx.replicated, &request)?.name,
            )?;

            // Stale reads do not support `follow`.
            let is_stale_read = request.metadata().contains_key(STALE_READ_HEADER.as_str());
            let request = request.into_inner();
            let request = LogsRequest { follow: request.follow && !is_stale_read, ..request };
            let wants_agent_logs = request.system;
            let ctx = if wants_agent_logs {
                self.ctx.clone()
            } else {
                self.ctx.with_archived(&request.project, &request.target).await?
            };
            ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

            let (sender, receiver) = mpsc::channel(BUFFERED_RECORDS_MAX);
            logs::check_target_exists(&ctx, &request)?;
            drop(task::spawn("logs", logs::serve(ctx, request, sender)));
            Ok(Response::new(response_stream(receiver, permit)))
        }

        async fn metrics(
            &self,
            request: Request<MetricsRequest>,
        ) -> Result<Response<MetricsResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            metrics::metrics(&self.ctx, request.into_inner()).await.map(Response::new)
        }
    }
);
