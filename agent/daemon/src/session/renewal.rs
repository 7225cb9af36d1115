//! Renews the agent's certificate, with the same key, at two thirds of its lifetime.

use std::sync::Arc;
use std::time::Duration;

use runyard_proto::agent::RenewRequest;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_support::{error_chain, wall_ms};
use runyard_transport::identity::IdentityError;
use runyard_transport::retry::{self, Backoff};
use runyard_transport::task::blocking;
use runyard_transport::{AgentIdentity, CertValidity, ClusterTarget};
use tonic::{Code, Status};

use crate::client::CoordinatorClient;
use crate::state_dir::AgentPaths;
use crate::tasks::TaskSpawner;

/// Timeout for one renewal RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between wall clock checks. The clock may be stepped, for example soon after boot, and
/// the host may suspend.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Retry policy while the cluster is unreachable.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
/// Delay before retrying a rejected renewal, whose cause an operator may fix.
const DELAY_AFTER_REFUSAL: Duration = Duration::from_secs(600);
/// Minimum delay between renewals, however short-lived the certificates are.
const DELAY_AFTER_SUCCESS: Duration = Duration::from_secs(60);
/// Number of attempts for a renewal that the cluster requested. If all fail, the periodic renewal
/// still happens.
const ON_DEMAND_ATTEMPTS: u32 = 3;
/// Renewals are jittered over `1 / JITTER_DIVISOR` of the certificate's lifetime, so that nodes that
/// joined together do not renew at once.
const JITTER_DIVISOR: u64 = 60;

/// The reason why a renewal failed.
#[derive(Debug)]
enum RenewalError {
    /// The cluster rejected the request or returned an unusable certificate. Not transient.
    Refused(String),
    /// The cluster was unreachable.
    Unreachable(Status),
    /// The new certificate could not be saved, so it is not used.
    NotSaved(IdentityError),
}

/// The message logged for the operator, once per rejection reason.
const REFUSED_MESSAGE: &str = "the cluster refused to renew this agent's certificate; when it expires, the node is disconnected and \
     its workers keep running. If the node was removed, stop this agent; otherwise give it a new state \
     directory and a new token from `runyard token create agent`";

/// The last rejection reason logged, used to suppress repeats.
#[derive(Debug, Default)]
struct LastRenewalError(Option<String>);

impl LastRenewalError {
    fn record_if_new(&mut self, reason: &str) -> bool {
        let is_new = self.0.as_deref() != Some(reason);
        self.0 = Some(reason.to_owned());
        is_new
    }
}

/// The parts of the agent needed to renew the certificate and switch to the new one.
#[derive(Debug)]
pub(crate) struct RenewalContext {
    pub(crate) paths: AgentPaths,
    pub(crate) client: Arc<CoordinatorClient>,
}

