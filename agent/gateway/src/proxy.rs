//! Proxies a request: picks the revision and the replica, forwards the request and retries on
//! failure.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio_util::task::TaskTracker;

use crate::body::{AttemptBody, AwaitedParty, ReplayableBody, ResponseBody, TrackedBody};
use crate::deployment::Deployment;
use crate::exchange::RequestAttempt;
use crate::readiness::error_chain;
use crate::replica::ReplicaState;
use crate::revision::Revision;
use crate::traffic_split::TrafficSplit;
use crate::{feedback, headers, redirect, response, upgrade};

/// Maximum number of attempts per request, including the first.
const TRIES_MAX: usize = 3;

pub(crate) type ReplicaClient = Client<HttpConnector, AttemptBody>;

/// The HTTP clients and settings shared by all proxied requests.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) http1: ReplicaClient,
    /// Used for gRPC, which needs HTTP/2 end to end.
    pub(crate) http2: ReplicaClient,
    pub(crate) answer_within: Duration,
    pub(crate) upgrades: TaskTracker,
}

/// Why an attempt produced no response for the client.
struct AttemptFailure {
    status: StatusCode,
    problem: String,
    /// The request never reached the replica, so it can be retried even if it is not idempotent.
    unsent: bool,
    /// The client stopped sending. This is not the replica's fault, and the client is no longer
    /// waiting for a response.
    by_user: bool,
}

/// A request prepared for forwarding, which can be sent again on a retry.
struct UpstreamRequest {
    parts: Parts,
    body: ReplayableBody,
    is_upgrade: bool,
    is_grpc: bool,
}

/// Splits a path into the deployment name and the rest: `/digits/predict?x=1` → `digits`,
/// `/predict?x=1`.
pub(crate) fn split_path(uri: &Uri) -> (&str, PathAndQuery) {
    let text = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let text = text.strip_prefix('/').unwrap_or(text);
    let end = text.find(['/', '?']).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let rest = if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") };
    // A suffix of a valid path and query is itself valid if it starts with a slash.
    (name, rest.parse().unwrap_or_else(|_| PathAndQuery::from_static("/")))
}

impl Proxy {
    /// Handles a request for `deployment`. `rest` is the path that the replica sees.
    pub(crate) async fn handle(
        &self,
        deployment: &Arc<Deployment>,
        rest: PathAndQuery,
        peer: SocketAddr,
        mut request: Request<Incoming>,
    ) -> Response<ResponseBody> {
        if rest.path() == "/-/feedback" {
            let (parts, body) = request.into_parts();
            return feedback::take(deployment, &parts.method, &parts.headers, body).await;
        }
        let is_upgrade =
            request.version() == Version::HTTP_11 && headers::is_upgrade(request.headers());
        let on_upgrade = is_upgrade.then(|| hyper::upgrade::on(&mut request));
        let (mut parts, body) = request.into_parts();
        let id = headers::request_id(&parts.headers, || deployment.shared.draws.next());
        self.prepare(&mut parts, &id, rest, peer, deployment, is_upgrade);
        let kind = parts.headers.get(header::CONTENT_TYPE);
        let is_grpc = parts.version == Version::HTTP_2
            && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        let outgoing =
            UpstreamRequest { parts, body: ReplayableBody::new(body), is_upgrade, is_grpc };
        let mut answer = self.answer(deployment, &outgoing, on_upgrade, &id).await;
        redirect::keep_in_deployment(
            answer.headers_mut(),
            &outgoing.parts,
            deployment.name.as_str(),
        );
        answer.headers_mut().insert(headers::REQUEST_ID, id);
        answer
    }

    fn prepare(
        &self,
        parts: &mut Parts,
        id: &HeaderValue,
        rest: PathAndQuery,
        peer: SocketAddr,
        deployment: &Deployment,
        is_upgrade: bool,
    ) {
        let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let host = host.or_else(|| parts.uri.authority().map(|a| a.as_str())).map(str::to_owned);
        headers::strip_hop_by_hop(&mut parts.headers, is_upgrade);
        let name = deployment.name.as_str();
        headers::add_forwarded(&mut parts.headers, peer, host.as_deref(), name);
        parts.headers.insert(headers::REQUEST_ID, id.clone());
        if let Some(host) = host.and_then(|host| HeaderValue::from_str(&host).ok()) {
            parts.headers.insert(header::HOST, host);
        }
        let mut uri = http::uri::Parts::default();
        uri.path_and_query = Some(rest);
        parts.uri = Uri::from_parts(uri).unwrap_or_default();
    }

