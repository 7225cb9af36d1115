//! Reads the token of an HTTP request from its `Authorization` header or its cookie.

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, COOKIE};
use tonic::Status;

/// The `__Host-` prefix makes browsers require TLS, this exact host, and the path `/`.
pub const COOKIE_NAME: &str = "__Host-runyard";

/// Returns the request's `Authorization` value, taken from the header or else built from the
/// cookie.
pub fn credentials(headers: &HeaderMap) -> Result<String, Status> {
    if let Some(value) = headers.get(AUTHORIZATION) {
        let text = value
            .to_str()
            .map_err(|_| Status::unauthenticated("the authorization header is not valid text"))?;
        return Ok(text.to_owned());
    }

    match cookie_value(headers, COOKIE_NAME) {
        Some(token) => Ok(format!("Bearer {token}")),
        None => Err(Status::unauthenticated(
            "log in to the web UI, or send `Authorization: Bearer` with a token",
        )),
    }
}

/// Returns the value of the request's first cookie with this name.
pub fn cookie_value<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    lines
        .flat_map(|line| line.split(';'))
        .filter_map(|pair| pair.trim().split_once('='))
        .find_map(|(key, value)| (key == name).then_some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(&str, &str)]) -> Option<String> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(
                name.parse::<axum::http::HeaderName>().expect("a name"),
                value.parse().expect("a value"),
            );
        }
        credentials(&headers).ok()
    }

    #[test]
    fn cookie_acts_as_bearer_token_and_authorization_header_takes_precedence() {
        assert_eq!(
            of(&[("cookie", "a=b; __Host-runyard=x_1; c=d")]).as_deref(),
            Some("Bearer x_1")
        );
        assert_eq!(
            of(&[("cookie", "a=b"), ("cookie", "__Host-runyard=x_1")]).as_deref(),
            Some("Bearer x_1")
        );
        let both = [("cookie", "__Host-runyard=x_1"), ("authorization", "Bearer y")];
        assert_eq!(of(&both).as_deref(), Some("Bearer y"));
        for none in ["runyard=x", "__Host-runyardx=1", "x__Host-runyard=1", ""] {
            assert_eq!(of(&[("cookie", none)]), None, "{none}");
        }
    }
}
