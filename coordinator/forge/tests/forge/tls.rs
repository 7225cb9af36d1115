//! A server with a self-signed certificate.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use runyard_forge::{Forge, ForgeKind, send_slack};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// Starts a server that answers `[]`. Returns its URL and its certificate, which is marked as a CA.
fn start_server() -> (String, String) {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![certificate.der().clone()], key).unwrap());

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let mut stream =
                StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), socket);
            if stream.read(&mut [0; 4096]).is_ok() {
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n[]");
                // Closing with unread data would reset the connection.
                let _ = std::io::copy(&mut stream, &mut std::io::sink());
            }
        }
    });
    (url, certificate.pem())
}

#[tokio::test]
async fn self_signed_certificate_is_trusted_once_ssl_cert_file_holds_it() {
    const CHILD: &str = "RUNYARD_TEST_FORGE_TRUST_STORE";
    let Ok(store) = std::env::var(CHILD) else {
        let store = tempfile::NamedTempFile::new().unwrap();
        let child = std::process::Command::new(std::env::current_exe().unwrap())
            .arg("self_signed_certificate_is_trusted_once_ssl_cert_file_holds_it")
            .env_clear()
            .envs([("SSL_CERT_FILE", store.path()), (CHILD, store.path())])
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&child.stdout).contains(" 1 passed"), "{child:?}");
        return;
    };

    let ((url, certificate), (_, other_certificate)) = (start_server(), start_server());
    let forge = Forge::new(ForgeKind::Gitea, &url, "git@example.invalid:a/b", None).unwrap();
    for untrusted in ["", &other_certificate] {
        std::fs::write(&store, untrusted).unwrap();
        let error = forge.list_open_pull_requests().await.unwrap_err();
        assert!(error.to_string().contains("certificate"), "{error}");
        assert!(error.remedy().contains("SSL_CERT_FILE"), "{error:?}");
    }

    std::fs::write(&store, other_certificate + &certificate).unwrap();
    assert_eq!(forge.list_open_pull_requests().await.unwrap(), []);
    send_slack(&url, "text").await.unwrap();
}
