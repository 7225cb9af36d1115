//! The `ListReleases` RPC: the release history of a model or a deployment.

use std::collections::BTreeSet;

use runyard_pipeline::ModelAt;
use runyard_proto::v1;
use runyard_replication::StateView;
use runyard_requests::names;
use runyard_state::entity::{GateDecision, Release, ReleaseMetric};
use runyard_state::{ReleaseStatus, State};
use runyard_support::truncate_with_ellipsis;
use runyard_types::states::ReleaseState;
use tonic::Status;

use super::gate_override;

const ITEMS_DEFAULT: u32 = 1_000;
const DETAIL_BYTES_MAX: usize = 2_000;
const REASON_BYTES_MAX: usize = 300;

pub(super) fn list(
    view: &StateView,
    request: &v1::ListReleasesRequest,
) -> Result<v1::ListReleasesResponse, Status> {
    let state = &view.state;
    let project = names::parse_project(&request.project)?;
    let name = &request.name;
    let (model, deployment, noun) = match request.kind.as_str() {
        "" => (
            names::parse_model(name).ok(),
            names::parse_deployment(name).ok(),
            "model or deployment",
        ),
        "model" => (Some(names::parse_model(name)?), None, "model"),
        "deployment" => (None, Some(names::parse_deployment(name)?), "deployment"),
        _ => return Err(Status::invalid_argument("unknown kind; use model or deployment")),
    };

    let is_of_model = |release: &Release| model.as_ref() == Some(&release.model.name);
    let mut releases: Vec<&Release> = (state.releases_in(&project))
        .filter(|release| {
            is_of_model(release) || deployment.iter().any(|name| release.deployments.contains(name))
        })
        .collect();
    if releases.is_empty()
        && model.iter().all(|name| state.model(&project, name).is_none())
        && deployment.iter().all(|name| state.deployment(&project, name).is_none())
    {
        return Err(Status::not_found(format!(
            "{noun} `{}` not found; list them with `runyard models ls` and `runyard deploy ls`",
            truncate_with_ellipsis(name, 100).escape_debug()
        )));
    }

    releases.sort_by_key(|release| release.created_at);
    let limit = if request.limit == 0 { ITEMS_DEFAULT } else { request.limit };
    let items = releases.iter().rev().take(limit as usize).map(|release| {
        let status = match deployment.as_ref().filter(|_| !is_of_model(release)) {
            Some(name) => state.release_status(release, Some(name)),
            None => overall_status(state, release),
        };
        let decisions = describe_decisions(state, release, status.state);
        v1::Release { decisions, ..to_message(release, &status) }
    });
    let aliases = BTreeSet::from_iter(releases.iter().map(|it| &it.model));
    let differences = aliases
        .into_iter()
        .filter_map(|alias| state.describe_production_difference(&project, alias));
    Ok(v1::ListReleasesResponse {
        production_differences: differences.collect(),
        index: view.index,
        items: items.collect(),
        total: releases.len() as u64,
    })
}

/// Returns the status of a release in all its deployments. A rollback in any of them withdraws it.
pub(super) fn overall_status(state: &State, release: &Release) -> ReleaseStatus {
    let mut status = state.release_status(release, None);
    if let Some(detail) = describe_partial_rollback(state, release, &status) {
        (status.state, status.detail) = (ReleaseState::RolledBack, detail);
    }
    status
}

/// Says where a live release was rolled back, and where it still serves.
fn describe_partial_rollback(
    state: &State,
    release: &Release,
    status: &ReleaseStatus,
) -> Option<String> {
    if status.state != ReleaseState::Live {
        return None;
    }

    let serving = status.revisions.iter().filter(|(name, number)| {
        let deployment = state.deployment(&release.project, name);
        deployment.and_then(|it| it.serving_revision()).is_some_and(|it| it.number == *number)
    });
    let serving: Vec<&str> = serving.map(|(name, _)| name.as_str()).collect();
    let rollbacks = release.rollbacks.iter().filter(|(name, _)| !serving.contains(&name.as_str()));
    let rollbacks: Vec<_> = rollbacks.map(|(name, cause)| format!("{name} ({cause})")).collect();
    (!rollbacks.is_empty()).then(|| {
        format!("rolled back in {}; still serves in {}", rollbacks.join(", "), serving.join(", "))
    })
}

