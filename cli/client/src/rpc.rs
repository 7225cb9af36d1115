//! The gRPC client used by all commands and the demo. It holds one channel and a token, and retries
//! without applying a write twice.

mod dial;
mod exec_stream;
mod follow;
mod logs;
mod names;
mod retry;
mod runs;
mod stale_reads;
mod storage_quota;
mod sweeps;
mod upload;
mod upload_size;
mod versions;

use runyard_errors::Result;
use runyard_output::Printer;
use runyard_proto::v1;
use runyard_transport::AuthInterceptor;
use runyard_transport::token::UserToken;
use rustls::pki_types::CertificateDer;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

pub use exec_stream::{ExecControlSender, ExecStream};
pub use follow::{RunUpdate, RunUpdateStream, is_run_waiting};
pub use logs::LogStream;
pub use names::{RunTarget, is_run_name};
pub use retry::{is_retryable, request_once, retry, retry_for, retry_if_not_executed};
pub use runs::{gate_exit_outcome, is_finished};
pub use storage_quota::StorageQuota;
pub use upload::UploadedTree;
pub use upload_size::source_size;
pub use versions::data_transfer_error;

use crate::connection::ConnectionConfig;

/// A channel that attaches the token to every request.
pub type AuthChannel = InterceptedService<Channel, AuthInterceptor>;

/// A client for one project in one cluster.
#[derive(Debug, Clone)]
pub struct Client {
    channel: Channel,
    /// The endpoints to redial when the connection is lost. `None` if the client was built over an
    /// existing channel.
    target: Option<runyard_transport::ClusterTarget>,
    auth: AuthInterceptor,
    /// Stale-read fallback, set for read-only commands.
    stale_reads: Option<stale_reads::StaleReads>,
    pub project: String,
}

impl Client {
    /// Connects to the first address that responds.
    pub async fn connect(connection: &ConnectionConfig, project: &str) -> Result<Self> {
        let (channel, target) = dial::dial(connection).await?;
        Ok(Self::with_failover(channel, target, connection, project))
    }

    /// Like `connect`, but retries while the cluster may be starting or electing a leader.
    pub(crate) async fn connect_with_retry(
        connection: &ConnectionConfig,
        project: &str,
        printer: &Printer,
    ) -> Result<Self> {
        let (channel, target) = dial::dial_with_retry(connection, printer).await?;
        Ok(Self::with_failover(channel, target, connection, project))
    }

    fn with_failover(
        channel: Channel,
        target: runyard_transport::ClusterTarget,
        connection: &ConnectionConfig,
        project: &str,
    ) -> Self {
        let client = Self::from_channel(channel, connection.token.as_ref(), project);
        Self { target: Some(target), ..client }
    }

    /// Creates a client over an existing channel.
    pub fn from_channel(channel: Channel, token: Option<&UserToken>, project: &str) -> Self {
        let auth = token.map_or_else(AuthInterceptor::without_token, AuthInterceptor::new);
        Self { channel, target: None, auth, stale_reads: None, project: project.to_owned() }
    }

    /// Returns a client whose requests accept stale responses.
    pub fn accepting_stale_reads(self) -> Self {
        Self { auth: self.auth.with_stale_reads(), ..self }
    }

    /// Returns the coordinator addresses that the client dials.
    pub fn addresses(&self) -> Vec<String> {
        self.target.as_ref().map(runyard_transport::ClusterTarget::addresses).unwrap_or_default()
    }

    /// Adds `addresses` to the failover endpoints and sets the trusted CAs to `authorities`.
    pub(crate) fn update_endpoints(
        &self,
        addresses: &[String],
        authorities: Vec<CertificateDer<'static>>,
    ) {
        if let Some(target) = &self.target {
            target.add_addresses(addresses);
            target.replace_trusted_cas(authorities);
        }
    }

    fn authenticated_channel(&self) -> AuthChannel {
        InterceptedService::new(self.channel.clone(), self.auth.clone())
    }

    /// Returns the service client for runs, logs, events and metrics.
    pub fn runs(&self) -> v1::runs_client::RunsClient<AuthChannel> {
        v1::runs_client::RunsClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for searching and comparing runs.
    pub fn experiments(&self) -> v1::experiments_client::ExperimentsClient<AuthChannel> {
        v1::experiments_client::ExperimentsClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for hyperparameter sweeps.
    pub fn sweeps(&self) -> v1::sweeps_client::SweepsClient<AuthChannel> {
        v1::sweeps_client::SweepsClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for models, gates and deployments.
    pub fn models(&self) -> v1::models_client::ModelsClient<AuthChannel> {
        v1::models_client::ModelsClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for datasets and data triggers.
    pub fn datasets(&self) -> v1::datasets_client::DatasetsClient<AuthChannel> {
        v1::datasets_client::DatasetsClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for the lineage and reproduction of versions.
    pub fn provenance(&self) -> v1::provenance_client::ProvenanceClient<AuthChannel> {
        v1::provenance_client::ProvenanceClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for pipelines, and for runs at a ref and repeats.
    pub fn pipelines(&self) -> v1::pipelines_client::PipelinesClient<AuthChannel> {
        v1::pipelines_client::PipelinesClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for connected repositories and approvals of their runs.
    pub fn repositories(&self) -> v1::repositories_client::RepositoriesClient<AuthChannel> {
        v1::repositories_client::RepositoriesClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for retention, and for measuring, collecting and checking the store.
    pub fn storage(&self) -> v1::storage_client::StorageClient<AuthChannel> {
        v1::storage_client::StorageClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for exec and port forwarding into running workers.
    pub fn workers(&self) -> v1::workers_client::WorkersClient<AuthChannel> {
        v1::workers_client::WorkersClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service client for nodes, tokens and cluster administration.
    pub fn fleet(&self) -> v1::fleet_client::FleetClient<AuthChannel> {
        v1::fleet_client::FleetClient::new(self.authenticated_channel())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }
}

/// Maximum response size. Fits a page of a thousand runs with their tasks.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Generates an idempotency key.
pub fn new_idempotency_key() -> String {
    ulid::Ulid::generate().to_string()
}

#[cfg(test)]
mod tests;
