//! The certificate, renewed at two thirds of its life for the same key.

use std::sync::Arc;
use std::time::Duration;

use runyard_proto::agent::RenewRequest;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_runtime::clock;
use runyard_transport::identity::IdentityError;
use runyard_transport::retry::{self, Backoff};
use runyard_transport::{AgentIdentity, CertValidity, ClusterTarget};
use tonic::{Code, Status};

use crate::client::CoordinatorClient;
use crate::fault::chain;
use crate::state_dir::AgentPaths;
use crate::tasks::TaskSpawner;

/// One call.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// The clock is looked at this often: it may be set, as soon after a start, and the host may sleep.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Between tries to reach the group.
const RETRY_BACKOFF: Backoff =
    Backoff { base: Duration::from_secs(1), max: Duration::from_secs(600), budget: Duration::MAX };
/// After a refusal: somebody may put it right.
const DELAY_AFTER_REFUSAL: Duration = Duration::from_secs(600);
/// However short the certificates are that the group gives.
const DELAY_AFTER_SUCCESS: Duration = Duration::from_secs(60);
/// How often a renewal is tried that somebody waits for; else it comes in time.
const ON_DEMAND_ATTEMPTS: u32 = 3;
/// Nodes that joined together renew within this part of their certificate's life, not at once.
const SPREAD: u64 = 60;

/// Why there is no new certificate.
#[derive(Debug)]
enum RenewalError {
    /// The group said no, or gave something unusable: it won't be better soon.
    Refused(String),
    /// The group was not reached.
    Unreached(Status),
    /// It could not be kept; what is not kept is not used.
    NotKept(IdentityError),
}

/// What an operator reads once.
const REFUSED: &str = "the group refuses to renew this agent's certificate; when it ends the node is cut off, and its workers run on. If the node was removed, stop this agent; else give it a new state directory and a fresh token of `runyard token create agent`";

/// The refusal that was said last: the same one again is no news.
#[derive(Debug, Default)]
struct LastRenewalError(Option<String>);

impl LastRenewalError {
    fn is_news(&mut self, reason: &str) -> bool {
        let news = self.0.as_deref() != Some(reason);
        self.0 = Some(reason.to_owned());
        news
    }
}

/// What is needed to renew the certificate and to put the new one to use.
#[derive(Debug)]
pub(crate) struct RenewalContext {
    pub(crate) paths: AgentPaths,
    pub(crate) client: Arc<CoordinatorClient>,
}

