//! Handles requests that involve a coordinator that was removed from the cluster.
//!
//! Removal is permanent, so any peer that knows of one can confirm it without a leader. The removed
//! peer may be the last to know, because the others stop sending to it. They tell it when it
//! contacts them.

use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::CONTENT_LENGTH;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Request, Uri};
use prost::Message as _;
use runyard_proto::v1::RemovePeerRequest;
use runyard_state::State;
use tonic::Status;

/// Response header that tells the calling peer that it was removed from the cluster.
const REMOVED_HEADER: &str = "runyard-left";

pub(crate) const REMOVE_PEER_PATH: &str = "/runyard.v1.Fleet/RemovePeer";
pub(crate) const STATUS_PATH: &str = "/runyard.v1.Fleet/Status";
/// Maximum size of a `RemovePeer` request, which names just one peer.
const REMOVAL_BYTES_MAX: usize = 4 << 10;
/// Length of the gRPC message prefix: a compression flag and the message length.
const PREFIX_BYTES: usize = 5;

/// Builds the rejection sent to a removed peer.
pub(crate) fn refusal(message: String) -> Status {
    let mut status = Status::permission_denied(message);
    status.metadata_mut().insert(REMOVED_HEADER, tonic::metadata::MetadataValue::from_static("1"));
    status
}

/// Returns whether `headers` mark a rejection due to removal.
pub(crate) fn is_refusal(headers: &HeaderMap) -> bool {
    headers.contains_key(REMOVED_HEADER)
}

/// Returns the error that a removed coordinator gives its clients, listing the others' addresses.
pub(crate) fn use_another_coordinator_error(state: &State, local_id: u64) -> Status {
    let other_peers = state.peers.iter().filter(|(id, peer)| **id != local_id && !peer.removed);
    let addresses: Vec<&str> =
        other_peers.filter_map(|(_, peer)| peer.addresses.first()).map(String::as_str).collect();
    Status::failed_precondition(format!(
        "this coordinator was permanently removed from the cluster; use another one ({})",
        if addresses.is_empty() { "none known".to_owned() } else { addresses.join(", ") }
    ))
}

/// A parsed `RemovePeer` request.
#[derive(Debug)]
pub(crate) struct PeerRemovalRequest {
    pub(crate) peer: u64,
    head: Parts,
}

impl PeerRemovalRequest {
    /// Parses `request` if it is a `RemovePeer` request, and restores its body.
    pub(crate) async fn read(request: &mut Request<Body>) -> Option<Self> {
        if request.uri().path() != REMOVE_PEER_PATH {
            return None;
        }

        let (head, body) = std::mem::take(request).into_parts();
        // An oversized or truncated body is replaced by an empty one, which the handler rejects.
        let bytes = to_bytes(body, REMOVAL_BYTES_MAX).await.unwrap_or_default();
        *request = Request::from_parts(head.clone(), Body::from(bytes.clone()));

        let message = RemovePeerRequest::decode(bytes.get(PREFIX_BYTES..)?).ok()?;
        let peer = u64::from_str_radix(&message.id, 16).ok()?;
        Some(Self { peer, head })
    }

    /// Converts this into a `Status` request, which has the same response type.
    pub(crate) fn to_status_request(&self) -> Request<Body> {
        let mut head = self.head.clone();
        head.uri = Uri::from_static(STATUS_PATH);
        head.headers.remove(CONTENT_LENGTH);
        Request::from_parts(head, Body::from(Bytes::from_static(&[0; PREFIX_BYTES])))
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::Peer;

    use super::*;

    #[tokio::test]
    async fn peeking_peer_removal_request_preserves_its_body() {
        // `two` would allow a cluster of only two voting coordinators.
        let message = RemovePeerRequest { id: "00000000000000ff".into(), two: false };
        let message = message.encode_to_vec();
        let mut framed = vec![0, 0, 0, 0, message.len() as u8];
        framed.extend(message);
        let call = |path: &str| {
            let call = Request::post(path).header("authorization", "Bearer x");
            call.body(Body::from(framed.clone())).expect("a request")
        };
        let mut request = call(REMOVE_PEER_PATH);
        let removal = PeerRemovalRequest::read(&mut request).await.expect("it is one");
        assert_eq!(removal.peer, 255);
        let body = to_bytes(request.into_body(), 1 << 10).await.expect("a body");
        assert_eq!(body, framed);
        let question = removal.to_status_request();
        assert_eq!(question.uri().path(), STATUS_PATH);
        assert_eq!(question.headers()["authorization"], "Bearer x");
        assert!(
            PeerRemovalRequest::read(&mut call("/runyard.v1.Fleet/RemoveNode")).await.is_none()
        );
    }

    #[test]
    fn removed_peer_error_lists_remaining_coordinators() {
        let peer = |address: &str, removed| Peer {
            addresses: vec![address.to_owned()],
            removed,
            ..Peer::default()
        };
        let mut state = State::default();
        for (id, known) in
            [(1, peer("a:1", false)), (2, peer("b:1", true)), (3, peer("c:1", false))]
        {
            state.peers.insert_mut(id, known);
        }
        let error = use_another_coordinator_error(&state, 1);
        assert!(error.message().ends_with("(c:1)"), "{error}");
    }
}
