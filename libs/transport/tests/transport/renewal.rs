//! F42: tests that new connections use a renewed certificate and that open ones keep working.

use std::time::{Duration, SystemTime};

use runyard_testkit::scaled_timeout;
use runyard_transport::ca::AGENT_LIFETIME;
use runyard_transport::{ClusterTarget, TrustAnchor};

use crate::common::{Group, who};

#[tokio::test]
async fn f42_renewed_certificate_is_presented_by_all_target_clones() {
    let group = Group::start().await;
    let expired = group.agent_at("gpu-7", SystemTime::now() - AGENT_LIFETIME * 2);
    let target = ClusterTarget::for_agent(&group.addresses(), &expired).expect("a target");
    let (clone, open) = (target.clone(), target.connect().await.expect("connected"));
    assert_eq!(who(open.clone()).await.expect("answered"), "expired agent gpu-7");

    let request = expired.signing_request().expect("a request");
    let signed = group.ca.sign_agent_with_lifetime(
        &request,
        expired.node(),
        SystemTime::now(),
        Duration::from_secs(60),
    );
    let renewed = expired.with_certificate(signed.expect("signed").certificate).expect("it fits");
    target.replace_identity(&renewed).expect("shown");
    assert_eq!(who(clone.lazy_channel()).await.expect("answered"), "agent gpu-7");
    assert_eq!(who(open).await.expect("answered"), "expired agent gpu-7", "as it was opened");
    let patient = target.with_connect_timeout(scaled_timeout(Duration::from_secs(9)));
    assert_eq!(who(patient.lazy_channel()).await.expect("answered"), "agent gpu-7");

    let user = ClusterTarget::for_user(&group.addresses(), TrustAnchor::Pin(group.ca.pin()))
        .expect("a target");
    user.replace_identity(&renewed).expect_err("a user shows no certificate");
}