    async fn answer(
        &self,
        deployment: &Arc<Deployment>,
        outgoing: &UpstreamRequest,
        mut on_upgrade: Option<OnUpgrade>,
        id: &HeaderValue,
    ) -> Response<ResponseBody> {
        let choice = deployment.choice();
        let Some(mut revision) = choice.draw(&deployment.shared.draws).cloned() else {
            return response::not_ready(deployment.name.as_str(), &deployment.why_not());
        };
        let mut shares = Some(Arc::clone(&choice.shares));
        let mut tried: Vec<Arc<ReplicaState>> = Vec::new();
        let mut failures: Vec<Arc<Revision>> = Vec::new();
        loop {
            let Some(replica) = revision.replica(&deployment.shared.draws, &tried) else {
                // The revision's replicas were replaced after it was chosen.
                let serving = deployment.choice().serving.clone();
                match serving.filter(|serving| !Arc::ptr_eq(serving, &revision)) {
                    Some(serving) => {
                        (revision, shares) = (serving, None);
                        continue;
                    }
                    None => {
                        unmark_rescued_errors(&failures);
                        let why = deployment.why_not();
                        return response::not_ready(deployment.name.as_str(), &why);
                    }
                }
            };
            let mut exchange =
                RequestAttempt::begin(deployment, Arc::clone(&revision), replica, shares.take());
            let failed = match self.send(outgoing, &exchange).await {
                Ok(answer) => {
                    exchange.answered();
                    let status = answer.status();
                    let is_retriable =
                        matches!(status, StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE);
                    let next = is_retriable.then(|| self.next(&exchange, &tried, outgoing, false));
                    let Some(next) = next.flatten() else {
                        if is_error(&answer) {
                            unmark_rescued_errors(&failures);
                        }
                        return self.pass_on(deployment, answer, exchange, on_upgrade.take(), id);
                    };
                    mark_error_rescued(&mut exchange, &mut failures);
                    tried.push(Arc::clone(&exchange.replica));
                    revision = next;
                    continue;
                }
                Err(failed) => failed,
            };
            if failed.by_user {
                return response::refused(failed.status, &failed.problem);
            }
            tracing::debug!(
                deployment = %deployment.name, revision = revision.number,
                replica = %exchange.replica.replica.task, problem = failed.problem,
                "request to replica failed"
            );
            if failed.unsent && exchange.replica.mark_replica_unready() {
                exchange.revision.status().detail =
                    format!("{}: {}", exchange.replica.replica.task, failed.problem);
                deployment.readiness_changed();
            }
            match self.next(&exchange, &tried, outgoing, failed.unsent) {
                Some(next) => {
                    mark_error_rescued(&mut exchange, &mut failures);
                    tried.push(Arc::clone(&exchange.replica));
                    revision = next;
                }
                None => {
                    exchange.failed();
                    unmark_rescued_errors(&failures);
                    deployment.remember(id, &revision, exchange.shares(), true);
                    let error = format!(
                        "no response from revision {} of `{}`: {}",
                        revision.number, deployment.name, failed.problem
                    );
                    return response::refused(failed.status, &error);
                }
            }
        }
    }

    /// Returns the revision on which to retry, or `None` if no retry is possible. It must have an
    /// untried replica. Prefers the same revision if that serves alone, and otherwise uses the
    /// fallback revision.
    fn next(
        &self,
        exchange: &RequestAttempt,
        tried: &[Arc<ReplicaState>],
        outgoing: &UpstreamRequest,
        unsent: bool,
    ) -> Option<Arc<Revision>> {
        let may_repeat = unsent || outgoing.is_idempotent();
        if tried.len() + 1 >= TRIES_MAX || !may_repeat || !outgoing.body.can_replay_body() {
            return None;
        }
        // Reload the split, because this failure may just have shifted the traffic.
        let choice: Arc<TrafficSplit> = exchange.choice();
        let is_other = |replica: &Arc<ReplicaState>| {
            replica.was_ready()
                && !Arc::ptr_eq(replica, &exchange.replica)
                && !tried.iter().any(|tried| Arc::ptr_eq(tried, replica))
        };
        let has_other = |revision: &&Arc<Revision>| revision.replicas.load().iter().any(is_other);
        let alone = Some(&exchange.revision).filter(|own| choice.shares.of(own.number) >= 1.0);
        alone.filter(has_other).or_else(|| choice.serving.as_ref().filter(has_other)).cloned()
    }

    async fn send(
        &self,
        outgoing: &UpstreamRequest,
        exchange: &RequestAttempt,
    ) -> Result<Response<Incoming>, AttemptFailure> {
        let address = &exchange.replica.replica.address;
        let request = outgoing.request(address)?;
        let client = if outgoing.is_grpc { &self.http2 } else { &self.http1 };
        // Cancel-safe: dropping the request closes its connection, and the other branch holds no
        // state.
        let answer = tokio::select! {
            biased;
            answer = client.request(request) => Ok(answer),
            awaited = outgoing.body.overdue(self.answer_within) => Err(awaited),
        };
        let waited = self.answer_within.as_secs();
        match answer {
            Ok(Ok(answer)) => Ok(answer),
            Err(AwaitedParty::User) => Err(AttemptFailure {
                status: StatusCode::REQUEST_TIMEOUT,
                unsent: false,
                by_user: true,
                problem: format!("timed out after {waited} s waiting for the request body"),
            }),
            Ok(Err(error)) if is_client_body_error(&error) => Err(AttemptFailure {
                status: StatusCode::BAD_REQUEST,
                unsent: false,
                by_user: true,
                problem: format!("failed to read the request body: {}", error_chain(&error)),
            }),
            Ok(Err(error)) => Err(AttemptFailure {
                status: StatusCode::BAD_GATEWAY,
                unsent: error.is_connect(),
                by_user: false,
                problem: error_chain(&error),
            }),
            Err(AwaitedParty::Replica) => Err(AttemptFailure {
                status: StatusCode::GATEWAY_TIMEOUT,
                unsent: false,
                by_user: false,
                problem: format!("timed out after {waited} s"),
            }),
        }
    }

