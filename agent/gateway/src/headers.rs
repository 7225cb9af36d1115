//! HTTP header handling: strips hop-by-hop headers, and adds forwarding headers and request IDs.

use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;

use http::Version;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;

use crate::decoder;
use crate::rng::AtomicRng;

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
pub(crate) const REVISION: HeaderName = HeaderName::from_static("x-runyard-revision");
pub(crate) const ERROR: HeaderName = HeaderName::from_static("x-runyard-error");
pub(crate) const PROJECT: HeaderName = HeaderName::from_static("x-runyard-project");
pub(crate) const DEPLOYMENT: HeaderName = HeaderName::from_static("x-runyard-deployment");
pub(crate) const API_KEY: HeaderName = HeaderName::from_static("x-api-key");
pub(crate) const KEY_NAME: HeaderName = HeaderName::from_static("x-runyard-key-name");
/// Marks a mirrored request, whose response does not reach the client.
pub(crate) const SHADOW: HeaderName = HeaderName::from_static("x-runyard-shadow");
/// Marks a captured request that is sent again before a rollout.
pub(crate) const REPLAY: HeaderName = HeaderName::from_static("x-runyard-replay");
pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
/// Maximum length of a client's request ID. A longer one is replaced.
const REQUEST_ID_MAX: usize = 128;
/// The web UI's login. Cookies ignore ports, so browsers also send it to a gateway that shares a
/// coordinator's host name.
const LOGIN_COOKIE: &[u8] = b"__Host-runyard=";
pub(crate) const UNSUPPORTED_CODING: &str =
    "a `Transfer-Encoding` other than `chunked`; use `Content-Encoding` for compression";

/// Where the requests of a connection come from.
#[derive(Debug)]
pub(crate) struct ClientOrigin {
    address: HeaderValue,
    is_tls: bool,
    /// Generates request IDs. Each connection has its own, so that threads do not contend for it.
    pub(crate) rng: AtomicRng,
}

impl ClientOrigin {
    pub(crate) fn new(peer: SocketAddr, is_tls: bool) -> Self {
        let address = peer.ip().to_canonical().to_string();
        let rng = AtomicRng::new(RandomState::new().hash_one(peer));
        Self { address: address.try_into().expect("an IP address is ASCII"), is_tls, rng }
    }

    /// Returns whether a request was made with HTTPS, to the gateway or to a proxy before it.
    pub(crate) fn is_https(&self, request: &HeaderMap) -> bool {
        self.is_tls || text(request, FORWARDED_PROTO) == Some("https")
    }
}

/// Returns whether a header is present. Comparing a message's few names costs less than hashing one.
#[inline]
pub(crate) fn contains(headers: &HeaderMap, name: &HeaderName) -> bool {
    headers.keys().any(|present| present == name)
}

/// Returns the first value of a header that most messages lack.
#[inline]
pub(crate) fn optional(headers: &HeaderMap, name: HeaderName) -> Option<&HeaderValue> {
    if contains(headers, &name) { headers.get(name) } else { None }
}

/// Returns the first value of a header, if it is ASCII.
pub(crate) fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    optional(headers, name)?.to_str().ok()
}

/// Returns the items of a header whose values are lists.
pub(crate) fn list_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let separator = if name == header::COOKIE { b';' } else { b',' };
    let values = headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
    values
        .flat_map(move |value| value.split(move |byte| *byte == separator))
        .map(<[u8]>::trim_ascii)
}

pub(crate) fn has_connection_option(headers: &HeaderMap, option: &str) -> bool {
    list_items(headers, header::CONNECTION).any(|item| item.eq_ignore_ascii_case(option.as_bytes()))
}

/// Returns whether the body has a transfer coding that the gateway would pass on without its name.
pub(crate) fn has_unsupported_coding(headers: &HeaderMap) -> bool {
    list_items(headers, header::TRANSFER_ENCODING).any(|coding| {
        !["chunked", "identity", ""].iter().any(|it| coding.eq_ignore_ascii_case(it.as_bytes()))
    })
}

/// Returns whether an HTTP/1.1 request has no `Host` header, or several (RFC 9112 §3.2).
pub(crate) fn lacks_single_host(request: &Parts) -> bool {
    request.version == Version::HTTP_11 && request.headers.get_all(header::HOST).iter().count() != 1
}

