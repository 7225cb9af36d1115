//! Opens the channel to a coordinator. Whatever the address, the certificate must be issued by the
//! cluster's CA.

use runyard_errors::{CliError, CliErrorKind};
use runyard_output::Printer;
use runyard_transport::{ClusterTarget, DialError, TrustAnchor};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::retry::{RETRY_POLICY, retry_pause};
use crate::connection::ConnectionConfig;
use crate::workstation;

/// A channel, and the endpoints to redial when its connection is lost.
pub(super) type DialedChannel = (Channel, ClusterTarget);

/// Connects to the first address that responds.
pub(super) async fn dial(connection: &ConnectionConfig) -> Result<DialedChannel, CliError> {
    try_dial(connection).await.map_err(|error| explain_dial_error(connection, error))
}

/// Like `dial`, but retries transient errors within the RPC retry budget, because a coordinator may
/// be starting or a failover may be in progress.
pub(super) async fn dial_with_retry(
    connection: &ConnectionConfig,
    printer: &Printer,
) -> Result<DialedChannel, CliError> {
    let give_up_at = Instant::now() + RETRY_POLICY.budget;
    let mut retries = 0;

    loop {
        match try_dial(connection).await {
            Ok(dialled) => return Ok(dialled),
            Err(error) if !is_transient(connection, &error) || Instant::now() >= give_up_at => {
                return Err(explain_dial_error(connection, error));
            }
            Err(error) if retries == 0 => {
                let seconds = RETRY_POLICY.budget.as_secs();
                printer.note(&format!("{error}; retrying for up to {seconds} s"));
            }
            Err(error) => tracing::info!(%error, "no coordinator responded; retrying"),
        }

        retry_pause(retries, /* last_error */ None).await;
        retries += 1;
    }
}

async fn try_dial(connection: &ConnectionConfig) -> Result<DialedChannel, DialError> {
    let target =
        ClusterTarget::for_user(&connection.addresses, TrustAnchor::AnyOf(connection.ca.clone()))?;
    Ok((target.connect().await?, target))
}

/// Returns whether a later attempt may succeed. Even on this host a coordinator may be about to
/// start.
fn is_transient(connection: &ConnectionConfig, error: &DialError) -> bool {
    match error {
        DialError::Timeout { .. } | DialError::Tls { .. } | DialError::Http(_) => true,
        DialError::Connect { .. } => !(connection.is_stopped_dev && is_local_cluster(connection)),
        DialError::AllFailed { errors } => {
            errors.iter().all(|error| is_transient(connection, error))
        }
        _ => false,
    }
}

fn is_local_cluster(connection: &ConnectionConfig) -> bool {
    let is_loopback =
        |address: &String| address.starts_with("127.") || address.starts_with("localhost:");
    connection.addresses.iter().all(is_loopback)
}

fn explain_dial_error(connection: &ConnectionConfig, error: DialError) -> CliError {
    let error = CliError::from(error);
    let message = format!("{} (from {})", error.message(), connection.origin);
    let error = error.with_message(message);
    // Another cluster may have taken a stopped workstation's port.
    if connection.is_workstation() {
        return error.help(workstation::START_HELP);
    }
    if error.kind != CliErrorKind::Unreachable || !is_local_cluster(connection) {
        return error;
    }

    error.help(if connection.is_dev {
        "restart it by running `runyard dev` in the same directory as before; `runyard doctor` checks \
         the connection"
} else {
        "is the coordinator running? Check the service with `systemctl status runyard-server`, or start \
         one manually with `runyard server --dir DIR`"
})
}
