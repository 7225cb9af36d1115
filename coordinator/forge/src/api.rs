//! Sends authenticated requests to one forge, and turns failed responses into errors.

mod github_app;

use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use url::Url;

use self::github_app::GitHubApp;
use crate::error::ForgeError;
use crate::model::ForgeKind;
use crate::rate_limit::{TokenRateLimiter, rate_limit_wait};
use crate::text::redacted_excerpt;
use crate::transport::{self, HttpResponse, NETWORK_REMEDY};

/// A renamed repository answers with one redirect.
const REDIRECTS_MAX: usize = 3;

pub(crate) const API_REMEDY: &str = "check the repository's URL, --forge and --api";
const REDIRECT_REMEDY: &str = "if the repository was renamed or moved, give its new URL with \
     `runyard repos set NAME --url URL`; otherwise check --api";

pub(crate) struct ApiClient {
    pub(crate) kind: ForgeKind,
    base: Url,
    token: Option<String>,
    /// Supplies the tokens instead of `token`.
    app: Option<Box<GitHubApp>>,
    rate_limiter: TokenRateLimiter,
}

/// One API call. `operation` completes "failed to …", and `path` is relative to the API's URL.
#[derive(Clone)]
pub(crate) struct ApiRequest<'a> {
    operation: &'a str,
    method: Method,
    path: &'a str,
    body: Option<&'a Value>,
    etag: Option<HeaderValue>,
}

impl<'a> ApiRequest<'a> {
    pub(crate) fn new(operation: &'a str, method: Method, path: &'a str) -> Self {
        Self { operation, method, path, body: None, etag: None }
    }

    pub(crate) fn json(self, body: &'a Value) -> Self {
        Self { body: Some(body), ..self }
    }

    pub(crate) fn if_none_match(self, etag: Option<HeaderValue>) -> Self {
        Self { etag, ..self }
    }
}

impl ApiClient {
    /// Creates a client. See [`token_of`] for the forms of `credential`.
    pub(crate) fn new(
        kind: ForgeKind,
        base: Url,
        credential: Option<&str>,
    ) -> Result<Self, ForgeError> {
        let token = credential.map(token_of).filter(|token| !token.is_empty());
        let rate_limiter = TokenRateLimiter::new(&base, token);
        let client = Self { kind, base, token: token.map(str::to_owned), app: None, rate_limiter };
        client.headers(token)?;
        Ok(client)
    }

    /// Creates a client that logs in to the repository at `repository_path` as a GitHub App.
    pub(crate) fn for_github_app(
        base: &Url,
        repository_path: &str,
        id: &str,
        key_pem: &str,
        submodules: &[String],
    ) -> Result<Self, ForgeError> {
        let client = |limited_path: &str| Self {
            kind: ForgeKind::GitHub,
            base: base.clone(),
            token: None,
            app: None,
            rate_limiter: TokenRateLimiter::new(base, Some(&format!("{limited_path} {key_pem}"))),
        };
        let app =
            GitHubApp::new(client(repository_path), repository_path, id, key_pem, submodules)?;
        // All tokens of an installation share its limits, and an owner has one installation.
        let owner_path = repository_path.rsplit_once('/').map_or("", |(owner, _)| owner);
        Ok(Self { app: Some(Box::new(app)), ..client(owner_path) })
    }

    /// Returns the fixed token, or a current one of the GitHub App.
    pub(crate) async fn token(&self) -> Result<Option<String>, ForgeError> {
        match &self.app {
            Some(app) => app.token().await.map(Some),
            None => Ok(self.token.clone()),
        }
    }

    pub(crate) fn discard_app_token(&self) {
        if let Some(app) = &self.app {
            app.discard_token();
        }
    }

    /// Returns the author of the GitHub App's comments, once it has logged in.
    pub(crate) fn bot_name(&self) -> Option<String> {
        self.app.as_ref()?.bot_name()
    }