/// Returns whether the message requests a protocol upgrade that the gateway passes on. An upgrade
/// to HTTP/2 is not one, because the requests in its tunnel would escape all checks.
pub(crate) fn is_upgrade(headers: &HeaderMap) -> bool {
    contains(headers, &header::UPGRADE)
        && has_connection_option(headers, "upgrade")
        && !list_items(headers, header::UPGRADE)
            .any(|protocol| protocol.eq_ignore_ascii_case(b"h2c"))
}

/// Returns whether an upgrade is to the WebSocket protocol.
pub(crate) fn is_websocket(headers: &HeaderMap) -> bool {
    list_items(headers, header::UPGRADE).any(|protocol| protocol.eq_ignore_ascii_case(b"websocket"))
}

/// Removes what a replica must not get from a client, and gives HTTP/2 requests the `Host` and the
/// single `Cookie` header of HTTP/1.1.
pub(crate) fn normalize_request(request: &mut Parts, keep_upgrade: bool) {
    let headers = &mut request.headers;
    strip_hop_by_hop(headers, keep_upgrade);
    strip_reserved(headers);
    strip_unreadable_codings(headers);

    if let Some(authority) = request.uri.authority() {
        set(headers, header::HOST, authority.as_str().into());
    }

    if contains(headers, &header::COOKIE) {
        let forwarded =
            list_items(headers, header::COOKIE).filter(|cookie| !cookie.starts_with(LOGIN_COOKIE));
        let cookies = forwarded.collect::<Vec<_>>().join(&b"; "[..]);
        headers.remove(header::COOKIE);
        if !cookies.is_empty() {
            set(headers, header::COOKIE, cookies);
        }
    }
}

/// Limits `Accept-Encoding` to the codings that the watch can read. A response in another coding,
/// such as Brotli, would hide its error events and fields.
fn strip_unreadable_codings(headers: &mut HeaderMap) {
    let is_readable = |item: &&[u8]| {
        let coding = item.split(|byte| *byte == b';').next().unwrap_or_default();
        decoder::can_decode(coding.trim_ascii())
    };
    let accepted = || list_items(headers, header::ACCEPT_ENCODING).filter(|item| !item.is_empty());
    if !contains(headers, &header::ACCEPT_ENCODING) || accepted().all(|item| is_readable(&item)) {
        return;
    }

    let readable = accepted().filter(is_readable).collect::<Vec<_>>().join(&b", "[..]);
    // Without the header, the server could choose any coding.
    let offered = if readable.is_empty() { b"identity".to_vec() } else { readable };
    set(headers, header::ACCEPT_ENCODING, offered);
}

/// Removes the headers that only the gateway sets, and other spellings of the headers that an outer
/// proxy may set too. WSGI servers read `_` in a name as `-`.
pub(crate) fn strip_reserved(headers: &mut HeaderMap) {
    static RESERVED: [HeaderName; 6] =
        [KEY_NAME, SHADOW, REPLAY, FORWARDED_HOST, FORWARDED_PROTO, FORWARDED_PREFIX];
    let is_reserved = |name: &&HeaderName| {
        let text = name.as_str();
        let dashed = text.bytes().map(|byte| if byte == b'_' { b'-' } else { byte });
        text.starts_with('x')
            && RESERVED.iter().any(|reserved| dashed.clone().eq(reserved.as_str().bytes()))
            && **name != FORWARDED_HOST
            && **name != FORWARDED_PREFIX
    };
    while let Some(name) = headers.keys().find(is_reserved).cloned() {
        headers.remove(name);
    }
}

/// Removes hop-by-hop headers (RFC 9110 §7.6.1), except for the upgrade headers if `keep_upgrade`
/// is set. `TE: trailers` is kept because gRPC servers require it.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap, keep_upgrade: bool) {
    let hop_by_hop = |(name, value): (&HeaderName, &HeaderValue)| match name.as_str() {
        "connection" | "keep-alive" | "transfer-encoding" | "upgrade" => Some(name.clone()),
        "proxy-connection" | "proxy-authenticate" | "proxy-authorization" => Some(name.clone()),
        "te" if value != "trailers" => Some(name.clone()),
        _ => None,
    };
    let Some(first) = headers.iter().find_map(hop_by_hop) else { return };
    let upgrade = keep_upgrade.then(|| headers.get(header::UPGRADE).cloned()).flatten();

    let connection_options: Vec<HeaderName> = list_items(headers, header::CONNECTION)
        .filter(|option| !option.eq_ignore_ascii_case(b"keep-alive"))
        .filter_map(|option| HeaderName::from_bytes(option).ok())
        .collect();
    for name in connection_options {
        headers.remove(name);
    }

    headers.remove(first);
    while let Some(name) = headers.iter().find_map(hop_by_hop) {
        headers.remove(name);
    }

    if let Some(upgrade) = upgrade {
        headers.insert(header::UPGRADE, upgrade);
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    }
}

