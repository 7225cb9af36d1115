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
    let mut stream = TcpStream::connect(at)?;
    stream.set_read_timeout(Some(crate::scaled_timeout(REQUEST_TIMEOUT)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {at}\r\nconnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let body = answer.split("\r\n\r\n").nth(1).unwrap_or_default();
    Ok((status.unwrap_or(0), body.to_owned()))
}
