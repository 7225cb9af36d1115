//! F42: tests of certificates that are expired, not yet valid, or replaced while the server runs.

use std::time::{Duration, SystemTime};

use runyard_transport::ca::{CA_LIFETIME, Ca};
use runyard_transport::retry::is_cert_time_error;
use runyard_transport::{
    AgentIdentity, Audience, ClusterTarget, DialError, TlsIdentity, TrustAnchor, connect_agent,
    connect_user,
};
use rustls::pki_types::CertificateDer;

use crate::common::{Group, who};

const DAY: Duration = Duration::from_secs(86_400);

#[tokio::test]
async fn f42_expired_or_not_yet_valid_agent_certificate_connects_as_expired() {
    let group = Group::start().await;
    let expired = group.agent_at("gpu-7", SystemTime::now() - 31 * DAY);
    let channel = connect_agent(&group.addresses(), &expired).await.expect("connected");
    assert_eq!(who(channel).await.expect("answered"), "expired agent gpu-7");

    // The issuer's clock was ahead.
    let future = group.agent_at("gpu-7", SystemTime::now() + 2 * DAY);
    let channel = connect_agent(&group.addresses(), &future).await.expect("connected");
    assert_eq!(who(channel).await.expect("answered"), "expired agent gpu-7");
    let ahead = group.agent_at("gpu-7", SystemTime::now() + DAY / 2);
    let channel = connect_agent(&group.addresses(), &ahead).await.expect("connected");
    assert_eq!(who(channel).await.expect("answered"), "agent gpu-7", "by half a day");
}

#[tokio::test]
async fn f42_expired_certificate_from_foreign_ca_is_rejected() {
    let group = Group::start().await;
    let other = Ca::create("test", SystemTime::now()).expect("a CA");
    let stranger = crate::common::agent_of(&other, "gpu-7", SystemTime::now() - 31 * DAY);
    // Make the foreign agent trust this server, so that the rejection must come from the server.
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("identity.pem");
    stranger.save(&path).expect("saved");
    let text = fs_err::read_to_string(&path).expect("read");
    let theirs = runyard_transport::certificate_to_pem(other.certificate());
    let ours = runyard_transport::certificate_to_pem(group.ca.certificate());
    runyard_transport::write_secret(&path, &text.replace(&theirs, &ours)).expect("written");
    let stranger = runyard_transport::AgentIdentity::load(&path).expect("loaded");
    let refused = match connect_agent(&group.addresses(), &stranger).await {
        Ok(channel) => who(channel).await.is_err(),
        Err(_) => true,
    };
    assert!(refused);
}

#[tokio::test]
async fn f42_an_expired_server_is_refused() {
    let ca = Ca::create("test", SystemTime::now() - 500 * DAY).expect("a CA");
    let old = ca.issue_server(&[], SystemTime::now() - 400 * DAY).expect("issued");
    let group = Group::with(ca, Audience::UsersAndAgents, &old).await;
    let refused = connect_user(&group.addresses(), TrustAnchor::Pin(group.ca.pin())).await;
    assert!(matches!(refused, Err(DialError::Clock { .. })), "{refused:?}");
    // Replace the certificate without a restart.
    let new = group.ca.issue_server(&[], SystemTime::now()).expect("issued");
    group.reloader.replace_identity(&new).expect("replaced");
    connect_user(&group.addresses(), TrustAnchor::Pin(group.ca.pin())).await.expect("connected");
}

#[tokio::test]
async fn f42_expired_ca_is_still_trusted_by_clients_configured_with_it() {
    let ca = Ca::create("test", SystemTime::now() - CA_LIFETIME - DAY).expect("a CA");
    let shown = ca.issue_server(&[], SystemTime::now()).expect("issued");
    let group = Group::with(ca, Audience::UsersAndAgents, &shown).await;
    for trust in [TrustAnchor::Pin(group.ca.pin()), TrustAnchor::Ca(group.ca.certificate().clone())]
    {
        connect_user(&group.addresses(), trust).await.expect("connected");
    }
    let agent = group.agent("gpu-7");
    let channel = connect_agent(&group.addresses(), &agent).await.expect("connected");
    assert_eq!(who(channel).await.expect("answered"), "agent gpu-7");
}

