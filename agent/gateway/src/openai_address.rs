//! `/v1`, the address of all HTTP deployments for OpenAI's clients. A request's `model` selects one, as
//! `NAME[@PROJECT][:ADAPTER]`.

use std::sync::Arc;

use http::request::Parts;
use http::{Method, Response, StatusCode, header};
use percent_encoding::percent_decode_str;
use runyard_types::ProjectName;
use serde_json::{Value, json};

use crate::body::ResponseBody;
use crate::deployment::Deployment;
use crate::keys::PresentedKeys;
use crate::model_field::ModelField;
use crate::request_body::ReplayableBody;
use crate::response::{self, Refusal};
use crate::routing::{RoutingEntry, RoutingTable, project_header, split_name};
use crate::whole_body::BodyMemory;
use crate::{headers, preflight};

const MODELS_PATH: &str = "/v1/models";

/// What becomes of a request to `/v1`.
pub(crate) enum OpenAiRequest {
    Answered(Response<ResponseBody>),
    Forwarded {
        deployment: Arc<Deployment>,
        adapter: Option<Arc<str>>,
        model: Option<ModelField>,
        body: ReplayableBody,
    },
}

/// The deployments that one request can name.
struct ModelScope<'a> {
    table: &'a RoutingTable,
    keys: &'a PresentedKeys,
    /// The project of the request's key, which hides all others.
    key_project: Option<&'a str>,
    header_project: Option<&'a str>,
}

/// Answers a request about the models, or selects its deployment and adapts it for the server.
pub(crate) async fn route(
    table: &RoutingTable,
    memory: &BodyMemory,
    keys: &PresentedKeys,
    request: &mut Parts,
    body: &ReplayableBody,
) -> Result<OpenAiRequest, Refusal> {
    if preflight::is_preflight(request) {
        return Ok(OpenAiRequest::Answered(preflight::allow_request(request)));
    }
    table.check_has_routes()?;
    let key_project = table.keys.project_of(keys)?.map(ProjectName::as_str);
    let scope = ModelScope { table, keys, key_project, header_project: project_header(request) };
    if key_project.is_none() && !table.entries().any(|entry| scope.admits(entry)) {
        let error = "the API key is missing or invalid, and no model is served without one; see \
                     `runyard deploy keys add`";
        return Err(Refusal::new(StatusCode::UNAUTHORIZED, error));
    }
    if request.method != Method::POST {
        return scope.describe(request).map(|it| OpenAiRequest::Answered(response::ok(&it)));
    }
    // No server has seen the preflight, so any site could call an open deployment through its visitors.
    if key_project.is_none() && request.headers.contains_key(header::ORIGIN) {
        let error = "a web page needs an API key at /v1; without one, call /DEPLOYMENT/v1/...";
        return Err(Refusal::new(StatusCode::FORBIDDEN, error));
    }
    if headers::text(&request.headers, header::CONTENT_ENCODING).is_some_and(|it| it != "identity")
    {
        let error =
            "cannot read the `model` of a compressed request; send it to /DEPLOYMENT/v1/...";
        return Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, error));
    }

    let mut body = memory.read(body).await?;
    let mut model = ModelField::find(&request.headers, &body.bytes)?;
    let (entry, adapter) = scope.find(&model.value)?;
    let (deployment, adapter) = (Arc::clone(&entry.deployment), adapter.cloned());

    let served_name = adapter.as_deref().unwrap_or(&entry.served_name);
    if served_name != model.value {
        model.replace(&mut body.bytes, served_name);
        request.headers.insert(header::CONTENT_LENGTH, body.bytes.len().into());
    }
    deployment.body_memory.take_over(&mut body, memory)?;
    let model = adapter.is_none().then_some(model);
    Ok(OpenAiRequest::Forwarded { deployment, adapter, model, body: body.into() })
}

