//! A minimal HTTP client for sending requests to served models.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends a GET request on a new connection. Returns the response's status (0 if it has none) and
/// body.
///
/// # Panics
/// Panics if the connection fails or nothing arrives for two minutes.
pub fn http_get(at: SocketAddr, path: &str) -> (u16, String) {
    http_request(at, path).unwrap_or_else(|error| panic!("{at}{path} does not answer: {error}"))
}

/// Like `http_get`, but returns errors, for callers that count failures.
///
/// # Errors
/// Fails if the connection fails or nothing arrives for two minutes.
pub fn http_request(at: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    exchange(at, &format!("GET {path} HTTP/1.1\r\nhost: {at}\r\nconnection: close\r\n\r\n"))
}

/// Like `http_request`, but posts `json`, with the API key if there is one.
///
/// # Errors
/// Fails if the connection fails or nothing arrives for two minutes.
pub fn http_post(
    at: SocketAddr,
    path: &str,
    key: Option<&str>,
    json: &str,
) -> io::Result<(u16, String)> {
    let key = key.map(|key| format!("authorization: Bearer {key}\r\n")).unwrap_or_default();
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: {at}\r\nconnection: close\r\n{key}\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{json}",
        json.len()
    );
    exchange(at, &request)
}

fn exchange(at: SocketAddr, request: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(at)?;
    stream.set_read_timeout(Some(crate::scaled_timeout(REQUEST_TIMEOUT)))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let body = answer.split("\r\n\r\n").nth(1).unwrap_or_default();
    Ok((status.unwrap_or(0), body.to_owned()))
}
