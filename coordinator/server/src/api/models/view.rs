//! Converts models, gates and deployments to response messages.

use std::collections::BTreeMap;

use prost::Message as _;
use runyard_evaluation::gate::DecisionRecord;
use runyard_pipeline::git_requirements::without_credentials;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{
    Deployment, GateDecision, Model, ModelVersion, RevisionState, Task, WorkerPhase,
};

use runyard_types::ProjectName;

use crate::api::versions::{PAGE_BYTES, page};
use crate::context::ServerContext;

pub(super) fn version(state: &State, model: &Model, version: &ModelVersion) -> v1::ModelVersion {
    let task = version.task.as_ref();
    let run = task.and_then(|task| task.run());
    // Fall back to the run for a version that predates the `commit` field.
    let commit = match version.commit.as_str() {
        "" => run
            .and_then(|run| state.run(&model.project, run))
            .map_or("", |run| run.git.commit.as_str()),
        commit => commit,
    };
    v1::ModelVersion {
        version: version.number,
        root: version.root.to_string(),
        run: run.map(ToString::to_string).unwrap_or_default(),
        task: task.map(ToString::to_string).unwrap_or_default(),
        created_ms: version.created_at.0,
        status: version.status.as_str().to_owned(),
        gate_record: version.gate_record.map(|record| record.to_string()).unwrap_or_default(),
        commit: commit.to_owned(),
        tuned_params: version.tuned_params.clone(),
        description: version.description.clone(),
        tags: version.tags.clone(),
        source: version.source.clone().unwrap_or_default(),
        principal: version.principal.clone(),
        bytes: version.bytes,
        files: version.files,
        made_from: version.made_from.iter().map(ToString::to_string).collect(),
    }
}

/// Converts a model with as many of its newest versions as fit in a response.
pub(crate) fn model(state: &State, model: &Model) -> v1::Model {
    paged(state, model, 0, PAGE_BYTES)
}

/// Converts a project's models. Versions are left out only if they do not all fit in a response,
/// because the CLI of release 0.1.0 counts those that it gets.
pub(super) fn listed(state: &State, project: &ProjectName) -> Vec<v1::Model> {
    let own = || state.models.values().filter(|model| model.project == *project);
    let mut sizes = own()
        .flat_map(|model| model.versions.iter().map(|it| version(state, model, it).encoded_len()));
    let fits = sizes.try_fold(PAGE_BYTES, |room, size| room.checked_sub(size)).is_some();
    let bytes = if fits { PAGE_BYTES } else { PAGE_BYTES / own().count() };
    own().map(|model| paged(state, model, 0, bytes)).collect()
}

/// Converts a model with `bytes` of its versions below `before`, or of its newest if that is 0.
pub(super) fn paged(state: &State, model: &Model, before: u64, bytes: usize) -> v1::Model {
    let older = model.versions.iter().rev().filter(|it| before == 0 || it.number < before);
    let older = older.map(|it| (it.number, version(state, model, it)));
    let (versions, next_before) = page(older, (usize::MAX, bytes));
    v1::Model { versions, next_before, ..summary(model) }
}

/// Converts a model without its versions.
pub(super) fn summary(model: &Model) -> v1::Model {
    v1::Model {
        project: model.project.to_string(),
        name: model.name.to_string(),
        versions: Vec::new(),
        versions_total: model.versions.len() as u64,
        next_before: 0,
        aliases: model
            .aliases
            .iter()
            .map(|(name, alias)| v1::Alias {
                name: name.to_string(),
                version: alias.version,
                protected: alias.protected,
                moved_ms: alias.moves.last().map_or(0, |moved| moved.at.0),
                revision: alias.revision,
            })
            .collect(),
    }
}

/// Converts a gate task to a response, including its decision record if it has one.
pub(crate) fn gate(ctx: &ServerContext, state: &State, task: &Task) -> v1::GateView {
    let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
    let no_promote = run.and_then(|run| run.policy.no_promote.as_ref());
    let mut view = v1::GateView {
        task: task.key.to_string(),
        reason: task.reason.clone(),
        no_promote: no_promote.cloned().unwrap_or_default(),
        ..Default::default()
    };
    let Some(gate) = &task.gate else { return view };
    view.verdict = gate.verdict.as_str().to_owned();
    view.decision = match gate.decision {
        GateDecision::Passed if no_promote.is_some() => "passed",
        GateDecision::Passed => "promoted",
        GateDecision::Rejected => "rejected",
        GateDecision::Waiting => "waiting",
        GateDecision::Approved => "approved",
        GateDecision::Refused => "refused",
    }
    .to_owned();
    view.record = gate.record.to_string();
    view.approver = gate.approver.clone().unwrap_or_default();
    if !gate.reason.is_empty() {
        view.reason.clone_from(&gate.reason);
    }
    if let Ok(bytes) = ctx.store.get_blob(&task.key.project, &gate.record) {
        view.record_json = String::from_utf8_lossy(&bytes).into_owned();
        if let Ok(record) = DecisionRecord::from_bytes(&bytes) {
            view.text = record.render_text();
            view.markdown = record.render_markdown();
        }
    }
    view
}

