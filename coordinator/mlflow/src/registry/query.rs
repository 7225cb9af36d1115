//! The calls that read the registry. Each is a value, so that the stage cache can ask it again.

use axum::extract::State;
use runyard_requests::grpc_status::task_failed;
use runyard_transport::task::blocking;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::aliases::{LATEST, alias_name};
use super::catalog::{ModelCatalog, RegisteredVersion, parse_stage, requested_number};
use super::search::RegistrySearch;
use super::{reads, stage_use};
use crate::artifact_path::version_uri;
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::request::{MlflowRequest, RequestFields};
use crate::response::reply;
use crate::route::{MlflowRoute, route};

/// A request that changes nothing. Tasks and cached results store its JSON form.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum RegistryQuery {
    Model {
        name: String,
    },
    Latest {
        name: String,
        stages: Vec<String>,
    },
    Alias {
        name: String,
        alias: String,
    },
    Version {
        name: String,
        number: u64,
    },
    /// Where a version's files are.
    Files {
        name: String,
        number: u64,
    },
    Models(RegistrySearch),
    Versions(RegistrySearch),
}

type ParseQuery = fn(RequestFields<'_>) -> Result<RegistryQuery, MlflowError>;

pub(super) fn routes() -> Vec<MlflowRoute> {
    let latest: ParseQuery = |fields| {
        let stages =
            fields.texts("stages")?.into_iter().map(|text| parse_stage(text).map(str::to_owned));
        Ok(RegistryQuery::Latest { stages: stages.collect::<Result<_, _>>()?, name: name(fields)? })
    };
    vec![
        query_route("GET mlflow/registered-models/get", |fields| {
            Ok(RegistryQuery::Model { name: name(fields)? })
        }),
        query_route("GET mlflow/registered-models/get-latest-versions", latest),
        query_route("POST mlflow/registered-models/get-latest-versions", latest),
        query_route("GET mlflow/registered-models/alias", |fields| {
            let alias = alias_name(fields.text("alias")?)?.to_string();
            Ok(RegistryQuery::Alias { name: name(fields)?, alias })
        }),
        query_route("GET mlflow/model-versions/get", |fields| {
            Ok(RegistryQuery::Version { name: name(fields)?, number: requested_number(fields)? })
        }),
        query_route("GET mlflow/model-versions/get-download-uri", |fields| {
            Ok(RegistryQuery::Files { name: name(fields)?, number: requested_number(fields)? })
        }),
        query_route("GET mlflow/registered-models/search", |fields| {
            RegistrySearch::parse(fields).map(RegistryQuery::Models)
        }),
        query_route("GET mlflow/model-versions/search", |fields| {
            RegistrySearch::parse(fields).map(RegistryQuery::Versions)
        }),
    ]
}

fn name(fields: RequestFields<'_>) -> Result<String, MlflowError> {
    fields.text("name").map(str::to_owned)
}

fn query_route(call: &str, parse: ParseQuery) -> MlflowRoute {
    let handler = move |State(ctx): State<MlflowContext>,
                        caller: MlflowCaller,
                        request: MlflowRequest| async move {
        let query = parse(request.fields())?;
        serve(ctx, caller, query).await
    };
    route(call, handler)
}

/// Answers `query`. For a stage it first records the answer, even if that is an error.
async fn serve(ctx: MlflowContext, caller: MlflowCaller, query: RegistryQuery) -> MlflowResult {
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let attempt = stage_use::recorded_attempt(&caller).cloned();

    let answered = blocking(move || {
        let answer = query.answer(&catalog);
        let to_record = attempt.and_then(|attempt| {
            let action = reads::action_for(&catalog, &attempt, &query, answer.as_ref().ok())?;
            Some((attempt, action))
        });
        (answer, to_record)
    });
    let (answer, to_record) = answered.await.map_err(task_failed("read the model registry"))?;

    if let Some((attempt, action)) = to_record {
        stage_use::record(&ctx, &attempt, action).await?;
    }
    reply(answer?)
}

/// Answers a call that has changed something with the result of `query`, which is not recorded.
pub(super) async fn reply_after_change(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    query: RegistryQuery,
) -> MlflowResult {
    let catalog = ModelCatalog::load(ctx, caller).await?;
    reply(query.answer(&catalog)?)
}

impl RegistryQuery {
    pub(super) fn answer(&self, catalog: &ModelCatalog) -> Result<Value, MlflowError> {
        match self {
            Self::Model { name } => {
                Ok(json!({ "registered_model": catalog.model(name)?.to_json() }))
            }
            Self::Latest { name, stages } => {
                let model = catalog.model(name)?;
                let mut latest = model.latest_versions();
                latest.retain(|version| {
                    stages.is_empty() || stages.iter().any(|stage| stage == version.stage())
                });
                let latest = Vec::from_iter(latest.iter().map(RegisteredVersion::to_json));
                Ok(json!({ "model_versions": latest }))
            }
            Self::Alias { name, alias } => {
                let model = catalog.model(name)?;
                // A version is outdated if a newer run had already registered one.
                let newest = || model.versions().find(|version| !version.stored.outdated);
                let number = match model.alias(alias) {
                    None if alias == LATEST => newest().map(|version| version.stored.number),
                    number => number,
                };
                let number = number.ok_or_else(|| {
                    MlflowError::invalid(format!("Registered model alias {alias} not found."))
                })?;
                Ok(json!({ "model_version": model.version(number)?.to_json() }))
            }
            Self::Version { name, number } => {
                let model = catalog.model(name)?;
                Ok(json!({ "model_version": model.version(*number)?.to_json() }))
            }
            Self::Files { name, number } => {
                let model = catalog.model(name)?;
                let number = model.version(*number)?.stored.number;
                Ok(json!({ "artifact_uri": version_uri(&model.id, number) }))
            }
            Self::Models(search) => search.models(catalog),
            Self::Versions(search) => search.versions(catalog),
        }
    }
}
