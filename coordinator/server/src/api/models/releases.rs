//! The `ListReleases` RPC: the release history of a model or a deployment.

use runyard_pipeline::ModelAt;
use runyard_proto::v1;
use runyard_replication::StateView;
use runyard_requests::names;
use runyard_state::ReleaseStatus;
use runyard_state::entity::{Release, ReleaseMetric};
use runyard_support::truncate_with_ellipsis;
use tonic::Status;

use super::gate_override;

const ITEMS_DEFAULT: u32 = 1_000;
const DETAIL_BYTES_MAX: usize = 2_000;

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
        let only_deployment = if is_of_model(release) { None } else { deployment.as_ref() };
        to_message(release, &state.release_status(release, only_deployment))
    });
    let aliases = std::collections::BTreeSet::from_iter(releases.iter().map(|it| &it.model));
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
    }
}

fn metric_message(metric: &ReleaseMetric) -> v1::ReleaseMetric {
    let ReleaseMetric { check, metric, value, is_share } = metric.clone();
    v1::ReleaseMetric { check, metric, value, is_share }
}
