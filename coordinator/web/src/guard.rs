//! Browser security for the web UI: host and origin checks against DNS rebinding and CSRF, and
//! headers against framing and MIME sniffing.

use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use runyard_requests::http_error;

use crate::context::WebContext;

/// The content security policy: only same-origin resources, no framing, and no conversion of
/// strings to markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self'; media-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Adds the security headers to every response, including errors.
pub(crate) async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        let name = HeaderName::from_static(name);
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Rejects requests that another site made a browser send (CSRF and DNS rebinding).
///
/// Requests with a bearer token are exempt: browsers never add one automatically, so the sender
/// must know the token.
pub(crate) async fn reject_cross_site(
    State(ctx): State<WebContext>,
    request: Request,
    next: Next,
) -> Response {
    if !request.headers().contains_key(AUTHORIZATION)
        && let Err(reason) = check_host_and_origin(
            &ctx.identity.cluster_addresses(&ctx.replicated.local_view().state),
            request.method(),
            request.uri(),
            request.headers(),
        )
    {
        return http_error::json_error_response(StatusCode::FORBIDDEN, "foreign_request", &reason)
            .into_response();
    }
    next.run(request).await
}

/// Checks that a request comes from the web UI. DNS rebinding shows in the host, and a forged
/// request in the origin.
fn check_host_and_origin(
    addresses: &[String],
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<(), String> {
    let host = authority(uri, headers).ok_or("the request has no host, or conflicting hosts")?;
    if !is_cluster_host(addresses, &host) {
        return Err(format!(
            "unknown host {host:?}; use one of this coordinator's addresses, or add the host with `--host`"
        ));
    }

    let value = |name: HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    match value(ORIGIN) {
        Some(origin) if origin.eq_ignore_ascii_case(&format!("https://{host}")) => Ok(()),
        Some(origin) => Err(format!("requests from origin {origin:?} are not allowed")),
        None if method == Method::GET || method == Method::HEAD => {
            match value(HeaderName::from_static("sec-fetch-site")) {
                // Typed URLs and links from other sites may open the page. Every other request must
                // come from the page itself.
                None | Some("same-origin" | "none") => Ok(()),
                Some(_) if uri.path() == "/" => Ok(()),
                Some(site) => Err(format!("{site} requests are not allowed")),
            }
        }
        None => Err("a state-changing request must have an Origin header".to_owned()),
    }
}

/// Returns the host that the client requested, which HTTP/2 puts in the URI and HTTP/1 in the
/// `Host` header.
fn authority(uri: &Uri, headers: &HeaderMap) -> Option<String> {
    let mut host_headers = headers.get_all(HOST).iter();
    let header = host_headers.next();
    if host_headers.next().is_some() {
        return None;
    }

    let header = header.map(|value| value.to_str().unwrap_or_default().to_ascii_lowercase());
    let uri_host = uri.authority().map(|authority| authority.as_str().to_ascii_lowercase());
    match (header, uri_host) {
        (Some(header), Some(uri_host)) if header != uri_host => None,
        (header, uri_host) => uri_host.or(header).filter(|host| !host.is_empty()),
    }
}

/// Returns whether `host` is one of the cluster's names or `localhost`. IP addresses are always
/// accepted, because DNS rebinding needs a name.
fn is_cluster_host(addresses: &[String], host: &str) -> bool {
    let name = without_port(host);
    let literal = name.trim_start_matches('[').trim_end_matches(']');
    name == "localhost"
        || literal.parse::<std::net::IpAddr>().is_ok()
        || addresses.iter().any(|address| without_port(address).eq_ignore_ascii_case(name))
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) && !name.is_empty() => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(method: &str, uri: &str, pairs: &[(&str, &str)]) -> Result<(), String> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            let name: HeaderName = name.parse().expect("a name");
            headers.append(name, value.parse().expect("a value"));
        }
        let own_addresses = ["gpu.example:7443".to_owned()];
        check_host_and_origin(
            &own_addresses,
            &method.parse().expect("a method"),
            &uri.parse().expect("a uri"),
            &headers,
        )
    }

    #[test]
    fn a34_unknown_host_header_is_rejected() {
        for host in [
            "gpu.example:7443",
            "GPU.example",
            "gpu.example:9",
            "localhost:7443",
            "127.0.0.1:7443",
            "[::1]:7443",
            "[::1]",
        ] {
            assert_eq!(ask("GET", "/", &[("host", host)]), Ok(()), "{host}");
        }
        for host in [
            "evil.example",
            "gpu.example.evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example:7443",
            "",
            "x@gpu.example",
        ] {
            let refused = ask("GET", "/", &[("host", host)]).expect_err(host);
            assert!(refused.contains("host") || refused.contains("unknown host"), "{refused}");
        }
        assert!(ask("GET", "/", &[]).is_err(), "no host at all");
        assert!(
            ask("GET", "/", &[("host", "localhost"), ("host", "evil.example")]).is_err(),
            "two hosts"
        );
        assert!(
            ask("GET", "https://evil.example/", &[("host", "localhost")]).is_err(),
            "they differ"
        );
        assert_eq!(
            ask("GET", "https://gpu.example:7443/api/v1/runs", &[]),
            Ok(()),
            "as HTTP/2 sends it"
        );
    }

    #[test]
    fn a34_foreign_origins_are_refused() {
        let host = ("host", "gpu.example:7443");
        let ours = ("origin", "https://gpu.example:7443");
        assert_eq!(ask("POST", "/login", &[host, ours]), Ok(()));
        assert_eq!(ask("GET", "/api/v1/runs", &[host, ours]), Ok(()));
        for origin in [
            "https://evil.example",
            "null",
            "http://gpu.example:7443",
            "https://gpu.example",
            "https://gpu.example:7443.evil.example",
        ] {
            for method in ["GET", "POST"] {
                assert!(
                    ask(method, "/login", &[host, ("origin", origin)]).is_err(),
                    "{method} {origin}"
                );
            }
        }
        assert!(ask("POST", "/login", &[host]).is_err(), "a form of a foreign page may send none");
    }

    #[test]
    fn a34_foreign_pages_cannot_embed_answers_but_may_link_to_the_page() {
        let with = |uri: &str, site: &str| {
            ask("GET", uri, &[("host", "localhost"), ("sec-fetch-site", site)])
        };
        assert_eq!(with("/", "cross-site"), Ok(()), "a link in a chat");
        assert_eq!(with("/api/v1/runs", "same-origin"), Ok(()));
        assert_eq!(with("/api/v1/runs", "none"), Ok(()), "typed");
        for site in ["cross-site", "same-site"] {
            assert!(with("/api/v1/runs", site).is_err(), "{site}");
        }
    }
}
