//! Discovery, and the two halves of a login.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{ACCEPT, AUTHORIZATION};
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreIdToken, CoreProviderMetadata,
};
use openidconnect::{
    AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, DiscoveryError,
    EndpointMaybeSet, EndpointNotSet, EndpointSet, IssuerUrl, OAuth2TokenResponse as _,
    PkceCodeChallenge, RedirectUrl, RequestTokenError, Scope,
};
use serde_json::Value;

use crate::claims::{Identity, WantedClaims};
use crate::error::{OidcError, with_causes};
use crate::secret::LoginSecret;
use crate::transport::{self, HttpClient, parse_secure_url};

/// The longest subject that OpenID Connect allows.
const SUBJECT_BYTES_MAX: usize = 255;

type DiscoveredClient = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// How the coordinator is registered with a provider.
#[derive(Clone)]
pub struct ClientSettings {
    pub issuer: String,
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret: Option<String>,
    pub redirect_url: String,
}

impl fmt::Debug for ClientSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClientSettings({}, {})", self.issuer, self.client_id)
    }
}

/// A provider with the endpoints and keys that it has just published.
#[derive(Debug)]
pub struct Provider {
    client: Box<DiscoveredClient>,
    offered_scopes: Vec<String>,
}

impl Provider {
    /// Reads the provider's discovery document and its keys.
    pub async fn discover(settings: ClientSettings) -> Result<Self, OidcError> {
        let ClientSettings { issuer, client_id, client_secret, redirect_url } = settings;
        let invalid_url = |error| OidcError::Provider(format!("invalid URL: {error}"));
        parse_secure_url(&issuer)?;
        let issuer_url = IssuerUrl::new(issuer.clone()).map_err(invalid_url)?;
        let redirect_url = RedirectUrl::new(redirect_url).map_err(invalid_url)?;

        let metadata = CoreProviderMetadata::discover_async(issuer_url, &HttpClient).await;
        let metadata = metadata.map_err(|error| match error {
            DiscoveryError::Request(cause) => cause,
            other if with_causes(&other).contains("{tenantid}") => OidcError::Provider(format!(
                "{issuer} stands for all tenants of Entra ID; use the issuer with your tenant's ID, such as \
                 https://login.microsoftonline.com/TENANT_ID/v2.0"
            )),
            other => OidcError::Provider(format!(
                "failed to discover the identity provider {issuer}: {}; the issuer must be exactly the `issuer` \
                 in the provider's /.well-known/openid-configuration",
                with_causes(&other)
            )),
        })?;
        parse_secure_url(metadata.authorization_endpoint().as_str())?;

        let offered_scopes = metadata.scopes_supported().into_iter().flatten();
        let offered_scopes = offered_scopes.map(|scope| scope.as_str().to_owned()).collect();
        let auth_type = match metadata.token_endpoint_auth_methods_supported() {
            Some(methods) if !methods.contains(&CoreClientAuthMethod::ClientSecretBasic) => {
                AuthType::RequestBody
            }
            _ => AuthType::BasicAuth,
        };
        let client_secret = client_secret.map(ClientSecret::new);
        let client =
            CoreClient::from_provider_metadata(metadata, ClientId::new(client_id), client_secret);
        let client = Box::new(client.set_redirect_uri(redirect_url).set_auth_type(auth_type));
        Ok(Self { client, offered_scopes })
    }

    /// Returns whether the discovery document lists `scope`.
    pub fn offers_scope(&self, scope: &str) -> bool {
        self.offered_scopes.iter().any(|offered| offered == scope)
    }

    /// Returns the provider's page to which the browser goes. The scope `openid` is always requested.
    pub fn login_url(&self, secret: LoginSecret<'_>, scopes: &[String]) -> String {
        let (state, nonce) = (CsrfToken::new(secret.state()), secret.nonce());
        let challenge = PkceCodeChallenge::from_code_verifier_sha256(&secret.pkce_verifier());
        let flow = CoreAuthenticationFlow::AuthorizationCode;

        let request = self.client.authorize_url(flow, move || state, move || nonce);
        let request = request.add_scopes(scopes.iter().cloned().map(Scope::new));
        let (url, ..) = request.set_pkce_challenge(challenge).url();
        url.into()
    }

