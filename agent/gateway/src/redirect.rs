//! Keeps a replica's redirects inside its deployment.
//!
//! A replica sees paths without the deployment's name, and most servers ignore
//! `X-Forwarded-Prefix` when they build a `Location`. It also sees plain HTTP, and uvicorn trusts
//! `X-Forwarded-Proto` only from its own host.

use http::Uri;
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;

use crate::headers;
use crate::routing::without_key;

/// Adapts the `Location` of a response to the client, if it points to the replica itself. `request`
/// is the request as the replica saw it, and `prefix` the name that was removed from its path.
pub(crate) fn rewrite_location(
    response: &mut HeaderMap,
    request: &Parts,
    prefix: Option<&str>,
    is_https: bool,
) {
    let Some(location) = response.get_mut(header::LOCATION) else { return };
    let Ok(text) = std::str::from_utf8(location.as_bytes()) else { return };
    let prefix = prefix.filter(|_| !has_outer_prefix(text, &request.headers));

    let text = [header::HOST, headers::FORWARDED_HOST].into_iter().find_map(|name| {
        let host = headers::text(&request.headers, name);
        client_location(text, host, request.uri.path(), prefix, is_https)
    });
    if let Some(value) = text.and_then(|text| HeaderValue::try_from(text).ok()) {
        *location = value;
    }
}

/// Returns whether `location` starts with an outer proxy's prefix and the deployment's name.
fn has_outer_prefix(location: &str, request: &HeaderMap) -> bool {
    let whole = headers::text(request, headers::FORWARDED_PREFIX).unwrap_or_default();
    whole.matches('/').count() > 1
        && location.parse::<Uri>().is_ok_and(|uri| {
            uri.path().strip_prefix(whole).is_some_and(|it| it.is_empty() || it.starts_with('/'))
        })
}

/// Returns `location` with the client's scheme and the prefix. Returns `None` if it is relative or
/// names another host.
fn client_location(
    location: &str,
    host: Option<&str>,
    requested_path: &str,
    prefix: Option<&str>,
    is_https: bool,
) -> Option<String> {
    let schemes = ["http://", "https://", "//"];
    let target = match schemes.iter().find_map(|scheme| location.strip_prefix(scheme)) {
        Some(rest) => {
            let (authority, target) =
                rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
            authority.eq_ignore_ascii_case(host?).then_some(target)?
        }
        None => location.starts_with('/').then_some(location)?,
    };

    let path = target.split(['?', '#']).next()?;
    // A redirect that only adds or removes a slash lacks the prefix, even if the route happens to
    // be named like the deployment.
    let is_same_route = path.trim_end_matches('/') == requested_path.trim_end_matches('/');
    let origin = location.strip_suffix(target)?;
    // The replica knows the prefix only without its key.
    let target = match prefix.map(without_key) {
        Some(name) if path.split('/').nth(1) == Some(name) && !is_same_route => {
            target.get(1 + name.len()..)?
        }
        _ => target,
    };

    let prefix = prefix.map(|prefix| format!("/{prefix}")).unwrap_or_default();
    Some(match origin.strip_prefix("http://") {
        Some(authority) if is_https => format!("https://{authority}{prefix}{target}"),
        _ => format!("{origin}{prefix}{target}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unprefixed_locations_on_the_same_host_get_the_prefix() {
        for (requested, location, expected) in [
            ("/predict", "http://gw:80/predict/?a=1", Some("http://gw:80/digits/predict/?a=1")),
            ("/", "/docs#top", Some("/digits/docs#top")),
            ("/a", "//GW:80/b", Some("//GW:80/digits/b")),
            ("/a", "https://gw:80", Some("https://gw:80/digits")),
            ("/a", "/digits2/b", Some("/digits/digits2/b")),
            ("/digits", "/digits/", Some("/digits/digits/")),
            ("/a", "/digits/a/", None),
            ("/a", "http://gw:80/digits?b", None),
            ("/a", "b/", None),
            ("/a", "https://login.example/a", None),
            ("/a", "//gw:8080/a", None),
        ] {
            let found = client_location(location, Some("gw:80"), requested, Some("digits"), false);
            assert_eq!(found.as_deref().unwrap_or(location), expected.unwrap_or(location));
        }
    }

    #[test]
    fn redirect_keeps_the_key_of_the_url() {
        for location in ["/b?c", "/digits/b?c"] {
            let found = client_location(location, None, "/a", Some("digits~key"), false);
            assert_eq!(found.as_deref(), Some("/digits~key/b?c"));
        }
    }

    #[test]
    fn locations_on_the_same_host_keep_a_tls_client_on_https() {
        for (location, prefix, expected) in [
            ("http://gw/a/", None, "https://gw/a/"),
            ("http://gw/a/", Some("digits"), "https://gw/digits/a/"),
            ("http://gw/digits/b", Some("digits"), "https://gw/digits/b"),
            ("http://other/a", None, "http://other/a"),
            ("/b", None, "/b"),
        ] {
            let found = client_location(location, Some("gw"), "/a", prefix, true);
            assert_eq!(found.as_deref().unwrap_or(location), expected);
        }
    }
}
