//! Obtains the agent's identity: loads the saved one, or joins the cluster with a token.

use std::time::Duration;

use runyard_proto::agent::JoinRequest;
use runyard_proto::agent::enrol_client::EnrolClient;
use runyard_transport::retry::{self, Backoff};
use runyard_transport::{AgentIdentity, AgentKey, ClusterTarget, TrustAnchor, fetch_ca};
use runyard_types::NodeName;
use tonic::{Code, Status};

use crate::config::AgentConfig;
use crate::error::AgentError;
use crate::state_dir::{AgentPaths, PersistedAgentState};

/// Timeout for the join RPC, which may wait for a Raft commit.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The agent's identity and the coordinator addresses to connect to.
#[derive(Debug)]
pub(crate) struct JoinedIdentity {
    pub(crate) identity: AgentIdentity,
    pub(crate) addresses: Vec<String>,
}

/// Loads the saved identity, or joins the cluster with the token to get a new one.
pub(crate) async fn load_or_join(
    config: &AgentConfig,
    paths: &AgentPaths,
    persisted: &mut PersistedAgentState,
) -> Result<JoinedIdentity, AgentError> {
    let path = paths.identity_file();
    if path.exists() {
        let identity = AgentIdentity::load(&path)?;
        record_ca_pins(persisted, &identity);
        check_identity(config, paths, persisted, &identity)?;
        remove_join_key(paths);
        return Ok(JoinedIdentity { addresses: addresses(config, persisted), identity });
    }

    // The routes, keys and captured requests of an earlier membership may be another cluster's.
    let gateway_dir = paths.gateway_dir();
    runyard_gateway::remove_stored_routes(&gateway_dir)
        .map_err(AgentError::io("remove the stored routes in", &gateway_dir))?;
    runyard_gateway::remove_capture_spools(&gateway_dir)
        .map_err(AgentError::io("remove the captured requests in", &gateway_dir))?;

    let identity = join(config, paths, persisted).await?;
    record_ca_pins(persisted, &identity);
    persisted.save(paths)?;
    identity.save(&path)?;
    remove_join_key(paths);
    tracing::info!(node = %identity.node(), "joined");
    Ok(JoinedIdentity { addresses: addresses(config, persisted), identity })
}

/// Removes the temporary join key, which is now part of the identity. If the agent exits just
/// before this, its next start removes the key.
fn remove_join_key(paths: &AgentPaths) {
    let _ = fs_err::remove_file(paths.join_key());
}

/// Adds the identity's CA pins to `persisted`. They are persisted with the next session.
fn record_ca_pins(persisted: &mut PersistedAgentState, identity: &AgentIdentity) {
    persisted.pins.extend(identity.pins().iter().map(ToString::to_string));
}

fn check_identity(
    config: &AgentConfig,
    paths: &AgentPaths,
    persisted: &PersistedAgentState,
    identity: &AgentIdentity,
) -> Result<(), AgentError> {
    if *identity.node() != config.node {
        return Err(AgentError::OtherNode {
            path: paths.root.clone(),
            stored: identity.node().to_string(),
            configured: config.node.to_string(),
        });
    }
    if config
        .join_token
        .as_ref()
        .is_some_and(|token| !persisted.pins.contains(&token.pin.to_string()))
    {
        return Err(AgentError::OtherCluster(paths.root.clone()));
    }
    Ok(())
}

/// Merges the configured and remembered coordinator addresses. The configured ones come first,
/// since the operator knows best.
fn addresses(config: &AgentConfig, persisted: &PersistedAgentState) -> Vec<String> {
    let mut merged = config.addresses.clone();
    merged.extend(
        persisted.addresses.iter().filter(|address| !config.addresses.contains(address)).cloned(),
    );
    merged
}