#[tokio::test]
async fn f21_not_yet_valid_certificate_error_shows_validity_and_current_time() {
    let group = Group::start().await;
    let ahead = group.ca.issue_server(&[], SystemTime::now() + 3 * DAY).expect("issued");
    group.reloader.replace_identity(&ahead).expect("replaced");
    let refused = connect_user(&group.addresses(), TrustAnchor::Pin(group.ca.pin())).await;
    let said = refused.expect_err("it is not good yet").to_string();
    let times: Vec<&str> = said.split([' ', ',', ';']).filter(|word| word.ends_with('Z')).collect();
    let [from, now] = times[..] else { panic!("{said}") };
    // RFC 3339 timestamps sort chronologically.
    assert!(
        from > now && said.contains(&format!("valid from {from}, but the local time is ")),
        "{said}"
    );
}

#[tokio::test]
async fn f21_peers_detect_clock_skew_whichever_side_rejects_the_certificate() {
    let now = SystemTime::now();
    let ca = Ca::create("test", now).expect("a CA");
    let shown = ca.issue_peer(1, now).expect("issued");
    let group = Group::with(ca, Audience::Peers, &shown).await;
    let call = async |caller: &TlsIdentity| {
        who(ClusterTarget::for_peer(&group.addresses(), caller).expect("usable").lazy_channel())
            .await
    };
    let right = group.ca.issue_peer(2, now).expect("issued");
    assert_eq!(call(&right).await.expect("answered"), "peer 2");
    let ahead = group.ca.issue_peer(2, now + 3 * DAY).expect("issued");
    // The server closes the connection at once, so its TLS alert may be lost. Retry, as
    // coordinators do.
    let mut refusals = Vec::new();
    while !refusals.iter().any(is_cert_time_error) {
        assert!(refusals.len() < 50, "{refusals:?}");
        refusals.push(call(&ahead).await.expect_err("it is not good yet"));
    }
    group.reloader.replace_identity(&ahead).expect("replaced");
    let refusal = call(&right).await.expect_err("it is not good yet");
    assert!(is_cert_time_error(&refusal), "{refusal:?}");
}

#[tokio::test]
async fn f42_two_cas_overlap_without_a_gap() {
    let group = Group::start().await;
    let now = SystemTime::now();
    let next = Ca::create("test", now).expect("a CA");
    let both = vec![group.ca.certificate().clone(), next.certificate().clone()];
    let trusting =
        |agent: AgentIdentity| agent.with_trusted_cas(both.clone()).expect("certificates");
    let behind = group.agent("behind");
    let old = trusting(group.agent("old"));
    let new = trusting(crate::common::agent_of(&next, "new", now));
    let is_let_in =
        async |agent: &AgentIdentity| match connect_agent(&group.addresses(), agent).await {
            Ok(channel) => who(channel).await.is_ok(),
            Err(_) => false,
        };
    let show = |identity: TlsIdentity, client_roots: &[CertificateDer<'static>]| {
        let identity = TlsIdentity { client_roots: client_roots.to_vec(), ..identity };
        group.reloader.replace_identity(&identity).expect("replaced");
    };
    show(group.ca.issue_server(&[], now).expect("issued"), &both);
    for agent in [&behind, &old, &new] {
        assert!(is_let_in(agent).await, "{agent:?}");
    }
    show(next.issue_server(&[], now).expect("issued"), &both);
    assert!(is_let_in(&old).await && is_let_in(&new).await);
    assert!(!is_let_in(&behind).await, "it does not know the new one");
    show(next.issue_server(&[], now).expect("issued"), &both[1..]);
    assert!(is_let_in(&new).await && !is_let_in(&old).await);
}