/// Renews the certificate in time until the agent stops.
pub(crate) async fn renew_periodically(
    ctx: Arc<RenewalContext>,
    target: ClusterTarget,
    mut identity: AgentIdentity,
) {
    let (mut failed, mut last_error) = (0, LastRenewalError::default());
    loop {
        // From before it is read on: one that the group asks for meanwhile is not missed.
        let mut renewals = ctx.client.channels.renewals();
        if let Some(kept) = load_identity(&ctx).await {
            identity = kept;
        }
        let validity = match identity.validity() {
            Ok(validity) => validity,
            Err(error) => {
                tracing::error!(%error, "the certificate's dates cannot be read; it is not renewed");
                return;
            }
        };
        tokio::select! {
            // Both cancel-safe: a clock, and a value that is observed.
            () = wait_due(&ctx, validity, rand::random()) => {}
            _ = renewals.changed() => continue,
        }
        let pause = match renew_once(&ctx, &target, &identity).await {
            Ok(renewed) => {
                identity = renewed;
                (failed, last_error) = (0, LastRenewalError::default());
                DELAY_AFTER_SUCCESS
            }
            Err(RenewalError::Unreached(status)) => {
                tracing::info!(%status, hours_left = hours_left(validity), "certificate not renewed yet");
                failed += 1;
                RETRY_BACKOFF.delay(failed, rand::random())
            }
            Err(RenewalError::Refused(reason)) => {
                if last_error.is_news(&reason) {
                    tracing::error!(
                        node = %identity.node(), reason, hours_left = hours_left(validity), "{REFUSED}"
                    );
                }
                DELAY_AFTER_REFUSAL
            }
            Err(RenewalError::NotKept(error)) => {
                tracing::error!(
                    error = chain(&error),
                    hours_left = hours_left(validity),
                    "the renewed certificate cannot be kept, and is not used; tried again"
                );
                failed += 1;
                RETRY_BACKOFF.delay(failed, rand::random())
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Renews it at once, because the group asks for that. Who renews it in time finds it where it is kept.
pub(super) fn renew_now(ctx: &Arc<RenewalContext>, tasks: &TaskSpawner, target: &ClusterTarget) {
    let (agent, target) = (ctx.clone(), target.clone());
    tasks.spawn("renewal-now", async move {
        for _ in 0..ON_DEMAND_ATTEMPTS {
            let Some(identity) = load_identity(&agent).await else { return };
            let Err(failed) = renew_once(&agent, &target, &identity).await else { return };
            tracing::warn!(?failed, "the certificate is not renewed as asked");
            // Dates are whole seconds: of two within one, the later certificate ends no later.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
}

/// The identity that a restart would find.
async fn load_identity(ctx: &RenewalContext) -> Option<AgentIdentity> {
    let path = ctx.paths.identity();
    let loaded = tokio::task::spawn_blocking(move || AgentIdentity::load(&path)).await.ok()?;
    loaded
        .inspect_err(|error| {
            tracing::warn!(error = chain(error), "the kept identity is unreadable");
        })
        .ok()
}

/// Asks for a certificate, keeps it, and only then shows it.
async fn renew_once(
    ctx: &Arc<RenewalContext>,
    target: &ClusterTarget,
    identity: &AgentIdentity,
) -> Result<AgentIdentity, RenewalError> {
    let unusable = |error: IdentityError| RenewalError::Refused(chain(&error));
    let csr_der = identity.signing_request().map_err(unusable)?.into();
    let request = retry::request(RenewRequest { csr_der }, RPC_TIMEOUT);
    let answer = AgentClient::new(target.lazy()).renew(request).await.map_err(classified)?;
    let answer = answer.into_inner();
    let certificate = answer.certificate_der.to_vec().into();
    let authorities = answer.authorities_der.iter().map(|one| one.to_vec().into()).collect();
    let renewed = identity.with_certificate(certificate).and_then(|new| new.trusting(authorities));
    let renewed = renewed.map_err(unusable)?;
    let (old, new) =
        (identity.validity().map_err(unusable)?, renewed.validity().map_err(unusable)?);
    // One that was made while a clock was ahead ends later than it should.
    let is_news = is_early(old) || renewed.authorities() != identity.authorities();
    if new.not_after_ms <= old.not_after_ms && !is_news {
        return Err(RenewalError::Refused(
            "the certificate that it gave ends no later than the one at hand; look at the coordinator's clock".into(),
        ));
    }
    let (kept, path) = (renewed.clone(), ctx.paths.identity());
    let saved = tokio::task::spawn_blocking(move || kept.save(&path)).await;
    match saved {
        Ok(saved) => saved.map_err(RenewalError::NotKept)?,
        Err(_) => return Err(RenewalError::Unreached(Status::cancelled("keeping it was cut off"))),
    }
    target.show(&renewed).map_err(|error| RenewalError::Refused(chain(&error)))?;
    ctx.client.channels.renew(target);
    tracing::info!(node = %renewed.node(), hours = hours_left(new), "certificate renewed");
    Ok(renewed)
}

fn classified(status: Status) -> RenewalError {
    match status.code() {
        Code::PermissionDenied
        | Code::Unauthenticated
        | Code::NotFound
        | Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::Unimplemented => RenewalError::Refused(status.message().to_owned()),
        _ => RenewalError::Unreached(status),
    }
}

/// When to renew; `jitter` is anything from 0 to the largest number.
fn due_ms(validity: CertValidity, jitter: u32) -> u64 {
    let spread = u128::from(validity.lifetime_ms() / SPREAD);
    let late = (spread * u128::from(jitter)) >> u32::BITS;
    validity.renew_at_ms().saturating_add(u64::try_from(late).unwrap_or(0))
}

fn hours_left(validity: CertValidity) -> u64 {
    validity.not_after_ms.saturating_sub(clock::utc_ms()) / 3_600_000
}

/// Whether a certificate is not good yet: a clock was wrong when it was made, or is now.
fn is_early(validity: CertValidity) -> bool {
    clock::utc_ms() < validity.not_before_ms
}

/// Waits until a certificate is to be renewed: in its time, or because it is not good yet and opens no session.
async fn wait_due(ctx: &RenewalContext, validity: CertValidity, jitter: u32) {
    let at_ms = due_ms(validity, jitter);
    loop {
        let left = Duration::from_millis(at_ms.saturating_sub(clock::utc_ms()));
        if left.is_zero() || (is_early(validity) && !*ctx.client.connected.borrow()) {
            return;
        }
        tokio::time::sleep(left.min(POLL_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f42_renewals_are_spread_and_leave_most_of_the_last_third() {
        let day = 86_400_000;
        let month = CertValidity { not_before_ms: 5 * day, not_after_ms: 35 * day };
        assert_eq!(due_ms(month, 0), 25 * day);
        let latest = due_ms(month, u32::MAX);
        assert!(latest > 25 * day + day / 3 && latest <= 25 * day + day / 2, "{latest}");
        let broken = CertValidity { not_before_ms: u64::MAX, not_after_ms: 0 };
        assert_eq!(due_ms(broken, u32::MAX), u64::MAX, "no overflow");
    }

    #[test]
    fn a_refusal_is_said_once() {
        let mut last_error = LastRenewalError::default();
        let news =
            ["removed", "removed", "other key", "removed"].map(|one| last_error.is_news(one));
        assert_eq!(news, [true, false, true, true]);
    }

    #[test]
    fn a_refusal_is_told_from_a_group_that_is_away() {
        for code in [Code::PermissionDenied, Code::Unauthenticated, Code::Unimplemented] {
            assert!(
                matches!(classified(Status::new(code, "no")), RenewalError::Refused(no) if no == "no")
            );
        }
        for code in [Code::Unavailable, Code::DeadlineExceeded, Code::ResourceExhausted] {
            assert!(
                matches!(classified(Status::new(code, "")), RenewalError::Unreached(_)),
                "{code:?}"
            );
        }
    }
}
