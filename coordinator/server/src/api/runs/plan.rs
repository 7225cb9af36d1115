//! The `Plan` RPC: a dry run that shows what a submission would do.

pub(super) mod predict;

use runyard_controllers::resolve::UncheckedResult;
use runyard_leader::deploy::held_gpus::held_gpus;
use runyard_leader::scheduling::demands::stage_demand;
use runyard_leader::scheduling::placement::{cluster_snapshot, without_allocations};
use runyard_leader::scheduling::pools::pool_for_stage;
use runyard_leader::stage_spec;
use runyard_pipeline::{FanOut, expand_matrix};
use runyard_proto::v1::{PlanResponse, PlannedStage, SubmitRequest};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_scheduler::{PassOptions, schedule};
use runyard_transport::task::blocking;
use tonic::Status;

use self::predict::predict;
use super::earlier_run::{self, EarlierRuns};
use super::submit::{self, BlobRequirement, ValidatedSubmission};
use crate::context::ServerContext;

pub(super) async fn plan(
    ctx: &ServerContext,
    request: SubmitRequest,
) -> Result<PlanResponse, Status> {
    ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    super::experiments::refresh_heads(ctx, &request).await;
    let earlier_runs = EarlierRuns::load(ctx, &request).await?;
    let ctx = ctx.clone();
    blocking(move || build_plan(&ctx, &earlier_runs, &request))
        .await
        .map_err(grpc_status::task_failed("plan the run"))?
}

fn build_plan(
    ctx: &ServerContext,
    earlier_runs: &EarlierRuns,
    request: &SubmitRequest,
) -> Result<PlanResponse, Status> {
    let mut submission =
        earlier_run::validate(ctx, earlier_runs, request, BlobRequirement::DigestOnly)?;
    let view = ctx.replicated.local_view();
    let prediction = grpc_status::with_available_store(|| {
        predict(ctx, &view.state, view.index, &submission, request, UncheckedResult::Runs)
    })??;
    submission.warnings.extend(prediction.warnings);
    submission.warnings.extend(submit::describe_uncached_upstream(ctx, &submission, request)?);

    // Compute placements on the current nodes as if they were empty.
    let nodes = without_allocations(cluster_snapshot(&view.state));
    let pools = ctx.soft_state.pools();

    let mut held_warnings = Vec::new();
    let stages = submission
        .pipeline
        .stages
        .iter()
        .map(|stage| {
            let tasks = match stage.fan_out() {
                FanOut::Single => 1,
                FanOut::Matrix(_) => expand_matrix(stage).map_or(0, |points| points.len() as u32),
                FanOut::Shards(_) => prediction.shards.get(&stage.name).copied().unwrap_or(1),
                // `confirm` counts the reruns of the best trial.
                FanOut::Sweep(tune) => tune.trials + tune.confirm,
            };
            let mut planned = PlannedStage {
                stage: stage.name.to_string(),
                needs: stage.needs.iter().map(ToString::to_string).collect(),
                tasks,
                ..Default::default()
            };
            if stage_spec::runs_on_coordinator(stage) {
                planned.placement = "runs on the coordinator".to_owned();
            }
            if let Some(predicted) = prediction.stages.get(&stage.name) {
                planned.cached = predicted.cached;
                planned.reason.clone_from(&predicted.reason);
            }

            // A stage that does not run on a node needs no placement.
            if stage_spec::runs_on_coordinator(stage) || planned.cached {
                return planned;
            }

            let demand = stage_demand(&submission.project, &submission.pipeline, stage);
            if let Some(held) = held_gpus(&view.state, &demand, Some(stage)) {
                planned.placement = "waits for GPUs that live replicas hold".to_owned();
                if stage.sibling.is_none() && !held.ends_when_idle {
                    held_warnings.push(format!("stage {}: {held}", stage.name));
                }
                return planned;
            }

            let result = schedule(&nodes, &[demand], &PassOptions::default());
            match (result.placements.first(), result.waiting.first()) {
                (Some(placement), _) => {
                    let names: Vec<_> =
                        placement.workers.iter().map(|worker| worker.node.to_string()).collect();
                    planned.node = names.join(", ");
                    planned.placement = format!("would run on {}", planned.node);
                }
                (None, waiting) => {
                    let ValidatedSubmission { project, pipeline, .. } = &submission;
                    if let Ok(pool) = pool_for_stage(&pools, project, pipeline, stage) {
                        planned.placement = format!("would run on a new node of pool {pool}");
                        return planned;
                    }
                    let reasons: Vec<String> = waiting
                        .map(|waiting| {
                            waiting
                                .reasons
                                .iter()
                                .map(|count| format!("{} {}", count.nodes, count.reason))
                                .collect()
                        })
                        .unwrap_or_default();
                    planned.placement = format!("no node can run it: {}", reasons.join(", "));
                }
            }
            planned
        })
        .collect();

    submission.warnings.extend(held_warnings);
    Ok(PlanResponse { stages, warnings: submission.warnings, pinned: prediction.pinned })
}
