//! Carries the original caller's identity in a forwarded request, so that the leader authorizes the
//! caller rather than the forwarding peer.

use axum::http::header::HOST;
use axum::http::uri::{Authority, Scheme};
use axum::http::{HeaderName, HeaderValue, Request, Uri};
use prost::Message as _;
use runyard_proto::peer::Caller;
use runyard_transport::{ClientIdentity, ConnectInfo};
use runyard_types::{Digest, NodeName};
use tonic::Status;

/// Header with the caller's identity. Trusted only from peers, and stripped from all other
/// requests.
const HEADER: HeaderName = HeaderName::from_static("runyard-caller");

/// Adds the caller's identity to a request that is about to be forwarded.
pub(crate) fn write<B>(request: &mut Request<B>) -> Result<(), Status> {
    let info = request.extensions().get::<ConnectInfo>();
    let info = info.ok_or_else(|| Status::internal("the request has no connection info"))?;

    let mut caller = Caller {
        address: info.peer_addr.to_string(),
        // When the caller's certificate expires, or 0 if it has none.
        not_after_ms: info.not_after_ms.unwrap_or_default(),
        authority: authority(request).unwrap_or_default(),
        ..Caller::default()
    };
    match &info.identity {
        ClientIdentity::Anonymous => {}
        ClientIdentity::Agent { node, fingerprint }
        | ClientIdentity::ExpiredAgent { node, fingerprint } => {
            caller.node = node.to_string();
            caller.fingerprint = fingerprint.as_bytes().to_vec().into();
            caller.expired = matches!(info.identity, ClientIdentity::ExpiredAgent { .. });
        }
        ClientIdentity::Peer { .. } => {
            return Err(Status::permission_denied("peers must contact the leader directly"));
        }
    }

    let value = HeaderValue::from_str(&hex::encode(caller.encode_to_vec()));
    let value = value.map_err(|error| Status::internal(error.to_string()))?;
    request.headers_mut().insert(HEADER, value);
    Ok(())
}

/// Returns the requested host, from the HTTP/2 authority or the HTTP/1 `Host` header.
fn authority<B>(request: &Request<B>) -> Option<String> {
    if let Some(authority) = request.uri().authority() {
        return Some(authority.to_string());
    }
    Some(request.headers().get(HOST)?.to_str().ok()?.to_owned())
}

/// Restores the caller's connection info and host on a forwarded request.
pub(crate) fn read<B>(request: &mut Request<B>) -> Result<(), Status> {
    let malformed =
        || Status::invalid_argument("the forwarded request has no valid caller identity");
    let value = request.headers_mut().remove(HEADER).ok_or_else(malformed)?;
    let bytes = hex::decode(value.as_bytes()).map_err(|_| malformed())?;
    let caller = Caller::decode(bytes.as_slice()).map_err(|_| malformed())?;

    let identity = if caller.node.is_empty() {
        ClientIdentity::Anonymous
    } else {
        let node = NodeName::new(&caller.node).map_err(|_| malformed())?;
        let bytes: [u8; 32] = caller.fingerprint.as_ref().try_into().map_err(|_| malformed())?;
        let fingerprint = Digest::from_bytes(bytes);
        if caller.expired {
            ClientIdentity::ExpiredAgent { node, fingerprint }
        } else {
            ClientIdentity::Agent { node, fingerprint }
        }
    };
    let info = ConnectInfo {
        peer_addr: caller.address.parse().map_err(|_| malformed())?,
        identity,
        not_after_ms: Some(caller.not_after_ms).filter(|expiry_ms| *expiry_ms > 0),
    };
    request.extensions_mut().insert(info);

    request.headers_mut().remove(HOST);
    let mut parts = std::mem::take(request.uri_mut()).into_parts();
    parts.authority = caller.authority.parse::<Authority>().ok();
    parts.scheme = parts.authority.is_some().then_some(Scheme::HTTPS);
    *request.uri_mut() = Uri::from_parts(parts).map_err(|_| malformed())?;
    Ok(())
}

/// Strips the header, which an untrusted client may have forged.
pub(crate) fn clear<B>(request: &mut Request<B>) {
    request.headers_mut().remove(HEADER);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(identity: ClientIdentity, not_after_ms: Option<u64>) -> (Request<()>, ConnectInfo) {
        let mut request = Request::get("/api/v1/runs?all=1").header(HOST, "gpu.example:7443");
        let peer_addr = "10.0.0.7:4711".parse().expect("an address");
        let info = ConnectInfo { peer_addr, identity, not_after_ms };
        request.extensions_mut().expect("a request").insert(info.clone());
        (request.body(()).expect("a request"), info)
    }

    #[test]
    fn a20_forwarded_request_carries_original_caller_identity() {
        let node: NodeName = "gpu-7".parse().expect("a name");
        let fingerprint = Digest::of(b"a key");
        for (identity, end) in [
            (ClientIdentity::Anonymous, None),
            (ClientIdentity::Agent { node: node.clone(), fingerprint }, Some(7)),
            (ClientIdentity::ExpiredAgent { node, fingerprint }, Some(7)),
        ] {
            let (mut request, info) = call(identity, end);
            write(&mut request).expect("written");
            // In transit, the connection and the host are the peer's.
            request.extensions_mut().clear();
            *request.uri_mut() = "https://runyard/api/v1/runs?all=1".parse().expect("a uri");
            read(&mut request).expect("read");
            assert_eq!(request.extensions().get::<ConnectInfo>(), Some(&info));
            assert_eq!(request.uri(), "https://gpu.example:7443/api/v1/runs?all=1");
            assert!(request.headers().is_empty());
        }
    }

    #[test]
    fn a20_forwarding_rejects_peer_missing_or_malformed_caller_identity() {
        let peer = ClientIdentity::Peer { id: 3, fingerprint: Digest::of(b"a key") };
        assert!(write(&mut call(peer, None).0).is_err());
        let (mut request, _) = call(ClientIdentity::Anonymous, None);
        assert!(read(&mut request).is_err(), "it has no caller");
        request.headers_mut().insert(HEADER, HeaderValue::from_static("00zz"));
        assert!(read(&mut request).is_err());
        request.headers_mut().insert(HEADER, HeaderValue::from_static("00"));
        clear(&mut request);
        assert!(request.headers().get(HEADER).is_none());
    }
}
