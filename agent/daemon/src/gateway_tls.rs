//! TLS for the gateway, with the operator's certificate or one from the cluster's CA.

mod cluster;
mod current;
mod pem_files;
mod settings;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use runyard_proto::agent as wire;
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use rustls::ServerConfig;
use tokio::sync::watch;

use current::CurrentCertificate;
pub use pem_files::GatewayTlsError;
use pem_files::{PemFiles, is_valid_for};
pub use settings::{GatewayCertificate, GatewayUrl};

use crate::client::CoordinatorClient;

/// Interval between reads of the operator's files. Unlike a file watch, polling also notices the
/// swapped symlinks of certbot and Kubernetes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// A gateway's certificate and its source.
#[derive(Debug)]
pub(crate) struct GatewayTls {
    files: PemFiles,
    is_from_cluster: bool,
    current: Arc<CurrentCertificate>,
}

impl GatewayTls {
    /// Loads the certificate. One from the cluster is kept in `dir`, and may not exist yet.
    ///
    /// # Errors
    /// Fails if the operator's files are unusable, or not valid for `public_url`.
    pub(crate) fn open(
        source: &GatewayCertificate,
        public_url: Option<&GatewayUrl>,
        dir: &Path,
    ) -> Result<Self, GatewayTlsError> {
        let (chain, key) = match source {
            GatewayCertificate::Files { chain, key } => (chain.clone(), key.clone()),
            GatewayCertificate::Cluster => (dir.join("chain.pem"), dir.join("key.pem")),
        };
        let required_host = public_url.map(|url| url.host().to_owned());
        let is_from_cluster = *source == GatewayCertificate::Cluster;
        let file = if is_from_cluster { String::new() } else { chain.display().to_string() };
        let tls = Self {
            files: PemFiles { chain, key, required_host },
            is_from_cluster,
            current: Arc::new(CurrentCertificate::new(file)),
        };

        match tls.files.load() {
            Ok(certified) => tls.current.set(certified),
            Err(error) if tls.is_from_cluster => {
                tracing::debug!(%error, "no saved gateway certificate");
            }
            Err(error) => return Err(error),
        }
        Ok(tls)
    }

    /// Returns a configuration for TLS 1.2 and 1.3 that always presents the latest certificate.
    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(self.current.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Arc::new(config)
    }

    /// Returns the description of the certificate that the gateway presents.
    pub(crate) fn report(&self) -> watch::Receiver<Option<wire::GatewayCertificate>> {
        self.current.report.subscribe()
    }

    /// Renews or reloads the certificate until the agent stops. `url_at` gives the gateway's URL for an
    /// address of the node.
    pub(crate) async fn keep_current(
        self,
        url_at: impl Fn(&str) -> Option<GatewayUrl>,
        client: Arc<CoordinatorClient>,
    ) {
        let mut address = client.node_address.subscribe();
        loop {
            let Some(url) = url_at(&address.borrow_and_update()) else { return };
            // Cancel-safe: the next round gets the certificate again. Biased, so that none is requested
            // for an old address.
            tokio::select! {
                biased;
                Ok(()) = address.changed() => {}
                () = self.keep_current_for(&url, &client) => return,
            }
        }
    }

    async fn keep_current_for(&self, url: &GatewayUrl, client: &CoordinatorClient) {
        if self.is_from_cluster {
            return cluster::renew_periodically(client, &self.files, url.host(), &self.current)
                .await;
        }
        let has_address = !client.node_address.borrow().is_empty();
        if has_address
            && self.current.get().is_some_and(|certified| !is_valid_for(&certified, url.host()))
        {
            tracing::warn!(%url, "the gateway's certificate is not valid for its URL; set --gateway-url");
        }

        let mut logged_problem = None;
        loop {
            let problem = self.reload().await.err();
            if let Some(reason) = &problem
                && problem != logged_problem
            {
                tracing::error!(reason, "the gateway keeps its current certificate");
            }
            logged_problem = problem;
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }

    /// Reads the operator's files again. Expiry is checked only here, because it must not keep a
    /// restarted agent from adopting its workers.
    async fn reload(&self) -> Result<(), String> {
        let files = self.files.clone();
        let loaded = blocking(move || files.load()).await;
        let loaded = loaded.map_err(|error| error.to_string())?.map_err(|error| error.to_string());
        self.current.set(loaded.inspect_err(|reason| self.current.update_report(reason.clone()))?);

        if self.current.validity().is_some_and(|validity| validity.is_expired(wall_ms())) {
            return Err(format!("`{}` has expired; renew it", self.files.chain.display()));
        }
        Ok(())
    }
}
