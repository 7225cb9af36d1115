//! Verifies incoming webhooks and signs outgoing ones.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use ring::hmac::{self, HMAC_SHA256, Key};

/// Bounds the work for one `webhook-signature` header. A sender that rotates its key sends two.
const SIGNATURES_MAX: usize = 4;

/// The reason for refusing an incoming webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WebhookError {
    #[error("the webhook is not signed; set its secret in the forge's webhook settings")]
    Missing,
    #[error("the webhook's signature is wrong; set the same secret in the forge and in Runyard")]
    Mismatch,
}

/// Checks in constant time that a webhook's sender knows `secret`. An empty secret matches nothing.
///
/// One valid proof is enough: `X-Hub-Signature-256`, `X-Gitea-Signature`, `X-Forgejo-Signature`,
/// `X-Gitlab-Token`, or the headers of Standard Webhooks. The age of a delivery is not checked,
/// because a replay only causes a poll.
pub fn verify_webhook(secret: &[u8], headers: &HeaderMap, body: &[u8]) -> Result<(), WebhookError> {
    let key = Key::new(HMAC_SHA256, secret);
    let header = |name| headers.get(name).map(|value| value.as_bytes());
    let is_body_mac =
        |text: &[u8]| hex::decode(text).is_ok_and(|mac| hmac::verify(&key, body, &mac).is_ok());

    let proofs = [
        header("x-hub-signature-256")
            .map(|value| value.strip_prefix(b"sha256=").is_some_and(is_body_mac)),
        header("x-gitea-signature").or_else(|| header("x-forgejo-signature")).map(is_body_mac),
        // Comparing MACs hides both the content and the length of the secret.
        header("x-gitlab-token")
            .map(|token| hmac::verify(&key, token, hmac::sign(&key, secret).as_ref()).is_ok()),
        header("webhook-signature").map(|signatures| {
            let id_and_time = header("webhook-id").zip(header("webhook-timestamp"));
            id_and_time.is_some_and(|(id, time)| {
                has_standard_signature(signatures, secret, &signed_content(id, time, body))
            })
        }),
    ];

    if proofs.iter().all(Option::is_none) {
        return Err(WebhookError::Missing);
    }
    if secret.is_empty() || !proofs.contains(&Some(true)) {
        return Err(WebhookError::Mismatch);
    }
    Ok(())
}

/// Returns the `webhook-signature` header of Standard Webhooks.
pub(crate) fn standard_webhook_signature(
    secret: &[u8],
    id: &str,
    time_s: u64,
    body: &[u8],
) -> String {
    let content = signed_content(id.as_bytes(), time_s.to_string().as_bytes(), body);
    format!("v1,{}", STANDARD.encode(hmac::sign(&standard_key(secret), &content)))
}

fn has_standard_signature(signatures: &[u8], secret: &[u8], content: &[u8]) -> bool {
    let key = standard_key(secret);
    signatures
        .split(|&byte| byte == b' ')
        .filter_map(|entry| STANDARD.decode(entry.strip_prefix(b"v1,")?).ok())
        .take(SIGNATURES_MAX)
        .any(|mac| hmac::verify(&key, content, &mac).is_ok())
}

fn signed_content(id: &[u8], time: &[u8], body: &[u8]) -> Vec<u8> {
    [id, time, body].join(&b'.')
}

/// Decodes a secret of the form `whsec_BASE64`. Any other secret is the key itself.
fn standard_key(secret: &[u8]) -> Key {
    let decoded = secret.strip_prefix(b"whsec_").and_then(|text| STANDARD.decode(text).ok());
    Key::new(HMAC_SHA256, decoded.as_deref().filter(|key| !key.is_empty()).unwrap_or(secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verify(secret: &str, headers: &[(&str, &str)], body: &str) -> Result<(), WebhookError> {
        let headers = headers.iter().map(|(k, v)| (k.parse().unwrap(), v.parse().unwrap()));
        verify_webhook(secret.as_bytes(), &headers.collect(), body.as_bytes())
    }

    #[test]
    fn example_from_githubs_documentation_verifies() {
        let (secret, body) = ("It's a Secret to Everybody", "Hello, World!");
        let mac = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
        let prefixed = format!("sha256={mac}");
        for header in [("x-hub-signature-256", prefixed.as_str()), ("x-gitea-signature", mac)] {
            assert_eq!(verify(secret, &[header], body), Ok(()));
            assert_eq!(verify(secret, &[header], "Hello, World?"), Err(WebhookError::Mismatch));
            assert_eq!(verify("other", &[header], body), Err(WebhookError::Mismatch));
        }
        for malformed in ["", "sha256=", "sha256=zz", mac, &prefixed[..39]] {
            let headers = [("x-hub-signature-256", malformed)];
            assert_eq!(verify(secret, &headers, body), Err(WebhookError::Mismatch));
        }
        assert_eq!(verify(secret, &[], body), Err(WebhookError::Missing));
    }

    #[test]
    fn standard_webhooks_test_vector_signs_and_verifies() {
        let (secret, id) =
            ("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "msg_p5jXN8AQM9LWM0D4loKWxJek");
        let body = r#"{"test": 2432232314}"#;
        let signature =
            standard_webhook_signature(secret.as_bytes(), id, 1614265330, body.as_bytes());
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        let list = format!("v1,b2xk v2,other {signature}");
        let headers =
            |time| [("webhook-id", id), ("webhook-timestamp", time), ("webhook-signature", &list)];
        assert_eq!(verify(secret, &headers("1614265330"), body), Ok(()));
        assert_eq!(verify(secret, &headers("1614265331"), body), Err(WebhookError::Mismatch));
    }

    #[test]
    fn gitlab_token_must_equal_a_nonempty_secret() {
        assert_eq!(verify("abc", &[("x-gitlab-token", "abc")], ""), Ok(()));
        for (secret, token) in [("abc", "ab"), ("abc", "abcd"), ("abc", ""), ("", "")] {
            assert_eq!(
                verify(secret, &[("x-gitlab-token", token)], ""),
                Err(WebhookError::Mismatch)
            );
        }
    }
}