/// Adds the `X-Forwarded-*` headers, which identify the client and the address that it requested.
/// `prefix` is the name that was removed from the path. An outer proxy's values come first.
pub(crate) fn add_forwarded(
    headers: &mut HeaderMap,
    origin: &ClientOrigin,
    prefix: Option<&str>,
    is_https: bool,
) {
    let had_earlier_hops = headers.append(FORWARDED_FOR, origin.address.clone());
    if had_earlier_hops {
        let hops = list_items(headers, FORWARDED_FOR).collect::<Vec<_>>().join(&b", "[..]);
        set(headers, FORWARDED_FOR, hops);
    }

    let scheme = if is_https {
        const { HeaderValue::from_static("https") }
    } else {
        const { HeaderValue::from_static("http") }
    };
    headers.insert(FORWARDED_PROTO, scheme);
    if let Some(host) = headers.get(header::HOST).cloned() {
        headers.entry(FORWARDED_HOST).or_insert(host);
    }

    let outer = text(headers, FORWARDED_PREFIX).filter(|outer| is_plain_path(outer));
    let outer = outer.unwrap_or_default().trim_end_matches('/');
    let whole = prefix.map_or_else(|| outer.to_owned(), |name| [outer, "/", name].concat());
    if whole.is_empty() {
        headers.remove(FORWARDED_PREFIX);
    } else {
        set(headers, FORWARDED_PREFIX, whole.into());
    }
}

/// Adds the gateway to `Via`, with the protocol version that the client used (RFC 9110 §7.6.3).
pub(crate) fn add_via(request: &mut Parts) {
    let hop = match request.version {
        Version::HTTP_10 => const { HeaderValue::from_static("1.0 runyard") },
        Version::HTTP_2 => const { HeaderValue::from_static("2 runyard") },
        _ => const { HeaderValue::from_static("1.1 runyard") },
    };
    request.headers.append(header::VIA, hop);
}

/// Returns whether a server can put `path` before its links without naming another host.
fn is_plain_path(path: &str) -> bool {
    path.starts_with('/')
        && !path.starts_with("//")
        && path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~@%:".contains(&byte))
}

fn set(headers: &mut HeaderMap, name: HeaderName, value: Vec<u8>) {
    if let Ok(value) = HeaderValue::try_from(value) {
        headers.insert(name, value);
    }
}

/// Returns the client's request ID if it is short and printable, or otherwise a new one.
pub(crate) fn request_id(headers: &HeaderMap, generate: impl FnOnce() -> u64) -> HeaderValue {
    let client_id = optional(headers, REQUEST_ID).filter(|value| {
        let bytes = value.as_bytes();
        (1..=REQUEST_ID_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)
    });
    client_id.cloned().unwrap_or_else(|| {
        let id = generate();
        let digits: [u8; 16] = std::array::from_fn(|index| {
            b"0123456789abcdef"[(id >> (60 - 4 * index)) as usize & 15]
        });
        HeaderValue::from_bytes(&digits).expect("hexadecimal digits")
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
        all.insert(header::HOST, HeaderValue::from_static("models.example"));
        add_forwarded(&mut all, &ClientOrigin::new(peer, false), Some("digits"), false);
        assert_eq!(all["x-forwarded-for"], "10.0.0.1, 10.0.0.2");
        assert_eq!(all["x-forwarded-proto"], "http");
        assert_eq!(all["x-forwarded-prefix"], "/digits");
        assert_eq!(all["x-forwarded-host"], "models.example");
        add_forwarded(&mut all, &ClientOrigin::new(peer, true), None, true);
        assert_eq!(all["x-forwarded-proto"], "https");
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
