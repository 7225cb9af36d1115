//! Builds a request's audit record from the request's details and its outcome.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode};
use runyard_support::wall_ms;
use runyard_transport::token::UserToken;
use runyard_transport::{ClientIdentity, ConnectInfo};
use runyard_types::NodeName;
use runyard_types::states::AuditResult;
use tonic::{Code, Status};

use super::redact::redact;
use super::{AuditLog, AuditRecord};
use crate::rpc_policy::RpcPolicy;

/// Maximum length of a recorded text, in characters. These texts come from callers.
const TEXT_CHARS_MAX: usize = 400;

/// The outcome of a request, for the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditOutcome {
    Ok,
    Refused(String),
    Failed(String),
}

impl AuditOutcome {
    /// Derives the outcome from gRPC response headers, which carry the status if the response has
    /// no message.
    pub(crate) fn for_grpc_response(headers: &HeaderMap) -> Self {
        Status::from_header_map(headers).map_or(Self::Ok, |status| Self::for_status(&status))
    }

    pub(crate) fn for_status(status: &Status) -> Self {
        match status.code() {
            Code::Ok => Self::Ok,
            Code::PermissionDenied | Code::Unauthenticated => {
                Self::Refused(status.message().to_owned())
            }
            // Keep only the first line: the rest may quote the submitted file, whose contents are
            // private to the caller.
            Code::InvalidArgument => {
                let first_line = status.message().lines().next().unwrap_or_default();
                Self::Failed(format!("invalid argument: {first_line}"))
            }
            _ => Self::Failed(status.message().to_owned()),
        }
    }

    pub fn for_http_status(status: StatusCode) -> Self {
        let reason = || status.canonical_reason().unwrap_or_default().to_ascii_lowercase();
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Self::Refused(reason()),
            status if status.is_client_error() || status.is_server_error() => {
                Self::Failed(reason())
            }
            _ => Self::Ok,
        }
    }
}

/// Details that a handler adds to the audit record while it processes a request.
#[derive(Debug, Clone, Default)]
pub struct AuditDetails(Arc<Mutex<AuditDetailsInner>>);

#[derive(Debug, Clone, Default)]
struct AuditDetailsInner {
    text: String,
    subject: String,
}