async fn join(
    config: &AgentConfig,
    paths: &AgentPaths,
    persisted: &mut PersistedAgentState,
) -> Result<AgentIdentity, AgentError> {
    let token = config.join_token.as_ref().ok_or(AgentError::NotJoined)?;
    // This handshake verifies the pin and the next one verifies the CA, so the token is sent only
    // to the right cluster.
    let ca = fetch_ca(&config.addresses, token.pin).await?;
    let channel =
        ClusterTarget::for_user(&config.addresses, TrustAnchor::Ca(ca.clone()))?.connect().await?;

    // Persist the key, so that the token can be reused even if the response is lost and the agent
    // crashes.
    let key = AgentKey::load_or_generate(&paths.join_key())?;
    let request = JoinRequest {
        token_id: token.id.as_str().to_owned(),
        token_secret: token.secret.expose().to_owned(),
        node: config.node.to_string(),
        csr_der: key.signing_request()?.into(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };

    // Joining with the same key is idempotent, so retry if the coordinator is overloaded or the
    // response is lost.
    let response = retry::retry(Backoff::default(), || {
        let (mut enrol, request) = (EnrolClient::new(channel.clone()), request.clone());
        async move { enrol.join(retry::request_with_timeout(request, JOIN_TIMEOUT)).await }
    })
    .await;
    let response = response.map_err(|status| join_error(&status))?;
    let response = response.into_inner();

    if response.ca_der.as_ref() != ca.as_ref() {
        return Err(AgentError::JoinRefused(
            "the CA in the response differs from the one the coordinator presented".into(),
        ));
    }
    let returned_name = NodeName::new(&response.node).ok();
    if returned_name.as_ref() != Some(&config.node) {
        return Err(AgentError::JoinRefused(format!(
            "the coordinator returned a different node name, `{}`",
            response.node
        )));
    }

    persisted.addresses = response.addresses;
    let identity = key.with_certificate(response.certificate_der.to_vec().into(), ca)?;
    let authorities = response.authorities_der.iter().map(|der| der.to_vec().into()).collect();
    Ok(identity.with_trusted_cas(authorities)?)
}

fn join_error(status: &Status) -> AgentError {
    let reason = status.message().to_owned();
    match status.code() {
        Code::AlreadyExists => AgentError::NameTaken(reason),
        _ => AgentError::JoinRefused(reason),
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use runyard_transport::ca::Ca;
    use runyard_transport::token::JoinToken;

    use super::*;
    use crate::state_dir::StateDir;

    #[test]
    fn join_distinguishes_taken_name_from_used_token() {
        let taken = join_error(&Status::already_exists("there is a node `gpu-7` already"));
        assert!(matches!(taken, AgentError::NameTaken(_)), "{taken:?}");
        let used_token_error = join_error(&Status::permission_denied("the join token was used"));
        assert!(matches!(used_token_error, AgentError::JoinRefused(_)), "{used_token_error:?}");
    }

    #[test]
    fn f42_original_join_token_still_identifies_cluster_after_ca_rotation() {
        let new_ca = || Ca::create("test", SystemTime::now()).expect("a CA");
        let (old, new, other) = (new_ca(), new_ca(), new_ca());
        let folder = tempfile::tempdir().expect("a folder");
        let dir = StateDir::open(folder.path()).expect("free");
        let node: NodeName = "gpu-7".parse().expect("a name");
        let key = AgentKey::generate().expect("a key");
        let request = key.signing_request().expect("a request");
        let signed = new.sign_agent(&request, &node, SystemTime::now()).expect("signed");
        let identity = key.with_certificate(signed.certificate, old.certificate().clone());
        let mut memory = PersistedAgentState::load(&dir.paths).expect("a beginning");
        let identity = identity.expect("it fits");
        record_ca_pins(&mut memory, &identity);
        let identity =
            identity.with_trusted_cas(vec![new.certificate().clone()]).expect("a certificate");
        record_ca_pins(&mut memory, &identity);
        let mut config = AgentConfig::new(folder.path().into(), Vec::new(), node);
        for (ca, is_known) in [(&old, true), (&new, true), (&other, false)] {
            config.join_token = Some(JoinToken::generate(ca.pin()));
            let checked = check_identity(&config, &dir.paths, &memory, &identity);
            assert_eq!(checked.is_ok(), is_known, "{checked:?}");
        }
    }
}
