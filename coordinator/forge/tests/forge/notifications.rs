//! Slack and signed notifications.

use std::time::Duration;

use runyard_forge::{escape_slack, send_signed_webhook, send_slack, verify_webhook};
use runyard_test_forge::WebhookReceiver;
use serde_json::json;

#[tokio::test]
async fn slack_message_carries_escaped_text() {
    let receiver = WebhookReceiver::start();
    send_slack(&receiver.url(), &escape_slack("<!channel> & \"x\"")).await.unwrap();
    let request = &receiver.deliveries()[0];
    assert_eq!(request.json(), json!({ "text": "&lt;!channel&gt; &amp; \"x\"" }));
    assert_eq!(request.header("content-type"), Some("application/json"));
}

#[tokio::test]
async fn signed_notification_verifies_with_its_key() {
    let receiver = WebhookReceiver::start();
    send_signed_webhook(&receiver.url(), b"key", "msg_1", 1234, &json!({ "run": 7 }))
        .await
        .unwrap();
    let request = &receiver.deliveries()[0];
    assert_eq!(request.header("webhook-id"), Some("msg_1"));
    assert_eq!(request.header("webhook-timestamp"), Some("1234"));
    let headers =
        request.headers.iter().map(|(k, v)| (k.parse().unwrap(), v.parse().unwrap())).collect();
    verify_webhook(b"key", &headers, &request.body).unwrap();
    verify_webhook(b"other", &headers, &request.body).unwrap_err();
}

#[tokio::test]
async fn errors_omit_the_url_and_redirects_are_not_followed() {
    let (receiver, other) = (WebhookReceiver::start(), WebhookReceiver::start());
    let url = receiver.url();
    let mut errors = Vec::new();
    for status in [302, 307, 400, 404, 429, 500] {
        receiver.respond_with(status, &[("location", &other.url())], &format!("no route {url}"));
        errors.push(send_slack(&url, "text").await.unwrap_err());
    }
    // The receiver does not speak TLS, so the first of these fails to connect.
    for url in [url.replace("http:", "https:"), url.replace("http:", "ftp:"), "secret-path".into()]
    {
        errors.push(send_signed_webhook(&url, b"key", "id", 0, &json!({})).await.unwrap_err());
    }
    for error in errors {
        let text = format!("{error} {error:?}");
        assert!(!text.contains("secret-path") && !text.contains("127.0.0.1"), "{text}");
    }
    assert!(other.requests().is_empty());
}

#[tokio::test]
async fn refusal_says_whether_and_when_to_retry() {
    let receiver = WebhookReceiver::start();
    let url = receiver.url();
    receiver.respond_with(429, &[("retry-after", "30")], "");
    let error = send_slack(&url, "text").await.unwrap_err();
    assert_eq!(error.retry_after(), Some(Duration::from_secs(30)));
    receiver.respond_with(400, &[], "invalid_payload");
    let error = send_slack(&url, "text").await.unwrap_err();
    assert!(error.is_permanent() && error.to_string().ends_with("invalid_payload"), "{error:?}");
    receiver.set_down(true);
    assert!(!send_slack(&url, "text").await.unwrap_err().is_permanent());
}
