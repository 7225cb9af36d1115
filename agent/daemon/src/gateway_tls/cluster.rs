//! Requests the gateway's certificate from the cluster's CA, and renews it.

use std::time::Duration;

use runyard_proto::agent::CertifyGatewayRequest;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_support::error_chain;
use runyard_transport::retry::{self, Backoff};
use runyard_transport::task::blocking;
use runyard_transport::{AgentKey, write_secret};
use rustls::sign::CertifiedKey;
use tonic::{Code, Status};

use super::current::CurrentCertificate;
use super::pem_files::PemFiles;
use crate::client::CoordinatorClient;

const RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// Certificates last 30 days, so a gateway outlives an outage of the coordinators by at least 29.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(86_400);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// Gets a new certificate now, every day, and whenever the agent's own is renewed. The last case
/// makes the gateway follow a CA rotation.
pub(super) async fn renew_periodically(
    client: &CoordinatorClient,
    files: &PemFiles,
    host: &str,
    current: &CurrentCertificate,
) {
    let mut connected = client.connected.subscribe();
    let mut renewals = client.channels.renewals();
    let mut failures = 0;

    while connected.wait_for(|connected| *connected).await.is_ok() {
        renewals.mark_unchanged();
        let pause = match request(client, files, host).await {
            Ok(certified) => {
                current.set(certified);
                failures = 0;
                RENEWAL_INTERVAL
            }
            Err(reason) => {
                tracing::error!(reason, "failed to get a gateway certificate; retrying");
                failures += 1;
                RETRY_BACKOFF.delay(failures, rand::random())
            }
        };
        let _ = tokio::time::timeout(pause, renewals.changed()).await;
    }
}

/// Requests a certificate and saves it for the next agent process.
async fn request(
    client: &CoordinatorClient,
    files: &PemFiles,
    host: &str,
) -> Result<CertifiedKey, String> {
    let (key, files) = (files.key.clone(), files.clone());
    let csr = blocking(move || AgentKey::load_or_generate(&key)?.signing_request()).await;
    let csr = csr.map_err(|error| error_chain(&error))?.map_err(|error| error_chain(&error))?;

    let request = CertifyGatewayRequest { csr_der: csr.into(), host: host.to_owned() };
    let mut rpc = AgentClient::new(client.channels.unary());
    let issued = rpc.certify_gateway(retry::request_with_timeout(request, RPC_TIMEOUT)).await;
    let issued = issued.map_err(|status| explain(&status))?.into_inner();

    let save = move || {
        write_secret(&files.chain, &issued.chain_pem).map_err(|error| error_chain(&error))?;
        files.load().map_err(|error| error.to_string())
    };
    blocking(save).await.map_err(|error| error_chain(&error))?
}

fn explain(status: &Status) -> String {
    match status.code() {
        Code::PermissionDenied | Code::InvalidArgument => format!(
            "{}; name another host with --gateway-url, or use --gateway-cert",
            status.message()
        ),
        _ => status.message().to_owned(),
    }
}
