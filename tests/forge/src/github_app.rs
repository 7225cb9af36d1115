//! GitHub's endpoints for an app: they check its JWT, and issue installation tokens.

use std::process::Command;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jiff::Timestamp;
use ring::signature::{RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, UnparsedPublicKey};
use serde_json::{Value, json};

use crate::server::{RecordedRequest, Reply};

/// The app's private key. It is PKCS #1, as GitHub's are.
static KEY: LazyLock<Vec<u8>> = LazyLock::new(generate_key);
/// What precedes an RSA key's PKCS #1 form in its PKCS #8 form.
const PKCS8_HEADER_BYTES: usize = 26;
const JWT_LIFETIME_S_MAX: i64 = 600;

/// The GitHub App that every mock of GitHub knows. It is installed on `team/ml` and `team/lib`.
#[derive(Debug)]
pub struct MockApp {
    pub is_installed: bool,
    /// Whether the installation may write statuses and pull requests.
    pub can_write: bool,
    pub token_lifetime_s: i64,
    /// Each token with its expiry in Unix time.
    tokens: Vec<(String, i64)>,
}

impl Default for MockApp {
    fn default() -> Self {
        Self { is_installed: true, can_write: true, token_lifetime_s: 3_600, tokens: Vec::new() }
    }
}

impl MockApp {
    pub const ID: &str = "4711";
    pub const CLIENT_ID: &str = "Iv1.0a1b2c";
    pub(crate) const BOT: &str = "runyard[bot]";

    /// Returns the private key. Needs `openssl`.
    pub fn key_pem() -> String {
        let label = "RSA PRIVATE KEY";
        let lines = Vec::from_iter(KEY.chunks(48).map(|chunk| STANDARD.encode(chunk))).join("\n");
        format!("-----BEGIN {label}-----\n{lines}\n-----END {label}-----\n")
    }

    pub fn revoke_tokens(&mut self) {
        self.tokens.iter_mut().for_each(|(_, expiry)| *expiry = 0);
    }

    pub(crate) fn accepts(&self, token: &str) -> bool {
        let now = Timestamp::now().as_second();
        self.is_installed && self.tokens.iter().any(|(it, expiry)| it == token && now < *expiry)
    }

    /// Answers the request if it is one that needs a JWT.
    pub(crate) fn respond(&mut self, request: &RecordedRequest) -> Option<Reply> {
        let is_lookup = match (request.method.as_str(), request.path.as_str()) {
            ("GET", "/api/v3/repos/team/ml/installation") => true,
            ("POST", "/api/v3/app/installations/7/access_tokens") => false,
            _ => return None,
        };
        let now = Timestamp::now().as_second();
        let Some(claims) = verified_claims(request) else {
            return Some(Reply::error(401, "A JSON web token could not be decoded"));
        };
        let is_current = claims["iat"].as_i64().is_some_and(|issued| issued <= now)
            && claims["exp"]
                .as_i64()
                .is_some_and(|end| (1..=JWT_LIFETIME_S_MAX).contains(&(end - now)));
        let body = request.json();
        let asks_to_write = body["permissions"]["statuses"] == "write";
        let mut names = body["repositories"].as_array().into_iter().flatten();
        let is_in_installation = names.all(|name| name == "ml" || name == "lib");

        Some(if !is_current {
            Reply::error(401, "'Expiration time' claim ('exp') is too far in the future")
        } else if !self.is_installed {
            Reply::error(404, "Not Found")
        } else if is_lookup {
            Reply::json(200, &json!({ "id": 7, "app_slug": "runyard" }))
        } else if !is_in_installation {
            let message = "There is at least one repository that does not exist or is not accessible \
                           to the parent installation.";
            Reply::error(422, message)
        } else if asks_to_write && !self.can_write {
            Reply::error(422, "The permissions requested are not granted to this installation.")
        } else {
            let (token, expiry) =
                (format!("ghs_{}", self.tokens.len()), now + self.token_lifetime_s);
            let expires_at = Timestamp::from_second(expiry).expect("a time").to_string();
            let reply = Reply::json(201, &json!({ "token": token, "expires_at": expires_at }));
            self.tokens.push((token, expiry));
            reply
        })
    }
}

fn generate_key() -> Vec<u8> {
    let args = ["genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];
    let output = Command::new("openssl").args(args).output().expect("openssl starts");
    assert!(output.status.success(), "{output:?}");
    let pem = String::from_utf8_lossy(&output.stdout);
    let encoded: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    STANDARD.decode(encoded).expect("PEM").split_off(PKCS8_HEADER_BYTES)
}

fn verified_claims(request: &RecordedRequest) -> Option<Value> {
    let jwt = request.header("authorization")?.strip_prefix("Bearer ")?;
    let (signed, signature) = jwt.rsplit_once('.')?;
    let key = RsaKeyPair::from_der(&KEY).expect("a valid key");
    let public = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key.public());
    public.verify(signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;

    let parse =
        |part: &str| serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
    let (header, claims) = signed.split_once('.')?;
    let (header, claims) = (parse(header)?, parse(claims)?);
    let issuer = claims["iss"].to_string();
    let is_this_app = matches!(issuer.trim_matches('"'), MockApp::ID | MockApp::CLIENT_ID);
    (header["alg"] == "RS256" && is_this_app).then_some(claims)
}
