//! Parses warm-up requests, which a replica must serve before it gets client requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method};
use serde::Deserialize;

/// A line of the warm-up requests is invalid.
#[derive(Debug, thiserror::Error)]
#[error("line {line} of the warm-up requests: {problem}")]
pub(crate) struct WarmUpError {
    line: usize,
    problem: String,
}

#[derive(Debug, PartialEq)]
pub(crate) struct WarmUpRequest {
    pub(crate) method: Method,
    /// Starts with a slash.
    pub(crate) path: String,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) body: Bytes,
    /// `None` accepts any 2xx status.
    pub(crate) expect_status: Option<u16>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WarmUpLine {
    method: Option<String>,
    path: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    body: Option<serde_json::Value>,
    expect_status: Option<u16>,
}

/// Parses warm-up requests from JSON lines, skipping blank lines.
pub(crate) fn parse(bytes: &[u8]) -> Result<Vec<WarmUpRequest>, WarmUpError> {
    let lines = bytes.split(|&byte| byte == b'\n').enumerate();
    let lines = lines.filter(|(_, line)| !line.trim_ascii().is_empty());
    lines
        .map(|(index, line)| {
            parse_line(line).map_err(|problem| WarmUpError { line: index + 1, problem })
        })
        .collect()
}

fn parse_line(line: &[u8]) -> Result<WarmUpRequest, String> {
    let line: WarmUpLine = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    if !line.path.starts_with('/') {
        return Err(format!("`path` must begin with `/`, not `{}`", line.path));
    }

    let default_method = if line.body.is_some() { Method::POST } else { Method::GET };
    let method = match line.method {
        None => default_method,
        Some(text) => text.parse().map_err(|_| format!("`{text}` is not an HTTP method"))?,
    };

    let mut headers = Vec::new();
    for (name, value) in line.headers {
        let parsed = (name.parse(), HeaderValue::from_str(&value));
        let (Ok(name), Ok(value)) = parsed else {
            return Err(format!("`{name}: {value}` is not a valid header"));
        };
        headers.push((name, value));
    }

    let body = match line.body {
        None => Bytes::new(),
        Some(serde_json::Value::String(text)) => text.into(),
        Some(json) => {
            if !headers.iter().any(|(name, _)| *name == http::header::CONTENT_TYPE) {
                let json = HeaderValue::from_static("application/json");
                headers.push((http::header::CONTENT_TYPE, json));
            }
            json.to_string().into()
        }
    };

    Ok(WarmUpRequest { method, path: line.path, headers, body, expect_status: line.expect_status })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warm_up_lines_parse_into_requests() {
        let text = br#"{"path":"/predict","body":{"x":[1,2]},"expect_status":200}

{"method":"PUT","path":"/raw","headers":{"content-type":"text/csv"},"body":"1,2\n"}
{"path":"/health"}"#;
        let all = parse(text).expect("three requests");
        assert_eq!(all.len(), 3);
        assert_eq!((&all[0].method, &all[0].body[..]), (&Method::POST, &b"{\"x\":[1,2]}"[..]));
        assert_eq!(all[0].headers[0].1, "application/json");
        assert_eq!((&all[1].method, &all[1].body[..]), (&Method::PUT, &b"1,2\n"[..]));
        assert_eq!((&all[2].method, all[2].expect_status), (&Method::GET, None));
    }

    #[test]
    fn invalid_warm_up_line_is_reported() {
        for (text, says) in [
            ("{\"path\":\"/\"}\n{", "line 2"),
            ("{\"path\":\"x\"}", "begin with `/`"),
            ("{\"path\":\"/\",\"method\":\"a b\"}", "not an HTTP method"),
            ("{\"path\":\"/\",\"headers\":{\"a b\":\"c\"}}", "not a valid header"),
            ("{\"path\":\"/\",\"bdy\":1}", "unknown field"),
        ] {
            let error = parse(text.as_bytes()).expect_err("bad").to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
