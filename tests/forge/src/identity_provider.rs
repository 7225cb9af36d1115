//! A mock OpenID Connect provider with one confidential client. It requires PKCE.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::identity_vendors::{MockAccount, MockVendor};
use crate::server::{LoopbackServer, RecordedRequest, Reply};

/// A provider on loopback, which listens until it is dropped.
#[derive(Debug)]
pub struct MockIdentityProvider {
    server: LoopbackServer,
    state: Arc<Mutex<ProviderState>>,
}

#[derive(Debug)]
struct ProviderState {
    key: EcdsaKeyPair,
    /// The PKCE challenge and the ID token's claims of each code. A code is its index, and is taken by its use.
    codes: Vec<Option<(String, Value)>>,
    userinfo: Value,
    vendor: Option<MockVendor>,
}

impl MockIdentityProvider {
    pub const CLIENT_ID: &str = "runyard";
    pub const CLIENT_SECRET: &str = "the-client-secret";

    pub fn start() -> Self {
        let userinfo = json!({ "sub": "1" });
        let state =
            ProviderState { key: generate_key(), codes: Vec::new(), userinfo, vendor: None };
        let state = Arc::new(Mutex::new(state));
        let served = Arc::clone(&state);
        let server = LoopbackServer::start(move |request| {
            served.lock().expect("the mock has not panicked").respond(&request)
        });
        Self { server, state }
    }

    /// Starts a provider for [`Self::approve_account`].
    pub fn imitating(vendor: MockVendor) -> Self {
        let provider = Self::start();
        provider.lock().vendor = Some(vendor);
        provider
    }

    pub fn issuer(&self) -> String {
        self.server.origin.clone()
    }

    /// Acts as the user on the page `login_url`, and returns the URL to which the browser is sent back.
    /// `claims` replace those of a valid ID token for the subject `1`.
    pub fn approve(&self, login_url: &str, claims: Value) -> String {
        let prefix = format!("{}/authorize?", self.issuer());
        let query = parse_form(login_url.strip_prefix(&prefix).expect("the login page").as_bytes());
        assert_eq!(query["client_id"], Self::CLIENT_ID);
        assert_eq!(query["code_challenge_method"], "S256");

        let mut id_claims = json!({
            "iss": self.issuer(), "aud": Self::CLIENT_ID, "sub": "1", "nonce": query["nonce"],
            "iat": 0, "exp": 99_999_999_999_u64,
        });
        let Value::Object(claims) = claims else { panic!("the claims must be an object") };
        id_claims.as_object_mut().expect("an object").extend(claims);

        let mut state = self.lock();
        let code = state.codes.len();
        state.codes.push(Some((query["code_challenge"].clone(), id_claims)));
        format!("{}?state={}&code={code}", query["redirect_uri"], query["state"])
    }

    /// Like [`Self::approve`], with the claims that the vendor sends for `account`.
    pub fn approve_account(&self, login_url: &str, account: MockAccount<'_>) -> String {
        let vendor = self.lock().vendor.expect("the mock imitates a vendor");
        let query = parse_form(login_url.split_once('?').expect("a query").1.as_bytes());
        let scopes = Vec::from_iter(query["scope"].split(' '));
        let offered: &[&str] = vendor.scopes();
        assert!(scopes.iter().all(|scope| offered.contains(scope)), "invalid_scope");
        assert!(scopes.contains(&"email"), "the address needs its scope");

        let (id_claims, userinfo) = vendor.claims(account, &scopes);
        self.set_userinfo(userinfo);
        self.approve(login_url, id_claims)
    }

    /// Signs with a new key, and publishes only that one.
    pub fn rotate_key(&self) {
        self.lock().key = generate_key();
    }

    pub fn set_userinfo(&self, claims: Value) {
        self.lock().userinfo = claims;
    }

    fn lock(&self) -> MutexGuard<'_, ProviderState> {
        self.state.lock().expect("the mock has not panicked")
    }
}

impl ProviderState {
    fn respond(&mut self, request: &RecordedRequest) -> Reply {
        let issuer = format!("http://{}", request.header("host").unwrap_or_default());
        let is_for_all_tenants =
            self.vendor == Some(MockVendor::Entra) && request.path.starts_with("/common/");
        let published_issuer =
            if is_for_all_tenants { format!("{issuer}/{{tenantid}}/v2.0") } else { issuer.clone() };
        let body = match request.path.as_str() {
            path if path.ends_with("/.well-known/openid-configuration") => json!({
                "issuer": published_issuer,
                "scopes_supported": self.vendor.map(MockVendor::scopes).unwrap_or_default(),
                "authorization_endpoint": format!("{issuer}/authorize"),
                "token_endpoint": format!("{issuer}/token"),
                "userinfo_endpoint": format!("{issuer}/userinfo"),
                "jwks_uri": format!("{issuer}/keys"),
                "response_types_supported": ["code"],
                "subject_types_supported": ["public"],
                "id_token_signing_alg_values_supported": ["ES256"],
            }),
            "/keys" => {
                // The first byte says that the point is not compressed.
                let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
                let (x, y) = (URL_SAFE_NO_PAD.encode(x), URL_SAFE_NO_PAD.encode(y));
                json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": x, "y": y }] })
            }
            "/token" => return self.exchange_code(request),
            "/userinfo" => self.userinfo.clone(),
            _ => return Reply::error(404, "not found"),
        };
        Reply::json(200, &body)
    }

    fn exchange_code(&mut self, request: &RecordedRequest) -> Reply {
        let credentials = [MockIdentityProvider::CLIENT_ID, MockIdentityProvider::CLIENT_SECRET];
        let authorization = format!("Basic {}", STANDARD.encode(credentials.join(":")));
        if request.header("authorization") != Some(authorization.as_str()) {
            return Reply::json(401, &json!({ "error": "invalid_client" }));
        }

        let form = parse_form(&request.body);
        let presented = URL_SAFE_NO_PAD.encode(digest(&SHA256, form["code_verifier"].as_bytes()));
        let index = form["code"].parse::<usize>().ok();
        let granted = index.and_then(|index| self.codes.get_mut(index)?.take());
        let Some((_, claims)) = granted.filter(|(challenge, _)| *challenge == presented) else {
            return Reply::json(400, &json!({ "error": "invalid_grant" }));
        };

        let parts = [json!({ "alg": "ES256" }), claims];
        let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes()).expect("it signs");
        let id_token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature));
        Reply::json(
            200,
            &json!({ "access_token": "a", "token_type": "Bearer", "id_token": id_token }),
        )
    }
}

fn parse_form(form: &[u8]) -> BTreeMap<String, String> {
    url::form_urlencoded::parse(form).into_owned().collect()
}

fn generate_key() -> EcdsaKeyPair {
    let random = SystemRandom::new();
    let document = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("random bytes");
    EcdsaKeyPair::from_pkcs8(&ES256, document.as_ref(), &random).expect("a valid key")
}
