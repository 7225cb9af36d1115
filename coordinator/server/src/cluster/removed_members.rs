//! What a coordinator answers that was removed from its group, and who knows by itself that a removal is done.
//!
//! A removal is for ever, so whoever knows of one can say so, though nobody leads or can be reached. The one that was
//! removed may be the last to know: the others send it nothing any more. They tell it when it knocks.

use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::CONTENT_LENGTH;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Request, Uri};
use prost::Message as _;
use runyard_proto::v1::RemovePeerRequest;
use runyard_state::State;
use tonic::Status;

/// Says in a refusal that the peer which called has left the group.
const LEFT: &str = "runyard-left";

const REMOVE: &str = "/runyard.v1.Fleet/RemovePeer";
const STATUS: &str = "/runyard.v1.Fleet/Status";
/// A removal names one peer; a longer message is none.
const REMOVAL_BYTES_MAX: usize = 4 << 10;
/// Before each message of gRPC: whether it is compressed, and its length.
const FRAME_BYTES: usize = 5;

/// The refusal of one that has left.
pub(super) fn refusal(why: String) -> Status {
    let mut status = Status::permission_denied(why);
    status.metadata_mut().insert(LEFT, tonic::metadata::MetadataValue::from_static("1"));
    status
}

/// Whether these come with such a refusal.
pub(super) fn is_refusal(headers: &HeaderMap) -> bool {
    headers.contains_key(LEFT)
}

/// What callers of a coordinator are told that has left.
pub(super) fn elsewhere(state: &State, own: u64) -> Status {
    let others = state.peers.iter().filter(|(id, peer)| **id != own && !peer.removed);
    let others: Vec<&str> =
        others.filter_map(|(_, peer)| peer.addresses.first()).map(String::as_str).collect();
    Status::failed_precondition(format!(
        "this coordinator was removed from its group for ever; ask another one instead ({})",
        if others.is_empty() { "none is known here".to_owned() } else { others.join(", ") }
    ))
}

/// A call that takes a peer out of the group.
#[derive(Debug)]
pub(super) struct PeerRemovalRequest {
    pub(crate) peer: u64,
    call: Parts,
}

impl PeerRemovalRequest {
    /// Reads a call if it is one; the call is whole afterwards.
    pub(super) async fn read(request: &mut Request<Body>) -> Option<Self> {
        if request.uri().path() != REMOVE {
            return None;
        }
        let (call, body) = std::mem::take(request).into_parts();
        // One that is too long, or breaks off, is refused as an empty message by whoever answers.
        let bytes = to_bytes(body, REMOVAL_BYTES_MAX).await.unwrap_or_default();
        *request = Request::from_parts(call.clone(), Body::from(bytes.clone()));
        let message = RemovePeerRequest::decode(bytes.get(FRAME_BYTES..)?).ok()?;
        let peer = u64::from_str_radix(&message.id, 16).ok()?;
        Some(Self { peer, call })
    }

    /// The question that the same answer belongs to: how the group is.
    pub(super) fn as_status(&self) -> Request<Body> {
        let mut call = self.call.clone();
        call.uri = Uri::from_static(STATUS);
        call.headers.remove(CONTENT_LENGTH);
        Request::from_parts(call, Body::from(Bytes::from_static(&[0; FRAME_BYTES])))
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::Peer;

    use super::*;

    #[tokio::test]
    async fn a_removal_is_read_and_stays_whole() {
        let message = RemovePeerRequest { id: "00000000000000ff".into(), two: false };
        let message = message.encode_to_vec();
        let mut framed = vec![0, 0, 0, 0, message.len() as u8];
        framed.extend(message);
        let call = |path: &str| {
            let call = Request::post(path).header("authorization", "Bearer x");
            call.body(Body::from(framed.clone())).expect("a request")
        };
        let mut request = call(REMOVE);
        let removal = PeerRemovalRequest::read(&mut request).await.expect("it is one");
        assert_eq!(removal.peer, 255);
        let body = to_bytes(request.into_body(), 1 << 10).await.expect("a body");
        assert_eq!(body, framed);
        let question = removal.as_status();
        assert_eq!(question.uri().path(), STATUS);
        assert_eq!(question.headers()["authorization"], "Bearer x");
        assert!(
            PeerRemovalRequest::read(&mut call("/runyard.v1.Fleet/RemoveNode")).await.is_none()
        );
    }

    #[test]
    fn callers_are_told_whom_to_ask_instead() {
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
        let told = elsewhere(&state, 1);
        assert!(told.message().ends_with("(c:1)"), "{told}");
    }
}