impl AuditDetails {
    /// Sets the detail text, replacing any earlier one.
    pub fn set_text(&self, text: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).text = text;
    }

    /// Sets the subject, for requests in which its name is known only after processing.
    pub fn set_subject(&self, subject: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).subject = subject;
    }

    fn snapshot(&self) -> AuditDetailsInner {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The audit record of a request in progress.
#[derive(Debug)]
pub struct PendingAuditRecord {
    policy: &'static RpcPolicy,
    address: Option<IpAddr>,
    node: Option<NodeName>,
    authorization: Option<HeaderValue>,
    /// Filled in once the caller is authenticated.
    pub user: String,
    /// The token's ID, whether it came in a header or a cookie.
    pub token_id: String,
    pub project: String,
    /// The name of what the request acts on, such as a run.
    pub subject: String,
    /// The request's other audited fields.
    pub(crate) request_fields: String,
    pub details: AuditDetails,
    /// Whether the request was authorized. Nothing is executed before that.
    pub is_authorized: bool,
    /// Set if the request is audited: the log in which to record it if it is cancelled, because it may
    /// still have taken effect.
    audit: Option<Arc<AuditLog>>,
}

impl PendingAuditRecord {
    pub fn for_request<B>(
        policy: &'static RpcPolicy,
        request: &Request<B>,
        audit: &Arc<AuditLog>,
    ) -> Self {
        let info = request.extensions().get::<ConnectInfo>();
        let node = info.and_then(|info| match &info.identity {
            ClientIdentity::Agent { node, .. } | ClientIdentity::ExpiredAgent { node, .. } => {
                Some(node.clone())
            }
            ClientIdentity::Anonymous | ClientIdentity::Peer { .. } => None,
        });

        Self {
            policy,
            address: info.map(|info| info.peer_addr.ip()),
            node,
            authorization: request.headers().get(AUTHORIZATION).cloned(),
            user: String::new(),
            token_id: String::new(),
            project: String::new(),
            subject: String::new(),
            request_fields: String::new(),
            details: AuditDetails::default(),
            is_authorized: false,
            audit: policy.is_audited.then(|| Arc::clone(audit)),
        }
    }

    /// Audits this request, although its policy does not audit every one.
    pub(crate) fn require(&mut self, audit: &Arc<AuditLog>) {
        self.audit = Some(Arc::clone(audit));
    }

    /// Records the outcome. Refusals are always recorded; other outcomes only for audited requests.
    pub fn finish(mut self, audit: &AuditLog, outcome: &AuditOutcome) {
        let is_audited = self.audit.take().is_some();
        match outcome {
            AuditOutcome::Ok if is_audited => audit.record(self.build_record(AuditResult::Ok, "")),
            AuditOutcome::Failed(reason) if is_audited => {
                audit.record(self.build_record(AuditResult::Failed, reason))
            }
            AuditOutcome::Refused(reason) => {
                audit.record(self.build_record(AuditResult::Refused, reason))
            }
            AuditOutcome::Ok | AuditOutcome::Failed(_) => {}
        }
    }

    fn build_record(&self, result: AuditResult, message: &str) -> AuditRecord {
        // Redact before truncating: a truncated secret is no longer recognized, but still reveals a
        // lot.
        let sanitize = |text: &str| redact(text).chars().take(TEXT_CHARS_MAX).collect::<String>();
        let AuditDetailsInner { text, subject } = self.details.snapshot();
        let subject = if subject.is_empty() { &self.subject } else { &subject };
        let message_parts = [message.to_owned(), self.request_fields.clone(), text];
        let message_parts: Vec<String> =
            message_parts.into_iter().filter(|text| !text.is_empty()).collect();

        // For an expired or invalid token, take the ID from the header.
        let header = self.authorization.as_ref().and_then(|value| value.to_str().ok());
        let header_token = header.and_then(UserToken::from_authorization);
        let header_token_id =
            || header_token.map(|token| token.id.as_str().to_owned()).unwrap_or_default();
        let node = || self.node.as_ref().map(|node| format!("node {node}")).unwrap_or_default();

        AuditRecord {
            at_ms: wall_ms(),
            user: if self.user.is_empty() { node() } else { self.user.clone() },
            token: if self.token_id.is_empty() { header_token_id() } else { self.token_id.clone() },
            address: self.address.map(|ip| ip.to_canonical().to_string()).unwrap_or_default(),
            call: self.policy.name().to_owned(),
            project: self.project.clone(),
            subject: sanitize(subject),
            result: result.into(),
            message: sanitize(&message_parts.join("; ")),
            // The record's unique ID, and the number of requests that it stands for.
            request: ulid::Ulid::generate().to_string(),
            times: 1,
        }
    }
}

impl Drop for PendingAuditRecord {
    fn drop(&mut self) {
        // Record only authorized requests; the others had no effect.
        if let Some(audit) = self.audit.take()
            && self.is_authorized
        {
            audit.record(
                self.build_record(AuditResult::Left, "the client disconnected before the response"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_outcome_distinguishes_denials_from_failures() {
        let of =
            |status: Status| AuditOutcome::for_grpc_response(status.into_http::<()>().headers());
        assert_eq!(of(Status::permission_denied("no: ü")), AuditOutcome::Refused("no: ü".into()));
        assert_eq!(of(Status::unauthenticated("who?")), AuditOutcome::Refused("who?".into()));
        assert_eq!(of(Status::not_found("x")), AuditOutcome::Failed("x".into()));
        let file = Status::invalid_argument("runyard.yaml:3: no such key\n3 | password: hunter2");
        let AuditOutcome::Failed(noted) = of(file) else { panic!("it failed") };
        assert_eq!(noted, "invalid argument: runyard.yaml:3: no such key");
        assert_eq!(AuditOutcome::for_grpc_response(&HeaderMap::new()), AuditOutcome::Ok);
        assert_eq!(
            AuditOutcome::for_http_status(StatusCode::FORBIDDEN),
            AuditOutcome::Refused("forbidden".into())
        );
        assert_eq!(AuditOutcome::for_http_status(StatusCode::OK), AuditOutcome::Ok);
    }
}
