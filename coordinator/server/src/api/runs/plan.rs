//! The `Plan` RPC: a dry run that shows what a submission would do.

pub(super) mod predict;

use runyard_leader::old_agents::mark_old_agents;
use runyard_leader::scheduling::demands::lasts_ms;
use runyard_leader::scheduling::placement::{cluster, emptied};
use runyard_leader::stage_spec;
use runyard_pipeline::{Input, Source};
use runyard_proto::v1::{PlanResponse, PlannedStage, SubmitRequest};
use runyard_scheduler::{Demand, PassOptions, schedule};
use runyard_state::stage_uses_new_features;
use tonic::Status;

use self::predict::predict;
use super::submit::{self, BlobRequirement};
use crate::context::ServerContext;
use crate::grpc_status::{self, status};

pub(super) async fn plan(
    ctx: &ServerContext,
    request: SubmitRequest,
) -> Result<PlanResponse, Status> {
    ctx.replicated.linearizable_view().await.map_err(status)?;
    let ctx = ctx.clone();
    tokio::task::spawn_blocking(move || answer(&ctx, &request))
        .await
        .map_err(grpc_status::task_failed("plan the run"))?
}

fn answer(ctx: &ServerContext, request: &SubmitRequest) -> Result<PlanResponse, Status> {
    let mut checked = submit::check(ctx, request, BlobRequirement::Known)?;
    let view = ctx.replicated.local_view();
    let foreseen = || predict(ctx, &view.state, view.index, &checked, request);
    let foreseen = grpc_status::with_available_store(foreseen)??;
    checked.warnings.extend(foreseen.warnings);
    checked.warnings.extend(submit::missing(ctx, &checked, request)?);
    // Compute placements on the current nodes as if they were empty.
    let mut nodes = emptied(cluster(&view.state));
    mark_old_agents(&ctx.live, &mut nodes);
    let number = u64::MAX;
    let name = runyard_types::RunName { pipeline: checked.pipeline.name.clone(), number };
    let stages = checked
        .pipeline
        .stages
        .iter()
        .map(|stage| {
            let tasks = match &stage.tune {
                Some(tune) => tune.trials + tune.confirm,
                None => runyard_pipeline::expand_matrix(stage).map_or(0, |it| it.len() as u32),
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
            if let Some(stage) = foreseen.stages.get(&stage.name) {
                planned.cached = stage.cached;
                planned.reason.clone_from(&stage.reason);
            }
            // A stage that does not run on a node needs no placement.
            if stage_spec::runs_on_coordinator(stage) || planned.cached {
                return planned;
            }
            let key = runyard_types::TaskKey {
                project: checked.project.clone(),
                parent: runyard_types::Parent::Stage {
                    run: name.clone(),
                    stage: stage.name.clone(),
                },
                index: None,
            };
            let demand = Demand {
                nodes: stage.nodes,
                network: stage.network.clone(),
                mounts: stage.inputs.values().filter_map(mount).collect(),
                container: stage.image.is_some(),
                needs_new_agent: stage_uses_new_features(&checked.pipeline, stage),
                lasts_ms: lasts_ms(stage),
                ..Demand::new(key, stage.resources.clone())
            };
            let result = schedule(&nodes, &[demand], &PassOptions::default());
            match (result.placements.first(), result.waiting.first()) {
                (Some(placement), _) => {
                    let names: Vec<_> =
                        placement.workers.iter().map(|worker| worker.node.to_string()).collect();
                    planned.node = names.join(", ");
                    planned.placement = format!("would run on {}", planned.node);
                }
                (None, waiting) => {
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
    Ok(PlanResponse { stages, warnings: checked.warnings, pinned: foreseen.pinned })
}

/// Returns the host path of a mount input.
fn mount(input: &Input) -> Option<String> {
    match &input.source {
        Source::Mount { path, .. } => Some(path.clone()),
        Source::Output { .. }
        | Source::BestTrial { .. }
        | Source::TopTrials { .. }
        | Source::File(_)
        | Source::Dataset(_)
        | Source::Remote(_)
        | Source::Model(_) => None,
    }
}