    /// Exchanges the code that the browser brought back. What the ID token lacks is read from the
    /// userinfo endpoint. The caller has compared the `state` parameter with that of `secret`.
    pub async fn identify(
        &self,
        secret: LoginSecret<'_>,
        code: &str,
        wanted: WantedClaims<'_>,
    ) -> Result<Identity, OidcError> {
        let request = self.client.exchange_code(AuthorizationCode::new(code.to_owned()));
        let request = request.map_err(|error| OidcError::Provider(with_causes(&error)))?;
        let request = request.set_pkce_verifier(secret.pkce_verifier());
        let response = request.request_async(&HttpClient).await.map_err(|error| match error {
            RequestTokenError::Request(cause) => cause,
            RequestTokenError::ServerResponse(refusal) => OidcError::Rejected(format!(
                "the identity provider refused the login's code ({refusal}); a code works once, so log in again, \
                 and if that fails, ask an admin to check the client secret"
            )),
            other => OidcError::Provider(format!(
                "failed to read the identity provider's tokens: {}",
                with_causes(&other)
            )),
        })?;
        let id_token = response.extra_fields().id_token().ok_or_else(|| {
            let cause = "the identity provider sent no ID token";
            OidcError::Provider(format!("{cause}; plain OAuth, such as GitHub's, is not enough"))
        })?;
        let (subject, id_claims) = self.verify(id_token, secret)?;

        let userinfo = if wanted.needs_userinfo(&id_claims)? {
            self.userinfo(response.access_token().secret(), &subject).await?
        } else {
            Value::Null
        };
        Identity::from_claims(subject, &id_claims, &userinfo, wanted.groups)
    }

    /// Checks the signature, issuer, audience, expiry and nonce. Returns the subject and all claims.
    fn verify(
        &self,
        id_token: &CoreIdToken,
        secret: LoginSecret<'_>,
    ) -> Result<(String, Value), OidcError> {
        let invalid = |cause: &str| {
            OidcError::Rejected(format!(
                "the identity provider's ID token is not valid: {cause}; log in again, and if that fails, ask an \
                 admin to check the client ID and the coordinator's clock"
            ))
        };

        let verifier = self.client.id_token_verifier().set_other_audience_verifier_fn(|_| true);
        let verified = id_token.claims(&verifier, &secret.nonce());
        let verified = verified.map_err(|error| invalid(&with_causes(&error)))?;
        // Some providers add audiences. The token must then say that it was issued to this client.
        let is_for_this_client = match verified.authorized_party() {
            Some(party) => party == self.client.client_id(),
            None => verified.audiences().len() == 1,
        };
        if !is_for_this_client {
            return Err(invalid("it was issued to another client"));
        }
        let subject = verified.subject().as_str();
        if !(1..=SUBJECT_BYTES_MAX).contains(&subject.len()) {
            return Err(invalid("its subject is empty or too long"));
        }

        // The typed claims omit the groups, whose name is a setting.
        let compact = id_token.to_string();
        let payload = compact.split('.').nth(1).and_then(|it| URL_SAFE_NO_PAD.decode(it).ok());
        let all_claims = payload.and_then(|payload| serde_json::from_slice(&payload).ok());
        Ok((subject.to_owned(), all_claims.ok_or_else(|| invalid("its claims are not JSON"))?))
    }

    /// Returns the claims of the userinfo endpoint, or `null` if the provider has none.
    async fn userinfo(&self, access_token: &str, subject: &str) -> Result<Value, OidcError> {
        let Some(url) = self.client.user_info_url() else { return Ok(Value::Null) };
        let failed = |cause: &str| {
            OidcError::Provider(format!(
                "failed to read the user's claims from {}: {cause}; try again, or ask an admin to put them into \
                 the ID token",
                url.as_str()
            ))
        };

        let request = http::Request::get(url.as_str())
            .header(ACCEPT, "application/json")
            .header(AUTHORIZATION, format!("Bearer {access_token}"))
            .body(Vec::new());
        let response = transport::send(request.map_err(|it| failed(&it.to_string()))?).await?;
        if !response.status().is_success() {
            return Err(failed(&format!("HTTP {}", response.status())));
        }

        let userinfo: Value = serde_json::from_slice(response.body())
            .map_err(|_| failed("the answer is not JSON"))?;
        if userinfo["sub"] != subject {
            return Err(failed("the answer is about another user"));
        }
        Ok(userinfo)
    }
}
