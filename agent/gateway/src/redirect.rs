//! Keeps a replica's redirects inside its deployment.
//!
//! A replica sees paths without the deployment's name, and most servers ignore
//! `X-Forwarded-Prefix` when they build a `Location`.

use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;

/// Adds the deployment's name to the `Location` of a response, if that points to the replica
/// itself. `request` is the request as the replica saw it.
pub(crate) fn keep_in_deployment(response: &mut HeaderMap, request: &Parts, deployment: &str) {
    let Some(location) = response.get_mut(header::LOCATION) else { return };
    let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let text = std::str::from_utf8(location.as_bytes()).ok();
    let prefixed = text.and_then(|text| prefixed(text, host, request.uri.path(), deployment));
    if let Some(value) = prefixed.and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok()) {
        *location = value;
    }
}

/// Returns `location` with the deployment's name before its path. Returns `None` if it is relative,
/// names another host or has the prefix already.
fn prefixed(
    location: &str,
    host: Option<&str>,
    requested: &str,
    deployment: &str,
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
    let is_same_route = path.trim_end_matches('/') == requested.trim_end_matches('/');
    let has_prefix = path.split('/').nth(1) == Some(deployment) && !is_same_route;
    let origin = location.strip_suffix(target)?;
    (!has_prefix).then(|| format!("{origin}/{deployment}{target}"))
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
            let found = prefixed(location, Some("gw:80"), requested, "digits");
            assert_eq!(found.as_deref(), expected, "{location}");
        }
    }
}
