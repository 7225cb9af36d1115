//! The path of a request: finds its deployment, checks its key, forwards it and adapts the
//! response.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt as _, Either};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::admission::RevisionSelection;
use crate::body::{ResponseBody, full_body};
use crate::capture::Recording;
use crate::connections::OpenConnections;
use crate::deployment::Deployment;
use crate::exchange::RequestAttempt;
use crate::grpc::{self, GrpcCall};
use crate::headers::{self, ClientOrigin};
use crate::keys::PresentedKeys;
use crate::model_field::ModelField;
use crate::openai_address::{self, OpenAiRequest};
use crate::request_body::ReplayableBody;
use crate::response::{self, ErrorForm, Refusal};
use crate::routing::{self, Destination, RoutingTable};
use crate::tracked_body::TrackedBody;
use crate::upstream::{Upstream, UpstreamBody, UpstreamRequest};
use crate::usage::Caller;
use crate::whole_body::BodyMemory;
use crate::{feedback, max_forwards, poll, preflight, redirect, retry, upgrade};

/// Where load balancers check the gateway itself, under any host name.
const HEALTH_PATH: &str = "/-/health";
/// Where clients report how good an earlier response was, or what it should have been.
const FEEDBACK_PATH: &str = "/-/feedback";
const FEEDBACK_TIMEOUT: Duration = Duration::from_secs(30);

/// The state shared by all proxied requests.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) routing_table: ArcSwap<RoutingTable>,
    pub(crate) body_memory: BodyMemory,
    pub(crate) upstream: Arc<Upstream>,
    /// The tasks that relay upgraded connections, such as WebSockets.
    pub(crate) tunnel_tasks: Arc<OpenConnections>,
    /// Cancelled when the gateway shuts down, or is about to.
    pub(crate) leaving: CancellationToken,
    /// The cluster has said that this node is not a member, so the routes get no more updates.
    pub(crate) is_removed: AtomicBool,
}

/// Where a request goes, and how it got there.
struct RoutedRequest {
    deployment: Arc<Deployment>,
    keys: PresentedKeys,
    body: ReplayableBody,
    error_form: ErrorForm,
    /// The path starts with the deployment's name.
    is_prefixed: bool,
    grpc_target: Option<String>,
    adapter: Option<Arc<str>>,
    model: Option<ModelField>,
}