    fn pass_on(
        &self,
        deployment: &Deployment,
        mut answer: Response<Incoming>,
        mut exchange: RequestAttempt,
        on_upgrade: Option<OnUpgrade>,
        id: &HeaderValue,
    ) -> Response<ResponseBody> {
        let revision = exchange.revision.number;
        let is_error = is_error(&answer);
        if is_error {
            exchange.failed();
        }
        deployment.remember(id, &exchange.revision, exchange.shares(), is_error);
        let switches = answer.status() == StatusCode::SWITCHING_PROTOCOLS;
        headers::strip_hop_by_hop(answer.headers_mut(), switches);
        answer.headers_mut().insert(headers::REVISION, HeaderValue::from(revision));
        *answer.version_mut() = Version::default();
        match on_upgrade.filter(|_| switches) {
            Some(user) => {
                let replica = hyper::upgrade::on(&mut answer);
                upgrade::join(&self.upgrades, user, replica, exchange);
                answer.map(|_| crate::body::full(""))
            }
            None => answer.map(|body| TrackedBody::new(body, exchange).boxed_unsync()),
        }
    }
}

/// Records an error that a retry hides from the client. It is marked as rescued before the error
/// monitor sees it, because the monitor may roll back immediately and report how many requests were
/// affected.
fn mark_error_rescued(exchange: &mut RequestAttempt, failures: &mut Vec<Arc<Revision>>) {
    exchange.revision.counters.rescued.fetch_add(1, Ordering::Relaxed);
    failures.push(Arc::clone(&exchange.revision));
    exchange.failed();
}

/// Undoes `mark_error_rescued` for the earlier attempts, because the client got an error after all.
fn unmark_rescued_errors(failures: &[Arc<Revision>]) {
    for failed in failures {
        failed.counters.rescued.fetch_sub(1, Ordering::Relaxed);
    }
}

fn is_error(answer: &Response<Incoming>) -> bool {
    answer.status().is_server_error()
        || answer.headers().get(headers::ERROR).is_some_and(|value| value == "1")
}

/// Returns whether sending failed because reading the client's body failed.
fn is_client_body_error(error: &hyper_util::client::legacy::Error) -> bool {
    let cause = std::error::Error::source(error);
    cause.and_then(|cause| cause.downcast_ref::<hyper::Error>()).is_some_and(hyper::Error::is_user)
}

impl UpstreamRequest {
    fn request(&self, address: &str) -> Result<Request<AttemptBody>, AttemptFailure> {
        let mut uri = self.parts.uri.clone().into_parts();
        uri.scheme = Some(http::uri::Scheme::HTTP);
        let unusable = |error: &dyn std::error::Error| AttemptFailure {
            status: StatusCode::BAD_GATEWAY,
            problem: format!("invalid replica address `{address}`: {error}"),
            unsent: true,
            by_user: false,
        };
        uri.authority = Some(address.parse().map_err(|error| unusable(&error))?);
        let uri = Uri::from_parts(uri).map_err(|error| unusable(&error))?;
        let mut request = Request::new(self.body.send());
        *request.method_mut() = self.parts.method.clone();
        *request.uri_mut() = uri;
        *request.headers_mut() = self.parts.headers.clone();
        *request.version_mut() = if self.is_grpc { Version::HTTP_2 } else { Version::HTTP_11 };
        Ok(request)
    }

    /// Returns whether the request is safe to execute twice, because of its method or an
    /// `Idempotency-Key` header.
    fn is_idempotent(&self) -> bool {
        let method = &self.parts.method;
        !self.is_upgrade
            && (method.is_idempotent()
                || method == Method::POST && self.parts.headers.contains_key("idempotency-key"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deployment_is_the_first_part_of_the_path() {
        for (uri, name, rest) in [
            ("/digits/predict?x=1", "digits", "/predict?x=1"),
            ("/digits", "digits", "/"),
            ("/digits?a=b", "digits", "/?a=b"),
            ("/digits//a/../b", "digits", "//a/../b"),
            ("/", "", "/"),
            ("//x", "", "/x"),
            ("http://host:1/digits/v2", "digits", "/v2"),
            ("/digits/a%2Fb", "digits", "/a%2Fb"),
        ] {
            let uri: Uri = uri.parse().expect("a URI");
            let (found, path) = split_path(&uri);
            assert_eq!((found, path.as_str()), (name, rest), "{uri}");
        }
    }
}
