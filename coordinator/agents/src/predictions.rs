//! Receives a table of predictions from a user or a stage, and makes all of its rows pending, or none.

mod earlier_rows;
mod repeats;
mod segments;
mod task_tables;

use std::sync::Arc;
use std::time::Duration;

use runyard_leader::reports::convert;
use runyard_pipeline::Stage;
use runyard_proto::v1::{AddPredictionsRequest, AddPredictionsResponse};
use runyard_replication::ProposalError;
use runyard_requests::admission::storage_quota::check_storage_quota;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::auth::authorization::require_project_role;
use runyard_requests::grpc_status::{proposal_status, task_failed};
use runyard_requests::names;
use runyard_state::entity::{
    Ancestor, Capture, Dataset, Deployment, ResolvedSource, Role, Run, Task,
};
use runyard_state::{Command, CommandError, State};
use runyard_support::wall_ms;
use runyard_transport::retry::run_with_timeout;
use runyard_transport::task::blocking;
use runyard_types::{DeploymentName, Digest, NodeName, TimestampMs};
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use self::earlier_rows::EarlierRows;
use self::segments::{DefaultModel, SegmentBuilder, TableScope, TableTarget};
use self::task_tables::TaskTables;
use crate::context::ReportContext;

const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Who sends a table.
#[derive(Debug, Clone, Copy)]
pub enum PredictionSender<'a> {
    User(&'a Principal),
    /// The node of a worker whose stage has an output with `predictions:`.
    Node(&'a NodeName),
}

pub async fn receive(
    ctx: &ReportContext,
    sender: PredictionSender<'_>,
    mut messages: impl Stream<Item = Result<AddPredictionsRequest, Status>> + Unpin,
) -> Result<AddPredictionsResponse, Status> {
    let first = messages.next().await;
    let first = first.ok_or_else(|| Status::invalid_argument("the request is empty"))??;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let target = Box::new(admit(&view.state, sender, &first)?);
    if let PredictionSender::Node(node) = sender
        && first.lists_task_outputs
    {
        let sender = sending_task(&view.state, node, &first)?;
        let tables = TaskTables::of(&view.state, sender, &first.output);
        let roots = tables.map(|it| it.outputs_to_prune_with(&target.capture)).transpose()?;
        let task_outputs = roots.unwrap_or_default();
        return Ok(AddPredictionsResponse { task_outputs, ..Default::default() });
    }
    let root = latest_root(&view.state, &target.capture);
    drop(view);
    check_storage_quota(&ctx.replicated, &ctx.store, &target.capture.project)?;

    // Protects the segments from garbage collection until the state refers to them.
    let _guard = ctx.store.guard_against_collection();
    let store = Arc::clone(&ctx.store);
    let start = move || -> Result<_, Status> {
        let schema = EarlierRows::open(&store, &target.capture, root)?.schema()?;
        let builder = SegmentBuilder::new(*target, schema, &first, TimestampMs(wall_ms()));
        Ok((Box::new(builder), Some(first)))
    };
    let (mut builder, mut next) =
        blocking(start).await.map_err(task_failed("read the columns"))??;
    while let Some(message) = next {
        let store = Arc::clone(&ctx.store);
        let add = move || builder.add(&store, &message).map(|()| builder);
        builder = blocking(add).await.map_err(task_failed("store the predictions"))??;
        let message = async { messages.next().await.transpose() };
        next = run_with_timeout("waiting for more predictions", MESSAGE_TIMEOUT, message).await?;
    }

    // Other tables may have arrived meanwhile.
    let (view, store) = (ctx.replicated.local_view(), Arc::clone(&ctx.store));
    let finish = move || {
        let (project, dataset) = (&builder.capture.project, &builder.capture.settings.to);
        let capture = view.state.capture(project, dataset).unwrap_or(&builder.capture).clone();
        let earlier = EarlierRows::open(&store, &capture, latest_root(&view.state, &capture))?;
        builder.compare(&store, &earlier)?;
        builder.finish().map_err(Status::invalid_argument)
    };
    let (command, response) =
        blocking(finish).await.map_err(task_failed("check the predictions"))??;
    let Some(command) = command else { return Ok(response) };
    match ctx.replicated.propose(Command::AddPredictions(Box::new(command))).await {
        Ok(_) => Ok(response),
        Err(ProposalError::Refused(CommandError::Exhausted { .. })) => Err(backlog_status()),
        Err(error) => Err(proposal_status(error)),
    }
}

fn latest_root(state: &State, capture: &Capture) -> Option<Digest> {
    let dataset = state.dataset(&capture.project, &capture.settings.to);
    dataset.and_then(Dataset::latest).map(|version| version.root)
}

fn backlog_status() -> Status {
    Status::unavailable("earlier records have yet to become rows; `runyard deploy get` shows them")
}

/// Runs the checks that do not depend on the rows.
fn admit(
    state: &State,
    sender: PredictionSender<'_>,
    request: &AddPredictionsRequest,
) -> Result<TableTarget, Status> {
    let project = names::parse_project(&request.project)?;
    let name = DeploymentName::new(&request.deployment)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let (deployment, capture) =
        state.prediction_target(&project, &name).map_err(Status::failed_precondition)?;

    let role = |replaces: bool| {
        if replaces { Role::Operator } else { required_role(state, deployment, capture) }
    };
    let denial = |reason: &str| {
        format!(
            "{reason}; predictions need an operator if they can retrain or roll back {name}, or \
             replace rows"
        )
    };
    let (default_model, replaces, prunes, scope) = match sender {
        PredictionSender::User(principal) => {
            require_project_role(state, principal, &project, role(request.replace))
                .map_err(|status| Status::permission_denied(denial(status.message())))?;
            let model = request.model_version.map_or(DefaultModel::Serving, DefaultModel::Version);
            (model, request.replace, request.replace && request.prune, TableScope::Whole)
        }
        PredictionSender::Node(node) => {
            let (run, stage, task) = sending_task(state, node, request)?;
            let output = stage.outputs.iter().find(|(output, it)| {
                output.as_str() == request.output && it.predictions.as_ref() == Some(&name)
            });
            let (replaces, prunes) =
                output.map_or((false, false), |(_, it)| (it.replaces, it.prunes));
            (state.check_running_task_has_role(run, role(replaces)))
                .map_err(|reason| Status::failed_precondition(denial(&reason)))?;
            if replaces && let Some(cause) = state.describe_rolled_back_input(run, stage) {
                return Err(Status::failed_precondition(format!(
                    "{cause}; start a new run, or name the version by its number to replace rows \
                     with it anyway"
                )));
            }
            let model = model_of_task(state, deployment, (run, stage, task));
            match TaskTables::of(state, (run, stage, task), &request.output) {
                None => (model, replaces, prunes, TableScope::Whole),
                Some(tables) if request.prune => {
                    (model, replaces, prunes, TableScope::AllTasks { missing: tables.count() })
                }
                Some(tables) => {
                    let name = if prunes { tables.fingerprint(task) } else { None };
                    (model, replaces, false, TableScope::OneTask { name })
                }
            }
        }
    };

    capture.check_not_full().map_err(|_| backlog_status())?;
    let (deployment, capture) = (deployment.clone(), capture.clone());
    Ok(TableTarget { deployment, capture, default_model, replaces, prunes, scope })
}

fn required_role(state: &State, deployment: &Deployment, capture: &Capture) -> Role {
    let trigger = state.privileged_pipeline_watching(&capture.project, &capture.settings.to);
    if trigger.is_some() || deployment.alarm_acts() { Role::Operator } else { Role::Submitter }
}

/// Returns the task of the request's worker, which must run on `node` and have these predictions to send.
fn sending_task<'a>(
    state: &'a State,
    node: &NodeName,
    request: &AddPredictionsRequest,
) -> Result<(&'a Run, &'a Stage, &'a Task), Status> {
    let worker = convert::worker_key(&request.project, &request.worker)?;
    let find = || {
        let (attempt, _) = state.worker(&worker).filter(|(_, found)| found.node == *node)?;
        let task: &Task = state.tasks.get(&worker.attempt.task)?;
        let run: &Run = state.run(&task.key.project, task.key.run()?)?;
        let stage = run.definition_of(task)?;
        let sends = run.prediction_outputs(task).values().any(|to| *to == request.deployment);
        (sends && attempt.outcome.is_none() && attempt.stop.is_none()).then_some((run, stage, task))
    };
    find()
        .ok_or_else(|| Status::aborted(format!("{worker} has no predictions to send from {node}")))
}

/// Returns the version of the deployment's model among the task's inputs, if there is just one.
fn model_of_task(
    state: &State,
    deployment: &Deployment,
    (run, stage, task): (&Run, &Stage, &Task),
) -> DefaultModel {
    let specs = || deployment.current_revisions().iter().rev().map(|revision| &revision.spec);
    let versions = stage.inputs.keys().filter_map(|input| {
        let source = &task.inputs.iter().find(|it| it.name == input.as_str())?.source;
        let serving = deployment.serving_revision().map(|revision| &revision.spec);
        let same_files = (serving.into_iter().chain(specs()))
            .find(|spec| matches!(source, ResolvedSource::Tree(root) if *root == spec.model_root));
        same_files.map(|spec| spec.model_version).or_else(|| {
            let Ancestor::Model { name, version } = state.input_origin(run, stage, input)? else {
                return None;
            };
            specs().any(|spec| spec.model == name).then_some(version)
        })
    });
    match Vec::from_iter(versions)[..] {
        [version] => DefaultModel::Version(version),
        _ => DefaultModel::Unknown,
    }
}
