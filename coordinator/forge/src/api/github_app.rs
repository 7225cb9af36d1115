//! Logs in as a GitHub App: its private key signs a JSON Web Token (JWT), for which GitHub issues an
//! installation token that lasts an hour.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Method;
use jiff::Timestamp;
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{API_REMEDY, ApiClient, ApiRequest};
use crate::error::ForgeError;

const OPERATION: &str = "log in as the GitHub App";
const KEY_REMEDY: &str = "store the app's .pem file in the secret that --credential names";
/// A poll gives one token to all its git commands, so it must have this long left.
const RENEWAL_MARGIN_S: i64 = 1_800;
/// GitHub refuses a JWT from the future, or one that ends in over ten minutes. These allow for skew.
const JWT_BACKDATING_S: i64 = 60;
const JWT_LIFETIME_S: i64 = 480;

/// An app's login to one repository.
pub(super) struct GitHubApp {
    /// The app ID or the client ID.
    id: String,
    key: RsaKeyPair,
    repository_path: String,
    /// The names of the repositories that a token covers. Without them it would cover the whole
    /// installation, which any branch could then read as submodules.
    scope: BTreeSet<String>,
    /// Sends the requests with the JWT, which have rate limits of their own.
    api: ApiClient,
    session: Mutex<Option<Session>>,
}

struct Session {
    token: String,
    /// In Unix time.
    renew_at_s: i64,
    bot_name: String,
}

#[derive(Deserialize)]
struct InstallationJson {
    id: u64,
    app_slug: String,
}

impl GitHubApp {
    pub(super) fn new(
        api: ApiClient,
        repository_path: &str,
        id: &str,
        key_pem: &str,
        submodules: &[String],
    ) -> Result<Self, ForgeError> {
        let key = match PrivateKeyDer::from_pem_slice(key_pem.as_bytes()) {
            Ok(PrivateKeyDer::Pkcs1(key)) => RsaKeyPair::from_der(key.secret_pkcs1_der()).ok(),
            Ok(PrivateKeyDer::Pkcs8(key)) => RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()).ok(),
            _ => None,
        };
        let key = key.ok_or_else(|| {
            let cause = "the credential is not an RSA private key in PEM format";
            ForgeError::new(OPERATION, cause, KEY_REMEDY).with_status(401)
        })?;
        let own_name = repository_path.rsplit('/').next().map(str::to_owned);
        let scope = submodules.iter().cloned().chain(own_name).collect();
        let (id, repository_path) = (id.to_owned(), repository_path.to_owned());
        Ok(Self { id, key, repository_path, scope, api, session: Mutex::default() })
    }

    /// Returns an installation token, and gets a new one if the last is about to expire.
    pub(super) async fn token(&self) -> Result<String, ForgeError> {
        let now_s = Timestamp::now().as_second();
        let fresh =
            self.lock().as_ref().filter(|it| now_s < it.renew_at_s).map(|it| it.token.clone());
        if let Some(token) = fresh {
            return Ok(token);
        }

        let session = Box::pin(self.log_in(now_s)).await.map_err(login_error)?;
        let token = session.token.clone();
        *self.lock() = Some(session);
        Ok(token)
    }

    pub(super) fn last_token(&self) -> Option<String> {
        self.lock().as_ref().map(|session| session.token.clone())
    }

    pub(super) fn bot_name(&self) -> Option<String> {
        self.lock().as_ref().map(|session| session.bot_name.clone())
    }

    pub(super) fn discard_token(&self) {
        if let Some(session) = self.lock().as_mut() {
            session.renew_at_s = i64::MIN;
        }
    }

    async fn log_in(&self, now_s: i64) -> Result<Session, ForgeError> {
        let jwt = self.jwt(now_s)?;
        // The installation's ID changes when the app is installed again.
        let path = format!("{}/installation", self.repository_path);
        let request = ApiRequest::new(OPERATION, Method::GET, &path);
        let response = self.api.send_with(request, Some(&jwt)).await?;
        let installation: InstallationJson = self.api.parse(OPERATION, &response)?;

        let body = json!({
            "repositories": self.scope,
            "permissions": { "contents": "read", "pull_requests": "write", "statuses": "write" },
        });
        let path = format!("app/installations/{}/access_tokens", installation.id);
        let request = ApiRequest::new(OPERATION, Method::POST, &path).json(&body);
        let response = self.api.send_with(request, Some(&jwt)).await?;

        // The error of a typed parse could quote the token.
        let issued: Value = self.api.parse(OPERATION, &response)?;
        let expiry = issued["expires_at"].as_str().and_then(|text| text.parse::<Timestamp>().ok());
        let (token, expiry) = issued["token"].as_str().zip(expiry).ok_or_else(|| {
            ForgeError::new(OPERATION, "the response has no token or no expiry", API_REMEDY)
        })?;
        Ok(Session {
            token: token.to_owned(),
            renew_at_s: expiry.as_second() - RENEWAL_MARGIN_S,
            bot_name: format!("{}[bot]", installation.app_slug),
        })
    }

    fn jwt(&self, now_s: i64) -> Result<String, ForgeError> {
        let issuer = self.id.parse::<u64>().map_or_else(|_| json!(self.id), Value::from);
        let claims = json!({ "iss": issuer, "iat": now_s - JWT_BACKDATING_S, "exp": now_s + JWT_LIFETIME_S });
        let parts = [json!({ "alg": "RS256", "typ": "JWT" }), claims];
        let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");

        let mut signature = vec![0; self.key.public().modulus_len()];
        self.key
            .sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), signed.as_bytes(), &mut signature)
            .map_err(|_| ForgeError::new(OPERATION, "the private key cannot sign", KEY_REMEDY))?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Session>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Turns every refusal into a 401. Callers would mistake any other status for the response to their
/// own request, and drop a commit status or deny a comment's author.
fn login_error(error: ForgeError) -> ForgeError {
    let scope_remedy = if error.mentions("at least one repository") {
        "install the app on each --app-submodule, and check that no repository was renamed"
    } else {
        "give the app read access to contents and write access to commit statuses and pull requests, \
         and accept that in its installation"
    };
    let remedies = [
        (
            401,
            "check --github-app, the app's private key in --credential, and the coordinator's clock",
        ),
        (
            403,
            "check that the app's installation is not suspended, and allows the coordinator's address",
        ),
        (404, "install the app on the repository, and check --github-app and the repository's URL"),
        (422, scope_remedy),
    ];
    let error = error.permanent_if(false);
    match remedies.into_iter().find(|(status, _)| error.has_status(*status)) {
        Some((_, remedy)) => error.with_status(401).with_remedy(remedy),
        None => error,
    }
}
