//! Describes a request for the watch: its kind, its client, and whether it is a health check.

use http::Method;
use http::header::UPGRADE;
use http::request::Parts;
use serde::{Deserialize, Serialize};

use crate::headers;
use crate::health::RequestClass;

/// The last segments of the paths that load balancers and monitors poll.
const HEALTH_NAMES: [&str; 9] =
    ["health", "healthz", "healthcheck", "ready", "readyz", "live", "livez", "ping", "metrics"];
const GRPC_HEALTH_PREFIX: &str = "/grpc.health.v1.Health/";
const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RequestProfile {
    pub(super) kind: RequestKind,
    /// A hash of the sticky header, or else of the API key's name and the client's addresses.
    pub(super) client: u64,
    /// The request needs no model, so its success says nothing about the model.
    pub(super) is_health_check: bool,
}

/// A method and a path. Segments with a digit are alike, because they often hold IDs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RequestKind {
    pub(super) hash: u64,
    /// A GET or HEAD, other than the start of a WebSocket.
    pub(super) is_read: bool,
}

impl RequestProfile {
    /// Describes a request that is ready to be forwarded. `user` is the hash of its sticky header.
    pub(crate) fn new(request: &Parts, user: Option<u64>, ready_path: &str) -> Self {
        let Parts { method, uri, headers, .. } = request;
        let is_read =
            matches!(*method, Method::GET | Method::HEAD) && !headers::contains(headers, &UPGRADE);
        let path = uri.path().trim_end_matches('/');
        let segments = path.as_bytes().split(|byte| *byte == b'/');
        let kind_hash = segments.fold(hash(HASH_START, method.as_str().as_bytes()), |sum, name| {
            hash(hash(sum, b"/"), if name.iter().any(u8::is_ascii_digit) { b"0" } else { name })
        });

        let is_health_check = if is_read {
            let is_ready_path = !path.is_empty() && path == ready_path.trim_end_matches('/');
            Self::has_health_name(path) || is_ready_path && uri.query().is_none()
        } else {
            method == Method::OPTIONS || path.starts_with(GRPC_HEALTH_PREFIX)
        };

        let client = user.unwrap_or_else(|| {
            let names = [headers::KEY_NAME, headers::FORWARDED_FOR];
            let values = names.iter().filter_map(|name| headers.get(name));
            values.fold(HASH_START, |sum, value| hash(sum, value.as_bytes()))
        });
        Self { kind: RequestKind { hash: kind_hash, is_read }, client, is_health_check }
    }

    pub(crate) fn has_health_name(path: &str) -> bool {
        path.trim_end_matches('/').rsplit('/').next().is_some_and(|it| HEALTH_NAMES.contains(&it))
    }

    pub(crate) fn class(&self) -> RequestClass {
        match (self.is_health_check, self.kind.is_read) {
            (true, _) => RequestClass::Trivial,
            (false, true) => RequestClass::Read,
            (false, false) => RequestClass::Write,
        }
    }
}

/// Continues an FNV-1a hash, which must not change because stored baselines depend on it.
fn hash(start: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(start, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(method: &str, path: &str) -> RequestProfile {
        let request = http::Request::builder().method(method).uri(path).body(());
        RequestProfile::new(&request.expect("a request").into_parts().0, None, "/v1/models")
    }

    #[test]
    fn kind_depends_on_method_and_path_but_not_on_ids() {
        let kind = profile("POST", "/chats/17/reply").kind;
        assert_eq!(kind, profile("POST", "/chats/a9f3/reply/?x").kind);
        assert_ne!(kind, profile("PUT", "/chats/17/reply").kind);
        assert_ne!(kind, profile("POST", "/chats/17/close").kind);
    }

    #[test]
    fn health_checks_are_recognized() {
        for (method, path, is_health_check) in [
            ("GET", "/v2/health/ready", true),
            ("HEAD", "/v1/models", true),
            ("OPTIONS", "/predict", true),
            ("POST", "/grpc.health.v1.Health/Check", true),
            ("GET", "/v1/models?name=a", false),
            ("POST", "/v1/models", false),
            ("GET", "/", false),
        ] {
            assert_eq!(profile(method, path).is_health_check, is_health_check, "{method} {path}");
        }
    }
}