/// Says who approved a gate or stage on the release's way and why, and who rejected one.
fn describe_decisions(state: &State, release: &Release, outcome: ReleaseState) -> Vec<String> {
    let Some(run) = release.run.as_ref().and_then(|run| state.run(&release.project, run)) else {
        return Vec::new();
    };
    let gate = release.gate.as_ref().and_then(|(gate, _)| run.pipeline.stage(gate.as_str()));
    let deploys = run.deploy_stages().filter(|(_, it)| release.deployments.contains(&it.name));
    let mut on_path = BTreeSet::new();
    for stage in gate.into_iter().chain(deploys.map(|(stage, _)| stage)) {
        on_path.extend(run.upstream(stage).into_iter().chain([stage]).map(|it| &it.name));
    }

    let mut decisions = Vec::new();
    for name in run.pipeline.stages.iter().map(|it| &it.name).filter(|it| on_path.contains(it)) {
        let on_stage = run.approvals.get(name).and_then(|request| request.decision.as_ref());
        let on_stage = on_stage.map(|it| (it.approved, &it.principal, &it.reason));
        let on_gate = state.result_task(run, name).and_then(|task| {
            // An override has a field of its own.
            let gate = task.gate.as_ref().filter(|gate| gate.overridden.is_none())?;
            Some((gate.decision == GateDecision::Approved, gate.approver.as_ref()?, &gate.reason))
        });

        // A retried run can have several releases, so a decision must agree with this one's record.
        for (is_approved, principal, reason) in on_stage.into_iter().chain(on_gate) {
            if is_approved && release.approvers.contains(principal) {
                let reason = truncate_with_ellipsis(reason, REASON_BYTES_MAX);
                decisions.push(format!("{name} approved by {principal}: {reason}"));
            } else if !is_approved && outcome == ReleaseState::Rejected {
                // The release's detail has the reason.
                decisions.push(format!("{name} rejected by {principal}"));
            }
        }
    }
    decisions
}

fn to_message(release: &Release, status: &ReleaseStatus) -> v1::Release {
    v1::Release {
        created_ms: release.created_at.0,
        model: release.model.name.to_string(),
        // Versions count from 1, so 0 means none.
        model_version: release.version.unwrap_or(0),
        model_root: release.root.to_string(),
        alias: match &release.model.at {
            ModelAt::Alias(alias) => alias.to_string(),
            ModelAt::Version(_) => String::new(),
        },
        run: release.run.as_ref().map(ToString::to_string).unwrap_or_default(),
        principal: release.principal.clone(),
        commit: release.commit.clone(),
        datasets: release.datasets.iter().cloned().collect(),
        verdict: release.gate.as_ref().map_or("", |(_, verdict)| verdict.as_str()).to_owned(),
        approvers: release.approvers.iter().cloned().collect(),
        state: status.state.into(),
        detail: truncate_with_ellipsis(&status.detail, DETAIL_BYTES_MAX),
        revisions: status
            .revisions
            .iter()
            .map(|(name, number)| format!("{name}@{number}"))
            .collect(),
        metrics: release.metrics.iter().map(metric_message).collect(),
        experiment: release.experiment.clone().unwrap_or_default(),
        overridden: release.overridden.as_ref().map(gate_override::to_message),
        decisions: Vec::new(),
    }
}

pub(super) fn metric_message(metric: &ReleaseMetric) -> v1::ReleaseMetric {
    let ReleaseMetric { check, metric, value, is_share } = metric.clone();
    v1::ReleaseMetric { check, metric, value, is_share }
}
