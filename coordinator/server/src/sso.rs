//! Single sign-on: what its settings' RPCs and a browser's login share.

use runyard_encryption::decrypt_client_secret;
use runyard_oidc::{ClientSettings, Provider};
use runyard_requests::grpc_status::internal;
use runyard_state::State;
use runyard_state::entity::SsoSettings;
use tonic::Status;

use crate::context::ServerContext;

/// Where a browser begins a login.
pub(crate) const START_PATH: &str = "/sso/start";
/// Where the provider sends the browser back.
pub(crate) const CALLBACK_PATH: &str = "/sso/callback";

pub(crate) fn start_url(settings: &SsoSettings) -> String {
    format!("{}{START_PATH}", settings.url)
}

pub(crate) fn redirect_url(settings: &SsoSettings) -> String {
    format!("{}{CALLBACK_PATH}", settings.url)
}

/// Returns the form in which addresses and domains are compared. Unicode's rules would make different
/// addresses equal, such as one with the Kelvin sign and one with a `k`.
pub(crate) fn fold_case(text: &str) -> String {
    text.to_ascii_lowercase()
}

/// Decrypts the client secret, if `settings` have one.
pub(crate) fn client_secret(
    ctx: &ServerContext,
    state: &State,
    settings: &SsoSettings,
) -> Result<Option<String>, Status> {
    let Some(secret) = &settings.client_secret else { return Ok(None) };
    let key = ctx.identity.encryption_key_for_state(state).map_err(|error| internal(&error))?;
    decrypt_client_secret(&key, secret).map(Some).ok_or_else(|| {
        Status::failed_precondition(
            "failed to decrypt the client secret; an admin must set it again with `runyard sso set \
             --client-secret-stdin`",
        )
    })
}

/// Reads the provider's current endpoints and keys.
pub(crate) async fn discover(
    settings: &SsoSettings,
    client_secret: Option<String>,
) -> Result<Provider, Status> {
    let client = ClientSettings {
        issuer: settings.issuer.clone(),
        client_id: settings.client_id.clone(),
        client_secret,
        redirect_url: redirect_url(settings),
    };
    // Not `Unavailable`, which clients take for a change of leader and retry.
    let provider = Box::pin(Provider::discover(client)).await;
    provider.map_err(|error| Status::failed_precondition(error.to_string()))
}
