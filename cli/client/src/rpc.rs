//! The client that all verbs (and the demo) use: one channel, a token, retries that never do a thing
//! twice.

mod dial;
mod exec_stream;
mod follow;
mod logs;
mod names;
mod retry;
mod runs;
mod stale_reads;
mod upload;
mod upload_size;

use runyard_errors::Result;
use runyard_output::Printer;
use runyard_proto::v1;
use runyard_transport::AuthInterceptor;
use runyard_transport::token::UserToken;
use rustls::pki_types::CertificateDer;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

pub use exec_stream::{ExecControlSender, ExecStream};
pub use follow::{RunUpdate, RunUpdateStream, waits};
pub use logs::LogStream;
pub use names::{RunTarget, is_run_name};
pub use retry::{is_retryable, once, retry, retry_for, retry_if_not_executed};
pub use runs::{gate_exit, is_finished};
pub use upload::UploadedTree;
pub use upload_size::source_size;

use crate::connection::ConnectionConfig;

/// A channel that sends the token.
pub type AuthChannel = InterceptedService<Channel, AuthInterceptor>;

/// A client of one group, for one project.
#[derive(Debug, Clone)]
pub struct Client {
    channel: Channel,
    /// Whom it dials when the connection is lost; `None` over a channel that was there already.
    target: Option<runyard_transport::ClusterTarget>,
    auth: AuthInterceptor,
    /// For commands that only read.
    stale_reads: Option<stale_reads::StaleReads>,
    pub project: String,
}

impl Client {
    /// Connects to the first address that answers.
    pub async fn connect(connection: &ConnectionConfig, project: &str) -> Result<Self> {
        Ok(Self::with(dial::dial(connection).await?, connection, project))
    }

    /// The same, with patience for a group that is about to start, or to find a leader.
    pub(crate) async fn connect_with_retry(
        connection: &ConnectionConfig,
        project: &str,
        printer: &Printer,
    ) -> Result<Self> {
        Ok(Self::with(dial::dial_with_retry(connection, printer).await?, connection, project))
    }

    fn with(
        (channel, target): dial::DialedChannel,
        connection: &ConnectionConfig,
        project: &str,
    ) -> Self {
        let client = Self::over(channel, connection.token.as_ref(), project);
        Self { target: Some(target), ..client }
    }

    /// A client over a channel that is there already.
    pub fn over(channel: Channel, token: Option<&UserToken>, project: &str) -> Self {
        let auth = token.map_or_else(AuthInterceptor::none, AuthInterceptor::new);
        Self { channel, target: None, auth, stale_reads: None, project: project.to_owned() }
    }

    /// The same, for which an old answer will do.
    pub fn stale(self) -> Self {
        Self { auth: self.auth.stale(), ..self }
    }

    /// Where it looks for the group.
    pub fn addresses(&self) -> Vec<String> {
        self.target.as_ref().map(runyard_transport::ClusterTarget::addresses).unwrap_or_default()
    }

    /// Looks there as well from now on, when it has lost its connection, and believes these authorities.
    pub(crate) fn update_endpoints(
        &self,
        addresses: &[String],
        authorities: Vec<CertificateDer<'static>>,
    ) {
        if let Some(target) = &self.target {
            target.learn(addresses);
            target.trust(authorities);
        }
    }

    fn authorised(&self) -> AuthChannel {
        InterceptedService::new(self.channel.clone(), self.auth.clone())
    }

    /// Runs, logs, events, metrics.
    pub fn runs(&self) -> v1::runs_client::RunsClient<AuthChannel> {
        v1::runs_client::RunsClient::new(self.authorised())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Models, gates, deployments.
    pub fn models(&self) -> v1::models_client::ModelsClient<AuthChannel> {
        v1::models_client::ModelsClient::new(self.authorised())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Ways into running workers.
    pub fn workers(&self) -> v1::workers_client::WorkersClient<AuthChannel> {
        v1::workers_client::WorkersClient::new(self.authorised())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Nodes, tokens, the group.
    pub fn fleet(&self) -> v1::fleet_client::FleetClient<AuthChannel> {
        v1::fleet_client::FleetClient::new(self.authorised())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
    }
}

/// The largest answer accepted: a page of a thousand runs, each with its tasks.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A new idempotency key.
pub fn new_key() -> String {
    ulid::Ulid::generate().to_string()
}

#[cfg(any(test, feature = "fake"))]
pub mod fake;
#[cfg(test)]
mod tests;
