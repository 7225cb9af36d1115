//! The flags of `runyard agent` that configure its gateway.

use std::net::SocketAddr;
use std::path::PathBuf;

use runyard_daemon::{AgentConfig, GatewayCertificate, GatewayUrl};
use runyard_errors::{CliError, Result};

#[derive(Debug, clap::Args)]
pub(super) struct GatewayArgs {
    /// Run the gateway for deployed models on this address
    #[arg(long, value_name = "IP:PORT")]
    gateway: Option<SocketAddr>,
    /// Serve the gateway over TLS, with a certificate from the cluster's CA (see `runyard cert ca`)
    #[arg(long, requires = "gateway", conflicts_with_all = ["gateway_cert", "gateway_key"])]
    gateway_tls: bool,
    /// Serve the gateway over TLS, with this PEM certificate chain; it is reloaded when it changes
    #[arg(long, value_name = "FILE", requires_all = ["gateway", "gateway_key"])]
    gateway_cert: Option<PathBuf>,
    /// The PEM private key of --gateway-cert
    #[arg(long, value_name = "FILE", requires = "gateway_cert")]
    gateway_key: Option<PathBuf>,
    /// The URL under which clients reach the gateway, e.g. `https://models.example.com` [default:
    /// the gateway's address]
    #[arg(long, value_name = "URL", requires = "gateway")]
    gateway_url: Option<GatewayUrl>,
}

impl GatewayArgs {
    pub(super) fn apply(self, config: &mut AgentConfig) -> Result<()> {
        let certificate = match self.gateway_cert.zip(self.gateway_key) {
            Some((chain, key)) => Some(GatewayCertificate::Files { chain, key }),
            None => self.gateway_tls.then_some(GatewayCertificate::Cluster),
        };
        if certificate.is_some() && self.gateway_url.as_ref().is_some_and(|url| !url.is_https()) {
            return Err(CliError::usage("--gateway-url is plain HTTP, but the gateway serves TLS")
                .help("start the URL with https://"));
        }

        config.gateway = self.gateway;
        config.gateway_certificate = certificate;
        config.gateway_url = self.gateway_url;
        Ok(())
    }
}