pub(crate) fn deployment(
    ctx: &ServerContext,
    state: &State,
    deployment: &Deployment,
) -> v1::Deployment {
    let rolling = deployment.rolling();
    let newest = deployment.revisions.last();
    // Show the deployment's current activity. The outcome of an earlier revision is shown with that
    // revision.
    let word = match (rolling, deployment.serving) {
        (Some(rolling), _) => rolling.state.as_str(),
        (None, Some(_)) => RevisionState::Serving.as_str(),
        (None, None) => newest.map_or("retired", |newest| newest.state.as_str()),
    };
    let shown =
        rolling.or_else(|| deployment.serving.and_then(|n| deployment.revision(n))).or(newest);
    let addresses = state
        .nodes
        .values()
        .filter(|node| !node.gateway.is_empty())
        .map(|node| format!("http://{}/{}/", node.gateway, deployment.name))
        .collect();
    v1::Deployment {
        project: deployment.project.to_string(),
        name: deployment.name.to_string(),
        model: shown.map(|revision| revision.spec.model.to_string()).unwrap_or_default(),
        alias: shown
            .and_then(|revision| revision.spec.alias.as_ref())
            .map(ToString::to_string)
            .unwrap_or_default(),
        state: word.to_owned(),
        serving_revision: deployment.serving.unwrap_or(0),
        revisions: deployment
            .current()
            .iter()
            .map(|own| revision(ctx, state, deployment, own))
            .collect(),
        addresses,
    }
}

fn revision(
    ctx: &ServerContext,
    state: &State,
    deployment: &Deployment,
    revision: &runyard_state::entity::Revision,
) -> v1::Revision {
    let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
    let reports = ctx.live.revision(&key);
    let canary = deployment.rolling().filter(|rolling| rolling.state == RevisionState::Canary);
    let weight_permille = match revision.state {
        RevisionState::Canary => revision.spec.canary_permille,
        RevisionState::Serving => 1000 - canary.map_or(0, |canary| canary.spec.canary_permille),
        _ => 0,
    };
    let mut latency_ms = BTreeMap::<u32, u64>::new();
    for (bound, count) in reports.iter().flat_map(|report| &report.latency_ms) {
        let sum = latency_ms.entry(*bound).or_default();
        *sum = sum.saturating_add(*count);
    }
    v1::Revision {
        number: revision.number,
        model: revision.spec.model.to_string(),
        latency_ms,
        model_version: revision.spec.model_version,
        model_root: revision.spec.model_root.to_string(),
        code_root: revision.spec.code_root.map(|root| root.to_string()).unwrap_or_default(),
        state: revision.state.as_str().to_owned(),
        weight_permille,
        replicas: state
            .replicas(&deployment.project, &deployment.name, revision.number)
            .map(|task| replica(state, task, reports.iter().any(|report| report.ready)))
            .collect(),
        requests: reports.iter().map(|report| report.requests).sum::<u64>().max(revision.requests),
        errors: reports.iter().map(|report| report.errors).sum::<u64>().max(revision.errors),
        e_value: reports.iter().map(|report| report.e_value).fold(0.0, f64::max),
        created_ms: revision.created_at.0,
        reason: revision.reason.clone(),
        run: revision
            .task
            .as_ref()
            .and_then(|task| task.run())
            .map(ToString::to_string)
            .unwrap_or_default(),
        image: revision.spec.image.as_ref().map(ToString::to_string).unwrap_or_default(),
        git_commits: (revision.spec.python.iter().flat_map(|python| &python.git_commits))
            .map(|(key, commit)| (without_credentials(key), commit.clone()))
            .collect(),
    }
}

fn replica(state: &State, task: &Task, ready: bool) -> v1::Replica {
    let worker = task.attempts.last().and_then(|attempt| attempt.workers.first());
    let running = worker.is_some_and(|worker| worker.phase == WorkerPhase::Running);
    let address = worker.filter(|worker| worker.port != 0).and_then(|worker| {
        Some(format!("{}:{}", state.nodes.get(&worker.node)?.address, worker.port))
    });
    v1::Replica {
        task: task.key.to_string(),
        node: worker.map(|worker| worker.node.to_string()).unwrap_or_default(),
        address: address.unwrap_or_default(),
        ready: ready && running,
        state: task.state.as_str().to_owned(),
    }
}
