//! Mutual TLS between two nodes, each of which knows the other's key.
//!
//! The replicated state identifies a node by its key's digest, and a renewal keeps the key. This
//! module goes by that digest alone. A connection therefore survives a certificate's expiry and a CA
//! rotation, and a removed node's certificate, although it is still valid, counts for nothing.

use std::io;
use std::sync::Arc;

use runyard_types::Digest;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::TLS13;
use rustls::{
    ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::{AgentIdentity, crypto_provider};

/// Opens and accepts connections with a node's key.
#[derive(Debug, Clone)]
pub struct NodeTls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl NodeTls {
    /// # Errors
    /// Fails if the identity's key is unusable.
    pub fn new(identity: &AgentIdentity) -> io::Result<Self> {
        Self::configure(identity).map_err(io::Error::other)
    }

    fn configure(identity: &AgentIdentity) -> Result<Self, Error> {
        let mut client = ClientConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(KeyPossession))
            .with_client_auth_cert(identity.chain(), identity.key())?;
        let mut server = ServerConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(KeyPossession))
            .with_single_cert(identity.chain(), identity.key())?;

        client.resumption = Resumption::disabled();
        server.send_tls13_tickets = 0;
        Ok(Self { client: Arc::new(client), server: Arc::new(server) })
    }

    /// Makes the client's handshake.
    ///
    /// # Errors
    /// Fails unless the server has the key whose digest is `key`.
    pub async fn connect(
        &self,
        stream: TcpStream,
        key: Digest,
    ) -> io::Result<client::TlsStream<TcpStream>> {
        let name = ServerName::try_from("node.runyard").map_err(io::Error::other)?;
        let stream = TlsConnector::from(Arc::clone(&self.client)).connect(name, stream).await?;
        if peer_key(stream.get_ref().1)? != key {
            return Err(io::Error::other("another node answers at this address"));
        }
        Ok(stream)
    }

    /// Makes the server's handshake, and returns the digest of the client's key. Any key passes, so
    /// the caller must check it.
    pub async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(server::TlsStream<TcpStream>, Digest)> {
        let stream = TlsAcceptor::from(Arc::clone(&self.server)).accept(stream).await?;
        let key = peer_key(stream.get_ref().1)?;
        Ok((stream, key))
    }
}

/// Uses the parser that has verified the handshake's signature, so that both mean the same key.
fn peer_key(connection: &CommonState) -> io::Result<Digest> {
    let certificate = connection.peer_certificates().and_then(|chain| chain.first());
    let certificate = certificate.ok_or_else(|| io::Error::other("no certificate"))?;
    let parsed = ParsedCertificate::try_from(certificate).map_err(io::Error::other)?;
    Ok(Digest::of(&parsed.subject_public_key_info()))
}

/// Verifies only that the other side has the key of the certificate that it presents.
#[derive(Debug)]
struct KeyPossession;

/// Implements the methods that the client's and the server's verifier have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("TLS 1.2 is not supported".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = crypto_provider().signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ECDSA_NISTP256_SHA256]
        }
    };
}

impl ServerCertVerifier for KeyPossession {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for KeyPossession {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