    fn headers(&self, token: Option<&str>) -> Result<HeaderMap, ForgeError> {
        let mut headers = HeaderMap::new();
        let accept = match self.kind {
            ForgeKind::GitHub => "application/vnd.github+json",
            ForgeKind::GitLab | ForgeKind::Gitea => "application/json",
        };
        headers.insert("accept", HeaderValue::from_static(accept));

        if let Some(token) = token {
            let scheme = if self.kind == ForgeKind::Gitea { "token" } else { "Bearer" };
            let mut value = HeaderValue::try_from(format!("{scheme} {token}")).map_err(|_| {
                let cause = "it contains a line break or another control character";
                ForgeError::new(
                    "use the credential",
                    cause,
                    "set the secret to TOKEN or USER:TOKEN",
                )
            })?;
            value.set_sensitive(true);
            headers.insert("authorization", value);
        }
        Ok(headers)
    }

    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        operation: &str,
        path: &str,
    ) -> Result<T, ForgeError> {
        self.parse(operation, &self.send(ApiRequest::new(operation, Method::GET, path)).await?)
    }

    /// Sends the request and returns its successful response, or the 304 for a matching ETag.
    pub(crate) async fn send(&self, request: ApiRequest<'_>) -> Result<HttpResponse, ForgeError> {
        let token = self.token().await?;
        match Box::pin(self.send_with(request.clone(), token.as_deref())).await {
            // An installation token can be revoked before it expires.
            Err(error) if self.app.is_some() && error.has_status(401) => self.discard_app_token(),
            result => return result,
        }
        let token = self.token().await?;
        Box::pin(self.send_with(request, token.as_deref())).await
    }

    async fn send_with(
        &self,
        request: ApiRequest<'_>,
        token: Option<&str>,
    ) -> Result<HttpResponse, ForgeError> {
        let ApiRequest { operation, method, path, body, etag } = request;
        let mut url = Url::parse(&format!("{}/{path}", self.base.as_str().trim_end_matches('/')))
            .map_err(|error| ForgeError::new(operation, error.to_string(), API_REMEDY))?;
        let mut headers = self.headers(token)?;
        headers.extend(etag.map(|etag| (http::header::IF_NONE_MATCH, etag)));
        self.admit(operation, &method)?;

        let mut redirects = 0;
        loop {
            let body = body.map(Value::to_string);
            let response = transport::send(method.clone(), url.clone(), headers.clone(), body)
                .await
                .map_err(|cause| {
                    let cause = format!("{}: {cause}", self.base.origin().ascii_serialization());
                    ForgeError::new(operation, cause, NETWORK_REMEDY)
                })?;

            if response.status.is_success() || response.status == StatusCode::NOT_MODIFIED {
                return Ok(response);
            }
            match redirect_target(&method, &url, &response) {
                Some(target) if redirects < REDIRECTS_MAX => url = target,
                _ => return Err(self.response_error(operation, &response, token)),
            }
            redirects += 1;
        }
    }

    pub(crate) fn parse<T: DeserializeOwned>(
        &self,
        operation: &str,
        response: &HttpResponse,
    ) -> Result<T, ForgeError> {
        serde_json::from_slice(&response.body).map_err(|error| {
            let app_token = self.app.as_ref().and_then(|app| app.last_token());
            let error = redacted_excerpt(
                &error.to_string(),
                app_token.as_deref().or(self.token.as_deref()),
            );
            let cause = format!("the response is not from {}'s API ({error})", self.kind);
            ForgeError::new(operation, cause, API_REMEDY)
        })
    }

    fn admit(&self, operation: &str, method: &Method) -> Result<(), ForgeError> {
        let is_limited_write = self.kind == ForgeKind::GitHub && method != Method::GET;
        self.rate_limiter.admit(is_limited_write).map_err(|wait| {
            let seconds = wait.as_secs() + 1;
            let cause = format!("{}'s rate limit allows no request for {seconds}s", self.kind);
            ForgeError::rate_limited(operation, cause, wait)
        })
    }

    fn response_error(
        &self,
        operation: &str,
        response: &HttpResponse,
        token: Option<&str>,
    ) -> ForgeError {
        let mut cause = format!("{} answered {}", self.kind, response.status);
        let message = redacted_excerpt(&error_message(response), token);
        if !message.is_empty() {
            cause = format!("{cause}: {message}");
        }

        if let Some(wait) = rate_limit_wait(response) {
            self.rate_limiter.pause(wait);
            return ForgeError::rate_limited(operation, cause, wait);
        }

        let status = response.status.as_u16();
        let (remedy, is_permanent) = match status {
            300..=399 => (REDIRECT_REMEDY, false),
            401 | 403 | 404 if token.is_none() => {
                ("check the repository's URL, and give it a token with --credential", false)
            }
            401 => ("the token is wrong or has expired; store a new one in its secret", false),
            403 if message.contains("is locked") => ("unlock the conversation", true),
            403 => (permission_remedy(self.kind), false),
            // Forges also answer 404 for a repository that the token may not see.
            404 => ("check the repository's URL and --api, and the token's access to it", false),
            400 if self.kind == ForgeKind::GitLab && is_gitlab_server_fault(response) => {
                ("wait for the forge to recover", false)
            }
            400 | 410 | 413 | 422 => ("correct the cause that the forge names", true),
            500.. | 408 | 409 => ("wait for the forge to recover", false),
            _ => (API_REMEDY, false),
        };
        ForgeError::new(operation, cause, remedy).with_status(status).permanent_if(is_permanent)
    }
}

