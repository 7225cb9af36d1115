//! HTTP header handling: strips hop-by-hop headers, and adds forwarding headers and request IDs.

use std::net::SocketAddr;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
pub(crate) const REVISION: HeaderName = HeaderName::from_static("x-runyard-revision");
pub(crate) const ERROR: HeaderName = HeaderName::from_static("x-runyard-error");
pub(crate) const PROJECT: HeaderName = HeaderName::from_static("x-runyard-project");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
/// Maximum length of a client's request ID. A longer one is replaced.
const REQUEST_ID_MAX: usize = 128;

/// Returns whether the message requests or confirms a protocol upgrade.
pub(crate) fn is_upgrade(headers: &HeaderMap) -> bool {
    headers.contains_key(header::UPGRADE) && connection_options(headers).any(|o| o == "upgrade")
}

fn connection_options(headers: &HeaderMap) -> impl Iterator<Item = String> {
    let values = headers.get_all(header::CONNECTION).iter().filter_map(|v| v.to_str().ok());
    values.flat_map(|value| value.split(',')).map(|option| option.trim().to_ascii_lowercase())
}

/// Removes hop-by-hop headers (RFC 9110 §7.6.1), except for the upgrade headers if `keep_upgrade`
/// is set. `TE: trailers` is kept because gRPC servers require it.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap, keep_upgrade: bool) {
    let upgrade = headers.get(header::UPGRADE).filter(|_| keep_upgrade).cloned();
    let named: Vec<String> = connection_options(headers).collect();
    for name in named {
        headers.remove(name.as_str());
    }
    for name in [
        header::CONNECTION,
        HeaderName::from_static("keep-alive"),
        HeaderName::from_static("proxy-connection"),
        header::PROXY_AUTHENTICATE,
        header::PROXY_AUTHORIZATION,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
    ] {
        headers.remove(name);
    }
    if headers.get(header::TE).is_some_and(|te| te != "trailers") {
        headers.remove(header::TE);
    }
    if let Some(upgrade) = upgrade {
        headers.insert(header::UPGRADE, upgrade);
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    }
}

/// Adds the `X-Forwarded-*` headers, which identify the client and the address that it requested.
pub(crate) fn add_forwarded(
    headers: &mut HeaderMap,
    peer: SocketAddr,
    host: Option<&str>,
    deployment: &str,
) {
    let peer = peer.ip().to_canonical().to_string();
    let before = headers.get(&FORWARDED_FOR).and_then(|value| value.to_str().ok());
    let path = before.map_or(peer.clone(), |before| format!("{before}, {peer}"));
    let mut set = |name, value: &str| {
        if let Ok(value) = HeaderValue::from_str(value) {
            headers.insert(name, value);
        }
    };
    set(FORWARDED_FOR, &path);
    set(FORWARDED_PROTO, "http");
    set(FORWARDED_PREFIX, &format!("/{deployment}"));
    if let Some(host) = host {
        set(FORWARDED_HOST, host);
    }
}

/// Returns the client's request ID if it is short and printable, or otherwise a new one.
pub(crate) fn request_id(headers: &HeaderMap, fresh: impl FnOnce() -> u64) -> HeaderValue {
    let given = headers.get(&REQUEST_ID).filter(|value| {
        let bytes = value.as_bytes();
        (1..=REQUEST_ID_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)
    });
    given.cloned().unwrap_or_else(|| {
        HeaderValue::from_str(&format!("{:016x}", fresh())).expect("hexadecimal digits")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(all: &[(&'static str, &'static str)]) -> HeaderMap {
        let all = all
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        all.collect()
    }

    #[test]
    fn hop_by_hop_headers_are_stripped() {
        let mut all = headers(&[
            ("connection", "close, X-Private"),
            ("x-private", "1"),
            ("keep-alive", "timeout=5"),
            ("te", "trailers"),
            ("upgrade", "websocket"),
            ("accept", "*/*"),
        ]);
        assert!(!is_upgrade(&all));
        strip_hop_by_hop(&mut all, false);
        assert_eq!(all, headers(&[("te", "trailers"), ("accept", "*/*")]));
    }

    #[test]
    fn upgrade_headers_are_preserved_for_upgrade_request() {
        let mut all = headers(&[("connection", "Keep-Alive, Upgrade"), ("upgrade", "websocket")]);
        assert!(is_upgrade(&all));
        strip_hop_by_hop(&mut all, true);
        assert_eq!(all, headers(&[("connection", "upgrade"), ("upgrade", "websocket")]));
    }

    #[test]
    fn x_forwarded_headers_are_added() {
        let mut all = headers(&[("x-forwarded-for", "10.0.0.1"), ("x-forwarded-proto", "ftp")]);
        let peer = "[::ffff:10.0.0.2]:99".parse().expect("an address");
        add_forwarded(&mut all, peer, Some("models.example"), "digits");
        assert_eq!(all["x-forwarded-for"], "10.0.0.1, 10.0.0.2");
        assert_eq!(all["x-forwarded-proto"], "http");
        assert_eq!(all["x-forwarded-prefix"], "/digits");
        assert_eq!(all["x-forwarded-host"], "models.example");
    }

    #[test]
    fn invalid_request_id_is_replaced() {
        assert_eq!(request_id(&headers(&[("x-request-id", "abc-1")]), || 7), "abc-1");
        for strange in ["", "a b"] {
            assert_eq!(
                request_id(&headers(&[("x-request-id", strange)]), || 7),
                "0000000000000007"
            );
        }
    }
}
