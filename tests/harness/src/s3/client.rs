//! Signs S3 requests (AWS Signature Version 4). It shares no code with the product's client, so a
//! test sees what is really in the bucket.

use std::io;
use std::net::SocketAddr;

use ring::{digest, hmac};

use super::message::HttpMessage;

/// The credentials of every test server. Garage requires these formats.
pub(super) const ACCESS_KEY: &str = "GK0123456789abcdef01234567";
pub(super) const SECRET_KEY: &str =
    "7e577e577e577e577e577e577e577e577e577e577e577e577e577e577e577e57";
pub(super) const REGION: &str = "us-east-1";

/// Sends a signed request. `path` and `query` are not yet percent-encoded, and `query` is sorted.
pub(super) fn send_signed(
    server: SocketAddr,
    method: &str,
    path: &str,
    query: &[(&str, &str)],
    body: &[u8],
) -> io::Result<HttpMessage> {
    let path = path.split('/').map(percent_encode).collect::<Vec<_>>().join("/");
    let query = query.iter().map(|(name, value)| format!("{name}={}", percent_encode(value)));
    let query = query.collect::<Vec<_>>().join("&");
    let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now());
    let now = now.to_string().replace(['-', ':'], "");
    let payload = sha256(body);
    let signed = "host;x-amz-content-sha256;x-amz-date";
    let canonical = format!(
        "{method}\n{path}\n{query}\nhost:{server}\nx-amz-content-sha256:{payload}\n\
         x-amz-date:{now}\n\n{signed}\n{payload}"
    );
    let scope = format!("{}/{REGION}/s3/aws4_request", &now[..8]);
    let text = format!("AWS4-HMAC-SHA256\n{now}\n{scope}\n{}", sha256(canonical.as_bytes()));
    let secret = format!("AWS4{SECRET_KEY}").into_bytes();
    let signature = scope.split('/').chain([text.as_str()]).fold(secret, |key, part| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
    });
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={signed}, Signature={}",
        hex::encode(signature)
    );
    let headers = [
        ("host", server.to_string()),
        ("x-amz-content-sha256", payload),
        ("x-amz-date", now),
        ("authorization", authorization),
        ("content-length", body.len().to_string()),
    ];
    let separator = if query.is_empty() { "" } else { "?" };
    let request = HttpMessage {
        first_line: format!("{method} {path}{separator}{query} HTTP/1.1"),
        headers: headers.map(|(name, value)| (name.to_owned(), value)).into(),
        body: body.to_vec(),
    };
    request.exchange(server)
}

/// Returns the text of each `<name>` element, still escaped.
pub(super) fn xml_elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(&open).skip(1).filter_map(|rest| Some(rest.split_once(&close)?.0)).collect()
}

/// Decodes the entities that MinIO and Garage write.
pub(super) fn xml_unescape(text: &str) -> String {
    let quotes = [("&quot;", "\""), ("&#34;", "\""), ("&apos;", "'"), ("&#39;", "'")];
    let entities = quotes.into_iter().chain([("&lt;", "<"), ("&gt;", ">"), ("&amp;", "&")]);
    entities.fold(text.to_owned(), |text, (entity, plain)| text.replace(entity, plain))
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}

fn percent_encode(text: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}
