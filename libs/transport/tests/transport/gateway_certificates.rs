//! The limits of a gateway's certificate.

use std::time::SystemTime;

use runyard_proto::{AGENT_SERVER_NAME, ROAMING_SERVER_NAME, USER_SERVER_NAME};
use runyard_transport::ca::{Ca, CaError};
use runyard_transport::client::PEER_SERVER_NAME;
use runyard_transport::{AgentKey, CertRole, certificate_from_pem};

#[test]
fn gateway_certificate_has_no_role_and_no_name_of_a_coordinator() {
    let now = SystemTime::now();
    let ca = Ca::create("test", now).expect("a CA");
    let request = AgentKey::generate().expect("a key").signing_request().expect("a request");
    let sign = |host| ca.sign_gateway(&request, host, now);
    for host in
        [USER_SERVER_NAME, AGENT_SERVER_NAME, ROAMING_SERVER_NAME, PEER_SERVER_NAME, "RunYard"]
    {
        assert!(matches!(sign(host), Err(CaError::Reserved(_))), "{host}");
    }
    for host in ["runyard.", "*.example.com", "*", ""] {
        assert!(matches!(sign(host), Err(CaError::Name(_))), "{host}");
    }
    let chain = sign("runyard.example.com").expect("signed");
    assert!(CertRole::from_certificate(&certificate_from_pem(&chain).expect("PEM")).is_err());
}