/// Returns the token in `TOKEN`, `USER:TOKEN`, `TOKEN:x-oauth-basic` or `TOKEN:`. Only git needs a user.
fn token_of(credential: &str) -> &str {
    match credential.trim().split_once(':') {
        Some((token, "" | "x-oauth-basic") | (_, token)) => token.trim(),
        None => credential.trim(),
    }
}

/// Returns whether a 400 reports an exception, such as a database timeout, as GitLab does while it
/// stores a status. An invalid request has an `error`, a message for each field, or one that starts
/// with the status code.
fn is_gitlab_server_fault(response: &HttpResponse) -> bool {
    let json = serde_json::from_slice::<Value>(&response.body).unwrap_or_default();
    json["message"].as_str().is_some_and(|message| !message.starts_with("400"))
}

/// Returns the target of a redirect that keeps the method and the origin, and so the token safe.
fn redirect_target(method: &Method, url: &Url, response: &HttpResponse) -> Option<Url> {
    let keeps_method = match response.status.as_u16() {
        301..=303 => method == Method::GET,
        307 | 308 => true,
        _ => false,
    };
    let target = url.join(response.header("location")?).ok()?;
    (keeps_method && target.origin() == url.origin()).then_some(target)
}

/// Returns the explanation in a failed response. An HTML page has none worth quoting.
fn error_message(response: &HttpResponse) -> String {
    let Ok(json) = serde_json::from_slice::<Value>(&response.body) else {
        let text = String::from_utf8_lossy(&response.body);
        return if text.trim_start().starts_with('<') { String::new() } else { text.into_owned() };
    };

    let parts = ["message", "error", "error_description", "errors"].map(|key| match &json[key] {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        value => Some(value.to_string()),
    });
    parts.into_iter().flatten().collect::<Vec<_>>().join(": ")
}

fn permission_remedy(kind: ForgeKind) -> &'static str {
    match kind {
        ForgeKind::GitHub => "give the token write access to commit statuses and pull requests",
        ForgeKind::GitLab => {
            "give the token the api scope and the Developer role, or Maintainer for protected \
             branches"
        }
        ForgeKind::Gitea => {
            "give the token the scopes write:repository, write:issue and read:user, and its user \
             write access"
        }
    }
}
