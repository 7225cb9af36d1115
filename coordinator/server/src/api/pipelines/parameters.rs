//! Describes the parameters of a run that a user is about to start.

use std::collections::BTreeMap;

use runyard_ci::{CiContext, preview_ref};
use runyard_pipeline::Param;
use runyard_proto::v1::{GetParametersRequest, GetParametersResponse, Parameter, StartRunRequest};
use runyard_requests::auth::authentication::Principal;
use runyard_types::Name;
use tonic::Status;

use super::start::{ref_target, repeat_of};
use crate::context::ServerContext;

pub(super) async fn get(
    ctx: &ServerContext,
    ci: &CiContext,
    principal: &Principal,
    request: GetParametersRequest,
) -> Result<GetParametersResponse, Status> {
    let GetParametersRequest { project, repository, file, r#ref, run } = request;
    if run.is_empty() {
        let request = StartRunRequest { project, repository, file, r#ref, ..Default::default() };
        return at_ref(ctx, ci, principal, &request).await;
    }
    if [repository, file, r#ref].iter().any(|text| !text.is_empty()) {
        return Err(Status::invalid_argument(
            "give either `run`, or `repository`, `file` and `ref`",
        ));
    }

    let run = repeat_of(ctx, &project, &run, &BTreeMap::new()).await?;
    let choosing = run.pipeline.choosing_params();
    let parameters = run.pipeline.params.iter().map(|(name, param)| Parameter {
        value: run.params.get(name.as_str()).cloned(),
        fixed: choosing.contains(name),
        ..parameter(name, param)
    });
    Ok(GetParametersResponse {
        pipeline: run.pipeline.name.to_string(),
        commit: run.git.commit.clone(),
        parameters: parameters.collect(),
        no_promote: run.policy.no_promote.clone().unwrap_or_default(),
    })
}

async fn at_ref(
    ctx: &ServerContext,
    ci: &CiContext,
    principal: &Principal,
    request: &StartRunRequest,
) -> Result<GetParametersResponse, Status> {
    let target = ref_target(ctx, principal, request).await?;
    let preview = Box::pin(preview_ref(ci, &target)).await?;

    let parameters = preview.pipeline.params.iter().map(|(name, param)| parameter(name, param));
    Ok(GetParametersResponse {
        pipeline: preview.pipeline.name.to_string(),
        commit: preview.commit,
        parameters: parameters.collect(),
        no_promote: preview.no_promote.unwrap_or_default(),
    })
}

fn parameter(name: &Name, param: &Param) -> Parameter {
    Parameter {
        name: name.to_string(),
        kind: param.kind.to_string(),
        value: param.default.as_ref().map(ToString::to_string),
        choices: param.choices.iter().map(ToString::to_string).collect(),
        min: param.min,
        max: param.max,
        help: param.help.clone().unwrap_or_default(),
        fixed: false,
    }
}