impl Proxy {
    pub(crate) async fn handle(
        &self,
        origin: &ClientOrigin,
        request: Request<Incoming>,
    ) -> Response<ResponseBody> {
        let (parts, body) = request.into_parts();
        let body = ReplayableBody::new(body);
        let is_http1 = parts.version <= Version::HTTP_11;
        let awaits_continue = headers::contains(&parts.headers, &http::header::EXPECT);
        let is_keyed_page =
            headers::contains(&parts.headers, &http::header::ORIGIN) && self.has_valid_key(&parts);

        let mut response = self.answer(origin, parts, &body).await;
        // A replica decides for its own responses.
        if is_keyed_page && !response.headers().contains_key(headers::REVISION) {
            response::allow_pages(&mut response);
        }
        let is_upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if !is_http1 || is_upgraded || !body.has_unread_part() {
            return response;
        }

        // Under overload, each refusal would otherwise cost a new connection.
        let is_from_replica = response.headers().contains_key(headers::REVISION);
        if !is_from_replica && !awaits_continue {
            Box::pin(body.discard_short_rest()).await;
        }

        // Hyper closes a connection whose request body is dropped before it has arrived. Without this
        // header, the client would send its next request there, such as the one that follows a redirect.
        if body.has_unread_part() {
            response
                .headers_mut()
                .insert(http::header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    fn has_valid_key(&self, request: &Parts) -> bool {
        let table = self.routing_table.load();
        let keys = table.keys.presented_in(request);
        matches!(table.keys.project_of(&keys), Ok(Some(_)))
    }

    /// Answers the request or forwards it.
    async fn answer(
        &self,
        origin: &ClientOrigin,
        mut parts: Parts,
        body: &ReplayableBody,
    ) -> Response<ResponseBody> {
        if parts.uri.path() == HEALTH_PATH {
            return self.health();
        }
        if headers::lacks_single_host(&parts) {
            let error = "an HTTP/1.1 request needs exactly one `Host` header";
            return response::json_error(StatusCode::BAD_REQUEST, error);
        }
        if body.has_unread_part() && headers::has_unsupported_coding(&parts.headers) {
            let error = format!("the request has {}", headers::UNSUPPORTED_CODING);
            return response::json_error(StatusCode::NOT_IMPLEMENTED, &error);
        }

        let is_grpc = grpc::is_call(&parts);
        let is_upgrade = parts.version == Version::HTTP_11 && headers::is_upgrade(&parts.headers);
        let is_https = origin.is_https(&parts.headers);
        headers::normalize_request(&mut parts, is_upgrade);

        let routed = match self.route(&mut parts, body, is_grpc).await {
            ControlFlow::Continue(routed) => routed,
            ControlFlow::Break(response) => return response,
        };
        let RoutedRequest {
            deployment,
            keys,
            body,
            error_form,
            is_prefixed,
            grpc_target,
            adapter,
            model,
        } = routed;
        let original_uri = is_prefixed.then(|| {
            let stripped = routing::strip_prefix(&parts.uri);
            std::mem::replace(&mut parts.uri, stripped)
        });

        let (selection, key) = match authorize(&deployment, &keys, &mut parts, is_grpc) {
            Ok(authorized) => authorized,
            Err(refusal) if refusal.lacks_key() && is_open_preflight(&parts, &body) => {
                return Box::pin(preflight::answer(&deployment, &parts)).await;
            }
            Err(refusal) => return refusal.into_response(error_form),
        };
        if parts.uri.path() == FEEDBACK_PATH {
            return Box::pin(handle_feedback(&deployment, &parts, &body)).await;
        }
        if let Some(response) = max_forwards::count_hop(&mut parts) {
            return response;
        }

        let prefix = original_uri.as_ref().map(routing::split_path).map(|(name, _rest)| name);
        let request_id = headers::request_id(&parts.headers, || origin.rng.next());
        headers::add_forwarded(
            &mut parts.headers,
            origin,
            prefix.map(routing::without_key),
            is_https,
        );
        headers::add_via(&mut parts);
        parts.headers.insert(headers::REQUEST_ID, request_id.clone());
        let grpc = is_grpc.then(|| GrpcCall {
            compares_revisions: deployment.traffic_split().compares_revisions(),
        });
        let request = UpstreamRequest { parts, body, is_upgrade, grpc, model };

        // A preview is a tester's request, which must not become training data.
        let is_preview = matches!(selection, RevisionSelection::Preview(_));
        let mut recording =
            deployment.capture.load().as_ref().filter(|_| !is_preview).and_then(|target| {
                let body = (!is_grpc && !is_upgrade).then_some(&request.body);
                Recording::sample(target, &origin.rng, &request.parts, &request_id, body)
            });

        let (upstream, recorder) = (&self.upstream, recording.as_deref_mut());
        let result =
            retry::send(upstream, &deployment, &request, selection, &request_id, recorder).await;
        if let Some(target) = grpc_target
            && result.as_ref().is_ok_and(|(response, _)| request.failure(response).is_none())
        {
            let store = &deployment.gateway_context.routes;
            store.add_grpc_target(&deployment.project, &deployment.name, target);
        }

        let mut response = match result {
            Ok((response, mut attempt)) => {
                let (project, deployment) = (deployment.project.clone(), deployment.name.clone());
                attempt.caller = Some(Caller { project, deployment, adapter, key });
                attempt.recording = recording;
                self.to_client_response(response, attempt, &request)
            }
            Err(refusal) => {
                if let Some(mut recording) = recording {
                    recording.record_refusal(refusal.status());
                }
                if refusal.status().is_success() {
                    poll::answer(&request.parts, is_grpc)
                } else {
                    refusal.into_response(error_form)
                }
            }
        };
        redirect::rewrite_location(response.headers_mut(), &request.parts, prefix, is_https);
        response.headers_mut().insert(headers::REQUEST_ID, request_id);
        response
    }

    /// Finds a request's deployment, unless the gateway itself has the response.
    async fn route(
        &self,
        parts: &mut Parts,
        body: &ReplayableBody,
        is_grpc: bool,
    ) -> ControlFlow<Response<ResponseBody>, RoutedRequest> {
        let (keys, destination) = {
            let table = self.routing_table.load();
            let keys = table.keys.presented_in(parts);
            let destination = table.find(parts, &keys, is_grpc);
            (keys, destination)
        };
        let mut error_form = if is_grpc { ErrorForm::Grpc } else { ErrorForm::Json };
        let (mut body, mut adapter, mut model) = (body.clone(), None, None);

        let (deployment, is_prefixed, grpc_target) = match destination {
            Ok(Destination::Unprefixed(deployment)) => (deployment, false, None),
            Ok(Destination::Prefixed(deployment)) => (deployment, true, None),
            Ok(Destination::UnnamedGrpc(deployment, target)) => (deployment, false, target),
            Ok(Destination::OpenAiAddress) => {
                error_form = ErrorForm::OpenAi;
                let table = self.routing_table.load_full();
                let routing = openai_address::route(&table, &self.body_memory, &keys, parts, &body);
                match Box::pin(routing).await {
                    Ok(OpenAiRequest::Forwarded {
                        deployment,
                        adapter: named,
                        model: field,
                        body: whole,
                    }) => {
                        (body, adapter, model) = (whole, named, field);
                        (deployment, false, None)
                    }
                    Ok(OpenAiRequest::Answered(response)) => return ControlFlow::Break(response),
                    Err(refusal) => return ControlFlow::Break(refusal.into_response(error_form)),
                }
            }
            Ok(Destination::Redirect(to)) => return ControlFlow::Break(response::redirect(to)),
            Err(refusal) => return ControlFlow::Break(refusal.into_response(error_form)),
        };
        ControlFlow::Continue(RoutedRequest {
            deployment,
            keys,
            body,
            error_form,
            is_prefixed,
            grpc_target,
            adapter,
            model,
        })
    }

    fn health(&self) -> Response<ResponseBody> {
        let checked = if self.leaving.is_cancelled() {
            let error = "the gateway is shutting down".to_owned();
            Err(Refusal::unavailable(error, "use another gateway, or try again later".into()))
        } else if self.is_removed.load(Ordering::Relaxed) {
            let error =
                "this gateway's node was removed, or is unknown to a restored cluster".to_owned();
            Err(Refusal::unavailable(error, "use another gateway, or join the node again".into()))
        } else {
            self.routing_table.load().check_has_routes()
        };
        match checked {
            Ok(()) => response::ok(&json!({ "status": "ok" })),
            Err(refusal) => refusal.into_response(ErrorForm::Json),
        }
    }

    fn to_client_response(
        &self,
        mut response: Response<UpstreamBody>,
        mut attempt: RequestAttempt,
        request: &UpstreamRequest,
    ) -> Response<ResponseBody> {
        if let Some(recording) = &mut attempt.recording {
            recording.record_head(response.status(), response.headers());
        }

        let is_upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        let is_websocket = is_upgraded && headers::is_websocket(response.headers());
        headers::strip_hop_by_hop(response.headers_mut(), is_upgraded);
        response
            .headers_mut()
            .insert(headers::REVISION, HeaderValue::from(attempt.revision.number));
        *response.version_mut() = Version::default();

        response.map(|body| match (body, request.parts.extensions.get::<OnUpgrade>()) {
            (Either::Left(http1_exchange), Some(client)) if is_upgraded => {
                let (tasks, client) = (&self.tunnel_tasks, client.clone());
                upgrade::spawn_tunnel(tasks, client, http1_exchange, is_websocket, attempt);
                full_body("")
            }
            (body, _) => TrackedBody::new(body, attempt, request).boxed_unsync(),
        })
    }
}

/// Returns whether a request needs no key. Feedback is not open to pages of other origins.
fn is_open_preflight(request: &Parts, body: &ReplayableBody) -> bool {
    preflight::is_preflight(request)
        && !body.has_unread_part()
        && request.uri.path() != FEEDBACK_PATH
}

async fn handle_feedback(
    deployment: &Deployment,
    request: &Parts,
    body: &ReplayableBody,
) -> Response<ResponseBody> {
    let body = body.begin_attempt();
    let handling = feedback::handle(deployment, &request.method, &request.headers, body);
    tokio::time::timeout(FEEDBACK_TIMEOUT, handling).await.unwrap_or_else(|_| {
        response::json_error(StatusCode::REQUEST_TIMEOUT, "timed out waiting for the request body")
    })
}

/// Checks that the deployment takes this request, and returns how to pick its revision, and
/// the name of its key.
fn authorize(
    deployment: &Deployment,
    presented: &PresentedKeys,
    request: &mut Parts,
    is_grpc: bool,
) -> Result<(RevisionSelection, Option<Arc<str>>), Refusal> {
    let split = deployment.traffic_split();
    let keys = deployment.keys.load();
    // The header that pins a user to a revision may be the one that holds the API key, which
    // `authenticate` removes.
    let selection = RevisionSelection::from_headers(&request.headers, &split);
    let is_feedback = request.uri.path() == FEEDBACK_PATH;
    let key = keys.authenticate(presented, &mut request.headers, is_feedback)?;
    let authorized = selection.map(|selection| (selection, key.map(|key| Arc::clone(&key.name))));
    if is_feedback {
        return authorized;
    }

    if request.method == Method::CONNECT || request.uri.path().is_empty() {
        let error = "the gateway is not a forward proxy; request a path";
        return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
    }
    // A gRPC server would drop the connection, which would count as its error.
    if split.is_grpc_only && !is_grpc {
        let error = format!("`{}` has `protocol: grpc`; use a gRPC client", deployment.name);
        return Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, error));
    }
    if let Some(key) = key {
        key.charge_rate_limit()?;
    }
    authorized
}
