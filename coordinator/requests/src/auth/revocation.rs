//! Ends open requests when their credentials stop being valid: a token is revoked or expires, a
//! node is removed, or a certificate expires.
//!
//! Callers are authorized when a request starts, but a stream may stay open for days. Each gRPC
//! request is therefore rechecked until it ends, which also catches role changes. The web UI's
//! streams do their own rechecking.

use std::future::Future as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{Extensions, HeaderMap, Response};
use hyper::body::{Body as _, Frame, SizeHint};
use runyard_replication::ReplicatedState;
use runyard_support::wall_ms;
use runyard_transport::{ClientIdentity, ConnectInfo};
use runyard_types::{Digest, NodeName};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use super::authorization::AuthzContext;

/// How often callers are rechecked, so that revocation takes effect within a second.
pub const ACCESS_RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The caller of an open request, with the data needed to recheck its access.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamOwner {
    User(AuthzContext),
    Agent { node: NodeName, fingerprint: Digest, not_after_ms: Option<u64> },
}

impl StreamOwner {
    /// Returns the agent that owns the connection, if any.
    pub fn for_agent_connection(extensions: &Extensions) -> Option<Self> {
        let info = extensions.get::<ConnectInfo>()?;
        let ClientIdentity::Agent { node, fingerprint } = &info.identity else { return None };
        Some(Self::Agent {
            node: node.clone(),
            fingerprint: *fingerprint,
            not_after_ms: info.not_after_ms,
        })
    }

    /// Checks that the request may continue. The secret was verified when the request started.
    pub fn check_access(&self, replicated: &ReplicatedState, now_ms: u64) -> Result<(), Status> {
        let view = replicated.local_view();
        match self {
            Self::User(authz) => authz.authorize(&view.state),
            Self::Agent { node, fingerprint, not_after_ms } => {
                // A certificate that had expired before the request started may still renew; the
                // service decides that.
                let is_expired = not_after_ms.is_some_and(|expiry_ms| now_ms > expiry_ms);
                let enrolled = view.state.nodes.get(node);
                if !is_expired && enrolled.is_some_and(|node| node.fingerprint == *fingerprint) {
                    return Ok(());
                }
                Err(Status::unauthenticated(format!(
                    "node {node} was removed, or its certificate expired, during the request"
                )))
            }
        }
    }

    /// Waits until the caller loses access, and returns the error to send.
    async fn wait_for_revocation(&self, replicated: &ReplicatedState) -> Status {
        loop {
            tokio::time::sleep(ACCESS_RECHECK_INTERVAL).await;
            if let Err(status) = self.check_access(replicated, wall_ms()) {
                return status;
            }
        }
    }
}

/// Runs `handler`, rechecking the caller's access until the response ends.
pub async fn run_until_revoked(
    replicated: &ReplicatedState,
    caller: StreamOwner,
    handler: impl Future<Output = Response<Body>>,
) -> Response<Body> {
    let response = tokio::select! {
        // Poll the handler first, so that an immediate response needs no timer.
        biased;
        // On revocation the handler is dropped, as if the client had disconnected.
        response = handler => response,
        status = caller.wait_for_revocation(replicated) => return status.into_http(),
    };
    if response.body().is_end_stream() {
        return response;
    }

    response.map(|inner| {
        Body::new(RevocableBody {
            inner,
            caller,
            replicated: replicated.clone(),
            next_check_at: Instant::now() + ACCESS_RECHECK_INTERVAL,
            timer: None,
            has_ended: false,
        })
    })
}

/// A response body that ends early if the caller loses access.
struct RevocableBody {
    inner: Body,
    caller: StreamOwner,
    replicated: ReplicatedState,
    /// Time of the next access check.
    next_check_at: Instant,
    /// Wakes an idle stream for the next check.
    timer: Option<Pin<Box<Sleep>>>,
    has_ended: bool,
}

impl RevocableBody {
    /// Ends the body, and returns the trailers that carry `status`.
    fn end(&mut self, status: &Status) -> Result<Frame<Bytes>, axum::Error> {
        self.has_ended = true;
        self.inner = Body::empty();
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).map_err(axum::Error::new)?;
        Ok(Frame::trailers(trailers))
    }
}

impl hyper::body::Body for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if this.has_ended {
            return Poll::Ready(None);
        }

        loop {
            let now = Instant::now();
            if now >= this.next_check_at {
                // Check here so that a stream that is never idle is checked too.
                this.next_check_at = now + ACCESS_RECHECK_INTERVAL;
                this.timer = None;
                if let Err(status) = this.caller.check_access(&this.replicated, wall_ms()) {
                    return Poll::Ready(Some(this.end(&status)));
                }
            }

            if let Poll::Ready(frame) = Pin::new(&mut this.inner).poll_frame(cx) {
                return Poll::Ready(frame);
            }
            let next_check_at = this.next_check_at;
            let timer = this.timer.get_or_insert_with(|| Box::pin(sleep_until(next_check_at)));
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // The size is unknown, because the body may end early.
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_stream_owner_is_identified_by_valid_certificate() {
        let node: NodeName = "gpu-7".parse().expect("a name");
        let fingerprint = Digest::of(b"a key");
        let peer_addr = "10.0.0.1:9".parse().expect("an address");
        for (identity, known) in [
            (ClientIdentity::Agent { node: node.clone(), fingerprint }, true),
            (ClientIdentity::ExpiredAgent { node: node.clone(), fingerprint }, false),
            (ClientIdentity::Anonymous, false),
        ] {
            let mut extensions = Extensions::new();
            assert_eq!(StreamOwner::for_agent_connection(&extensions), None);
            extensions.insert(ConnectInfo { peer_addr, identity, not_after_ms: Some(7) });
            let expected = known.then(|| StreamOwner::Agent {
                node: node.clone(),
                fingerprint,
                not_after_ms: Some(7),
            });
            assert_eq!(StreamOwner::for_agent_connection(&extensions), expected);
        }
    }
}
