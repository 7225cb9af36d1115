//! The RPCs that set project quotas and list them with the current usage.

use std::collections::{BTreeMap, BTreeSet};

use runyard_proto::v1::{ListQuotasResponse, Quota, SetQuotaRequest};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_state::entity::{self, Grants, PROJECT_WEIGHT_MAX};
use runyard_state::{Command, SetQuota, State};
use runyard_types::{ByteSize, ProjectName};
use tonic::Status;

use crate::context::ServerContext;

/// Returns a project's quota and usage. `gpus_held` has each project's thousandths of a GPU.
fn quota_with_usage(
    ctx: &ServerContext,
    state: &State,
    gpus_held: &BTreeMap<&ProjectName, u64>,
    project: &ProjectName,
) -> Quota {
    let quota = state.quotas.get(project).copied().unwrap_or_default();
    let entity::Quota { runs, tasks, stored, gpus, weight: _ } = quota;
    let (runs_used, tasks_used) = state.unfinished_counts(project);
    let thousandths = gpus_held.get(project).copied().unwrap_or(0);

    Quota {
        name: project.to_string(),
        runs,
        tasks,
        runs_used,
        tasks_used,
        stored_bytes: stored.map(ByteSize::get),
        stored_bytes_used: ctx.store.stored_bytes(project),
        gpus,
        gpus_used: u32::try_from(thousandths.div_ceil(1_000)).unwrap_or(u32::MAX),
        gpu_thousandths_used: thousandths,
        is_new: false,
        weight: state.project_weight(project),
    }
}

/// Lists the quota and usage of each project that the caller may read and that has a quota or uses
/// resources.
pub(super) async fn list(
    ctx: &ServerContext,
    grants: &Grants,
) -> Result<ListQuotasResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let active_projects = view.state.projects_with_unfinished_work();
    let projects: BTreeSet<&ProjectName> =
        view.state.quotas.keys().chain(active_projects).collect();
    let visible = projects.into_iter().filter(|project| grants.role_in(Some(project)).is_some());

    let gpus_held = view.state.gpu_thousandths_held();
    let items =
        visible.map(|project| quota_with_usage(ctx, &view.state, &gpus_held, project)).collect();
    Ok(ListQuotasResponse { index: view.index, items })
}

pub(super) async fn set(
    ctx: &ServerContext,
    principal: Principal,
    request: SetQuotaRequest,
) -> Result<Quota, Status> {
    if request.name.is_empty() {
        return Err(Status::invalid_argument("a quota requires a project name"));
    }
    if let Some(weight) = request.weight.filter(|weight| !(1..=PROJECT_WEIGHT_MAX).contains(weight))
    {
        return Err(Status::invalid_argument(format!(
            "a weight must be from 1 to {PROJECT_WEIGHT_MAX}, not {weight}; to keep a project off the \
             GPUs, set its GPU quota to 0"
        )));
    }

    let project = names::parse_project(&request.name)?;
    let build = |state: &State| {
        let quota =
            changed_quota(state.quotas.get(&project).copied().unwrap_or_default(), &request);
        let (project, principal) = (project.clone(), principal.name);
        Ok(Command::SetQuota(SetQuota { project, quota, principal }))
    };
    ctx.updates.propose(&ctx.replicated, principal.idempotency_key, build).await?;

    let view = ctx.replicated.local_view();
    // A quota may be set before its project exists, so flag an unknown project instead of rejecting
    // it.
    let is_new = !view.state.knows_project(&project) && ctx.store.stored_bytes(&project) == 0;
    Ok(Quota {
        is_new,
        ..quota_with_usage(ctx, &view.state, &view.state.gpu_thousandths_held(), &project)
    })
}

fn changed_quota(current: entity::Quota, request: &SetQuotaRequest) -> entity::Quota {
    entity::Quota {
        runs: if request.unlimited_runs { None } else { request.runs.or(current.runs) },
        tasks: if request.unlimited_tasks { None } else { request.tasks.or(current.tasks) },
        stored: if request.unlimited_stored {
            None
        } else {
            request.stored_bytes.map(ByteSize).or(current.stored)
        },
        gpus: if request.unlimited_gpus { None } else { request.gpus.or(current.gpus) },
        // The default is not stored, so that setting it again removes the quota.
        weight: request.weight.or(current.weight).filter(|weight| *weight != 1),
    }
}

#[cfg(test)]
mod tests {
    use runyard_proto::v1::fleet_server::Fleet as _;

    use super::*;
    use crate::api::fleet::FleetService;
    use crate::testing::TestServer;

    #[tokio::test]
    async fn quota_for_unknown_project_is_accepted_and_flagged_as_possible_typo() {
        let stage = TestServer::new().await;
        let service = FleetService::new(stage.ctx.clone());
        let set = async |name: &str| {
            let request =
                SetQuotaRequest { name: name.into(), runs: Some(3), ..Default::default() };
            service.set_quota(stage.request(request)).await.expect("set").into_inner()
        };
        let slip = set("visoin").await;
        assert!(slip.is_new && slip.runs == Some(3), "{slip:?}");
        assert!(set("visoin").await.is_new, "a quota is nothing that it has");
        assert!(!set("default").await.is_new);
        let vision = "vision".parse().expect("a name");
        stage.ctx.store.put_blob(&vision, "code").expect("written");
        assert!(!set("vision").await.is_new);
    }

    #[tokio::test]
    async fn weight_and_limits_are_set_independently() {
        let stage = TestServer::new().await;
        let service = FleetService::new(stage.ctx.clone());
        let set = async |gpus, weight| {
            let request = SetQuotaRequest { name: "a".into(), gpus, weight, ..Default::default() };
            let quota = service.set_quota(stage.request(request)).await;
            quota
                .map(|quota| (quota.get_ref().gpus, quota.get_ref().weight))
                .map_err(|status| status.code())
        };
        assert_eq!(set(Some(8), None).await, Ok((Some(8), 1)));
        assert_eq!(set(None, Some(3)).await, Ok((Some(8), 3)));
        assert_eq!(set(Some(4), None).await, Ok((Some(4), 3)), "as an older client sends it");
        for weight in [0, PROJECT_WEIGHT_MAX + 1] {
            assert_eq!(set(Some(2), Some(weight)).await, Err(tonic::Code::InvalidArgument));
        }
        assert_eq!(set(None, Some(1)).await, Ok((Some(4), 1)));

        let (first, second) = tokio::join!(set(Some(5), None), set(None, Some(2)));
        assert!(first.is_ok() && second.is_ok());
        assert_eq!(set(None, None).await, Ok((Some(5), 2)), "both concurrent changes are kept");
    }
}