/// Renews the certificate on schedule until the agent stops.
pub(crate) async fn renew_periodically(
    ctx: Arc<RenewalContext>,
    target: ClusterTarget,
    mut identity: AgentIdentity,
) {
    let mut failures = 0;
    let mut last_error = LastRenewalError::default();
    loop {
        // Subscribe before loading the identity, so that a concurrent on-demand renewal is not
        // missed.
        let mut renewals = ctx.client.channels.renewals();
        if let Some(saved) = load_identity(&ctx).await {
            identity = saved;
        }
        let validity = match identity.validity() {
            Ok(validity) => validity,
            Err(error) => {
                tracing::error!(%error, "failed to read certificate validity period; it will not be renewed");
                return;
            }
        };

        tokio::select! {
            // Cancel-safe: a timer and a watched value.
            () = wait_until_renewal_due(&ctx, validity, rand::random()) => {}
            _ = renewals.changed() => continue,
        }

        let pause = match renew_once(&ctx, &target, &identity).await {
            Ok(renewed) => {
                identity = renewed;
                failures = 0;
                last_error = LastRenewalError::default();
                DELAY_AFTER_SUCCESS
            }
            Err(RenewalError::Unreachable(status)) => {
                tracing::info!(%status, hours_left = hours_left(validity), "failed to renew certificate; retrying");
                failures += 1;
                RETRY_BACKOFF.delay(failures, rand::random())
            }
            Err(RenewalError::Refused(reason)) => {
                if last_error.record_if_new(&reason) {
                    tracing::error!(
                        node = %identity.node(), reason, hours_left = hours_left(validity), "{REFUSED_MESSAGE}"
                    );
                }
                DELAY_AFTER_REFUSAL
            }
            Err(RenewalError::NotSaved(error)) => {
                tracing::error!(
                    error = error_chain(&error),
                    hours_left = hours_left(validity),
                    "failed to save renewed certificate; keeping the old one and retrying"
                );
                failures += 1;
                RETRY_BACKOFF.delay(failures, rand::random())
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Renews the certificate immediately, at the cluster's request. The periodic task picks up the new
/// one from disk.
pub(super) fn renew_now(ctx: &Arc<RenewalContext>, tasks: &TaskSpawner, target: &ClusterTarget) {
    let (task_ctx, target) = (ctx.clone(), target.clone());
    tasks.spawn("renewal-now", async move {
        for _ in 0..ON_DEMAND_ATTEMPTS {
            let Some(identity) = load_identity(&task_ctx).await else { return };
            let Err(error) = renew_once(&task_ctx, &target, &identity).await else { return };
            tracing::warn!(failed = ?error, "requested certificate renewal failed");
            // Certificate times are whole seconds, so a second certificate issued in the same
            // second would expire no later.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
}

/// Loads the identity from disk, as a restart would.
async fn load_identity(ctx: &RenewalContext) -> Option<AgentIdentity> {
    let path = ctx.paths.identity_file();
    let loaded = blocking(move || AgentIdentity::load(&path)).await.ok()?;
    loaded
        .inspect_err(|error| {
            tracing::warn!(error = error_chain(error), "failed to load saved identity");
        })
        .ok()
}

/// Requests a new certificate, saves it, and only then starts using it.
async fn renew_once(
    ctx: &Arc<RenewalContext>,
    target: &ClusterTarget,
    identity: &AgentIdentity,
) -> Result<AgentIdentity, RenewalError> {
    let unusable = |error: IdentityError| RenewalError::Refused(error_chain(&error));
    let csr_der = identity.signing_request().map_err(unusable)?.into();
    let request = retry::request_with_timeout(RenewRequest { csr_der }, RPC_TIMEOUT);
    let response = AgentClient::new(target.lazy_channel())
        .renew(request)
        .await
        .map_err(classify_renewal_error)?;
    let response = response.into_inner();

    let certificate = response.certificate_der.to_vec().into();
    let authorities = response.authorities_der.iter().map(|der| der.to_vec().into()).collect();
    let renewed =
        identity.with_certificate(certificate).and_then(|new| new.with_trusted_cas(authorities));
    let renewed = renewed.map_err(unusable)?;

    let (old, new) =
        (identity.validity().map_err(unusable)?, renewed.validity().map_err(unusable)?);
    // A certificate issued while a clock was ahead expires too late, so its replacement may expire
    // earlier.
    let may_expire_earlier =
        is_not_yet_valid(old) || renewed.trusted_cas() != identity.trusted_cas();
    if new.not_after_ms <= old.not_after_ms && !may_expire_earlier {
        return Err(RenewalError::Refused(
            "the new certificate expires no later than the current one; check the coordinator's clock".into(),
        ));
    }

    let (to_save, path) = (renewed.clone(), ctx.paths.identity_file());
    let saved = blocking(move || to_save.save(&path)).await;
    match saved {
        Ok(saved) => saved.map_err(RenewalError::NotSaved)?,
        Err(error) => {
            let message = format!("failed to save the renewed certificate: {error}");
            return Err(RenewalError::Unreachable(Status::cancelled(message)));
        }
    }

    target
        .replace_identity(&renewed)
        .map_err(|error| RenewalError::Refused(error_chain(&error)))?;
    ctx.client.channels.reopen_after_renewal(target);
    tracing::info!(node = %renewed.node(), hours = hours_left(new), "certificate renewed");
    Ok(renewed)
}

fn classify_renewal_error(status: Status) -> RenewalError {
    match status.code() {
        Code::PermissionDenied
        | Code::Unauthenticated
        | Code::NotFound
        | Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::Unimplemented => RenewalError::Refused(status.message().to_owned()),
        _ => RenewalError::Unreachable(status),
    }
}

/// Returns the renewal time in UTC ms. `jitter` may be any `u32`.
fn due_ms(validity: CertValidity, jitter: u32) -> u64 {
    let spread = u128::from(validity.lifetime_ms() / JITTER_DIVISOR);
    let delay_ms = (spread * u128::from(jitter)) >> u32::BITS;
    validity.renew_at_ms().saturating_add(u64::try_from(delay_ms).unwrap_or(0))
}

fn hours_left(validity: CertValidity) -> u64 {
    validity.not_after_ms.saturating_sub(wall_ms()) / 3_600_000
}

/// Returns whether the certificate is not yet valid, which means that a clock is wrong or was wrong
/// when it was issued.
fn is_not_yet_valid(validity: CertValidity) -> bool {
    wall_ms() < validity.not_before_ms
}

/// Waits until renewal is due: on schedule, or because the certificate is not yet valid and there
/// is no session.
async fn wait_until_renewal_due(ctx: &RenewalContext, validity: CertValidity, jitter: u32) {
    let at_ms = due_ms(validity, jitter);
    loop {
        let remaining = Duration::from_millis(at_ms.saturating_sub(wall_ms()));
        if remaining.is_zero() || (is_not_yet_valid(validity) && !*ctx.client.connected.borrow()) {
            return;
        }
        tokio::time::sleep(remaining.min(POLL_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f42_cert_renewal_is_jittered_early_in_last_third_of_validity() {
        let day = 86_400_000;
        let month = CertValidity { not_before_ms: 5 * day, not_after_ms: 35 * day };
        assert_eq!(due_ms(month, 0), 25 * day);
        let latest = due_ms(month, u32::MAX);
        assert!(latest > 25 * day + day / 3 && latest <= 25 * day + day / 2, "{latest}");
        let broken = CertValidity { not_before_ms: u64::MAX, not_after_ms: 0 };
        assert_eq!(due_ms(broken, u32::MAX), u64::MAX, "no overflow");
    }

    #[test]
    fn repeated_renewal_error_is_logged_once() {
        let mut last_error = LastRenewalError::default();
        let news = ["removed", "removed", "other key", "removed"]
            .map(|message| last_error.record_if_new(message));
        assert_eq!(news, [true, false, true, true]);
    }

    #[test]
    fn renewal_distinguishes_rejection_from_unreachable_cluster() {
        for code in [Code::PermissionDenied, Code::Unauthenticated, Code::Unimplemented] {
            assert!(
                matches!(classify_renewal_error(Status::new(code, "no")), RenewalError::Refused(no) if no == "no")
            );
        }
        for code in [Code::Unavailable, Code::DeadlineExceeded, Code::ResourceExhausted] {
            assert!(
                matches!(
                    classify_renewal_error(Status::new(code, "")),
                    RenewalError::Unreachable(_)
                ),
                "{code:?}"
            );
        }
    }
}
