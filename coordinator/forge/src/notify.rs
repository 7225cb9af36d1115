//! Sends notifications to webhook URLs. A URL is a secret, so no error contains any part of it.

use http::{HeaderMap, HeaderValue, Method};
use serde_json::{Value, json};
use url::Url;

use crate::error::ForgeError;
use crate::rate_limit::rate_limit_wait;
use crate::signature::standard_webhook_signature;
use crate::text::redacted_excerpt;
use crate::transport::{self, HttpResponse, NETWORK_REMEDY};

const OPERATION: &str = "send the notification";
const URL_REMEDY: &str = "store the webhook's current URL in its secret";

/// Posts `text` to a Slack-compatible incoming webhook. Pass users' text through [`escape_slack`].
pub async fn send_slack(url: &str, text: &str) -> Result<(), ForgeError> {
    post(url, HeaderMap::new(), json!({ "text": text }).to_string()).await
}

/// Escapes the characters with which text could form a Slack link or mention, as in `<!channel>`.
pub fn escape_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Posts `body` with the headers of Standard Webhooks. `key` is `whsec_BASE64` or the raw key.
/// Keep `id` the same across retries, so that the receiver can drop duplicates.
pub async fn send_signed_webhook(
    url: &str,
    key: &[u8],
    id: &str,
    now_s: u64,
    body: &Value,
) -> Result<(), ForgeError> {
    let body = body.to_string();
    let signature = standard_webhook_signature(key, id, now_s, body.as_bytes());

    let mut headers = HeaderMap::new();
    headers.insert("webhook-timestamp", now_s.into());
    for (name, value) in [("webhook-id", id), ("webhook-signature", &signature)] {
        let value = HeaderValue::from_str(value).map_err(|_| {
            let cause = "its ID contains a control character";
            ForgeError::new(OPERATION, cause, "report this as a bug").permanent_if(true)
        })?;
        headers.insert(name, value);
    }

    post(url, headers, body).await
}

async fn post(url: &str, headers: HeaderMap, body: String) -> Result<(), ForgeError> {
    let url = Url::parse(url.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or_else(|| {
        ForgeError::new(OPERATION, "the secret is not an http or https URL", URL_REMEDY)
    })?;

    let response =
        transport::send(Method::POST, url.clone(), headers, Some(body)).await.map_err(|cause| {
            ForgeError::new(OPERATION, redacted_excerpt(&cause, url.host_str()), NETWORK_REMEDY)
        })?;
    if response.status.is_success() {
        return Ok(());
    }

    let mut cause = format!("the receiver answered {}", response.status);
    if let Some(code) = error_code(&response, &url) {
        cause = format!("{cause}: {code}");
    }
    if let Some(wait) = rate_limit_wait(&response) {
        return Err(ForgeError::rate_limited(OPERATION, cause, wait));
    }

    Err(match response.status.as_u16() {
        400 | 413 | 415 | 422 => {
            ForgeError::new(OPERATION, cause, "check that the receiver accepts this format")
                .permanent_if(true)
        }
        408 | 500.. => ForgeError::new(OPERATION, cause, "wait for the receiver to recover"),
        _ => ForgeError::new(OPERATION, cause, URL_REMEDY),
    })
}

/// Returns the body if it is a code such as Slack's `channel_is_archived`. Other bodies are not
/// quoted, because error pages often repeat the request's path.
fn error_code<'a>(response: &'a HttpResponse, url: &Url) -> Option<&'a str> {
    let code = std::str::from_utf8(&response.body).ok()?.trim();
    let is_code =
        code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    (is_code && !url.as_str().contains(code)).then_some(code)
}