impl ModelScope<'_> {
    fn find(&self, model: &str) -> Result<(&RoutingEntry, Option<&Arc<str>>), Refusal> {
        let (name, adapter) = model.split_once(':').map_or((model, None), |it| (it.0, Some(it.1)));
        let (name, project) = split_name(name);
        let entry = self.table.named(name).find(|entry| {
            self.contains(entry)
                && project.map_or_else(|| self.has_plain_name(entry), |it| entry.is_in(it))
        });
        let Some(entry) = entry else {
            let place = self.key_project.map(|it| format!(" in the key's project `{it}`"));
            let place = place.unwrap_or_default();
            return Err(not_found(format!("no model `{model}` is served{place}")));
        };

        // Only a caller of the deployment may learn of its adapters.
        let adapter = match adapter {
            Some(name) if entry.deployment.keys.load().admits(self.keys) => {
                let known = entry.adapters.iter().find(|it| ***it == *name);
                Some(known.ok_or_else(|| {
                    let deployment = &entry.deployment.name;
                    not_found(format!("`{deployment}` has no `{name}` among its `adapters`"))
                })?)
            }
            _ => None,
        };
        Ok((entry, adapter))
    }

    fn contains(&self, entry: &RoutingEntry) -> bool {
        !entry.deployment.traffic_split().is_grpc_only
            && self.key_project.is_none_or(|project| entry.is_in(project))
    }

    fn admits(&self, entry: &RoutingEntry) -> bool {
        entry.deployment.keys.load().admits(self.keys) && self.contains(entry)
    }

    /// Returns whether a name without a project selects the deployment.
    fn has_plain_name(&self, entry: &RoutingEntry) -> bool {
        match self.key_project.or(self.header_project) {
            Some(project) => entry.is_in(project),
            None => !entry.needs_project,
        }
    }

    /// Answers `GET /v1/models` and `GET /v1/models/MODEL`, without starting a replica.
    fn describe(&self, request: &Parts) -> Result<Value, Refusal> {
        let rest = request.uri.path().trim_end_matches('/').strip_prefix(MODELS_PATH);
        let is_read = matches!(request.method, Method::GET | Method::HEAD);
        match rest.map(|rest| (rest, rest.strip_prefix('/'))) {
            Some(("", _)) if is_read => Ok(json!({ "object": "list", "data": self.models() })),
            Some((_, Some(model))) if is_read => {
                let model = percent_decode_str(model).decode_utf8_lossy();
                let (entry, _) = self.find(&model)?;
                let keys = entry.deployment.keys.load();
                keys.authenticate(
                    self.keys,
                    &mut Default::default(),
                    /* is_feedback */ false,
                )?;
                Ok(describe_model(&model, entry))
            }
            _ => {
                let error = "/v1 takes GET /v1/models, and POST requests with a `model`; send others to \
                             /DEPLOYMENT/v1/...";
                Err(Refusal::new(StatusCode::NOT_FOUND, error))
            }
        }
    }

    fn models(&self) -> Vec<Value> {
        let mut models = Vec::new();
        for entry in self.table.entries().filter(|entry| self.admits(entry)) {
            let Deployment { name, project, .. } = &*entry.deployment;
            let id = if self.has_plain_name(entry) {
                name.to_string()
            } else {
                format!("{name}@{project}")
            };
            models.push(describe_model(&id, entry));
            let adapters = entry.adapters.iter().map(|adapter| format!("{id}:{adapter}"));
            models.extend(adapters.map(|id| describe_model(&id, entry)));
        }
        models
    }
}

fn describe_model(id: &str, entry: &RoutingEntry) -> Value {
    // Typed clients require `created`. A deployment's weights change, so no time would be right.
    json!({ "id": id, "object": "model", "created": 0, "owned_by": entry.deployment.project })
}

fn not_found(problem: String) -> Refusal {
    Refusal::new(StatusCode::NOT_FOUND, format!("{problem}; GET /v1/models lists the models"))
        .with_code("model_not_found")
}
