//! Verifies join tokens, and raises an alarm when a used, expired or revoked one is presented
//! (A18 in `docs/reference/faults.md`).
//!
//! Only a caller who has the token's secret triggers an alarm. A wrong guess is rejected and leaves
//! no event.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_replication::ReplicatedState;
use runyard_state::entity::{JoinedMember, Token, TokenKind};
use runyard_state::{Command, RaiseTokenAlarm};
use runyard_support::wall_ms;
use runyard_transport::retry::Backoff;
use runyard_transport::token::{TokenId, TokenPurpose, TokenSecret, hash};
use runyard_transport::{ConnectInfo, task};
use runyard_types::{Digest, NodeName, TimestampMs};
use tonic::{Request, Status};

use super::failure_limiter::AuthFailureLimiter;

/// Minimum interval between two alarms for a token. Uses in between are counted and
/// reported with the next alarm.
///
/// The interval doubles each time, so that a host that keeps restarting with a used token does not
/// push everything else out of the event log.
const ALARM_BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(86_400));

/// A well-formed join token presented by a caller.
#[derive(Debug, Clone)]
pub struct PresentedToken {
    pub id: TokenId,
    pub hash: Digest,
    /// The caller's address.
    client_ip: Option<IpAddr>,
}

impl PresentedToken {
    /// Parses a token's ID and secret, sent from address `client_ip`.
    pub fn parse(id: &str, secret: &str, client_ip: Option<IpAddr>) -> Result<Self, Status> {
        let malformed =
            || Status::unauthenticated("the join token is malformed; make sure to copy all of it");
        let id = TokenId::parse(id).ok_or_else(malformed)?;
        let secret = TokenSecret::parse(secret).ok_or_else(malformed)?;
        Ok(Self { hash: hash(TokenPurpose::Join, &id, &secret), id, client_ip })
    }
}

/// The caller that presented a join token, and the name under which it asked to join.
#[derive(Debug, Clone)]
pub struct JoinRequester {
    pub address: String,
    /// The requested node name; `None` for a coordinator.
    pub(crate) requested_name: Option<NodeName>,
}

impl JoinRequester {
    pub fn from_request<T>(request: &Request<T>, requested_name: Option<NodeName>) -> Self {
        let address = ConnectInfo::from_request(request)
            .map_or_else(String::new, |info| info.peer_addr.ip().to_canonical().to_string());
        Self { address, requested_name }
    }
}

/// Verifies single-use join tokens of one kind.
#[derive(Debug, Clone)]
pub struct JoinTokenVerifier {
    replicated: ReplicatedState,
    auth_failures: Arc<AuthFailureLimiter>,
    kind: TokenKind,
    alarms: Arc<TokenAlarmLimiter>,
}

impl JoinTokenVerifier {
    pub fn new(
        replicated: ReplicatedState,
        auth_failures: Arc<AuthFailureLimiter>,
        kind: TokenKind,
    ) -> Self {
        Self { replicated, auth_failures, kind, alarms: Arc::default() }
    }

    /// Returns the argument of `runyard token create` for this kind of token.
    fn kind_argument(&self) -> &'static str {
        match self.kind {
            TokenKind::PeerJoin => "peer",
            TokenKind::Pool => "pool",
            TokenKind::AgentJoin | TokenKind::User => "agent",
        }
    }

    /// Verifies a token. Returns `None` if it is usable, or the stored token if it is used, expired
    /// or revoked.
    ///
    /// # Errors
    /// Fails if no token of this kind has this secret, or if the address has sent too many invalid
    /// tokens.
    pub fn find_spent(&self, presented: &PresentedToken) -> Result<Option<Token>, Status> {
        let auth_failures = &self.auth_failures;
        auth_failures.check_not_blocked(presented.client_ip, presented.id.as_str())?;

        let view = self.replicated.local_view();
        let stored_token = view.state.tokens.get(presented.id.as_str());
        let stored_token =
            stored_token.filter(|token| token.kind == self.kind && token.hash == presented.hash);
        let stored_token = stored_token.ok_or_else(|| {
            auth_failures.record_failure(presented.client_ip, presented.id.as_str());
            let kind_argument = self.kind_argument();
            Status::permission_denied(format!(
                "the join token is unknown or of the wrong kind; create a new one with `runyard token \
                 create {kind_argument}`"
            ))
        })?;
        Ok(unusable_reason(stored_token).map(|_| stored_token.clone()))
    }

    /// Raises a rate-limited alarm for a token that is no longer usable, and returns the error for
    /// the caller.
    pub fn reject_with_alarm(&self, token: &Token, requester: JoinRequester) -> Status {
        if let Some(use_count) = self.alarms.record_use(&token.id, Instant::now()) {
            // Use a separate task, so that the alarm is committed even if the caller disconnects.
            drop(task::spawn(
                "token-alarm",
                raise_alarm(self.replicated.clone(), token.clone(), requester, use_count),
            ));
        }
        Status::permission_denied(refusal_message(token, self.kind_argument()))
    }
}

fn unusable_reason(token: &Token) -> Option<&'static str> {
    token.invalid_reason(TimestampMs(wall_ms()))
}

async fn raise_alarm(
    replicated: ReplicatedState,
    token: Token,
    requester: JoinRequester,
    use_count: u32,
) {
    let JoinRequester { address, requested_name } = requester;
    tracing::warn!(
        token = token.id,
        why = unusable_reason(&token),
        address,
        asked = requested_name.as_ref().map(NodeName::as_str),
        first = token.used_by.as_ref().map(ToString::to_string),
        times = use_count,
        "a used, expired or revoked join token was presented; it may have been stolen"
    );

    let command = RaiseTokenAlarm {
        id: token.id,
        secret_hash: token.hash,
        requested_name,
        address,
        times: use_count,
    };
    if let Err(error) = replicated.propose(Command::RaiseTokenAlarm(command)).await {
        tracing::warn!(%error, "failed to record join token alarm; it appears only in this log");
    }
}

fn refusal_message(token: &Token, kind_argument: &str) -> String {
    let id = &token.id;
    let create_hint = format!("create a new token with `runyard token create {kind_argument}`");
    let already_used = |member: &str, list_command: &str, remove_command: &str| {
        format!(
            "the join token {id} was already used by {member}. If you do not recognize it (`{list_command}`), the token \
             was stolen: remove that member with `{remove_command}`, and revoke any tokens stored with this one with \
             `runyard token revoke`. If it is this host and the join response was lost, remove it anyway; \
             {create_hint}"
        )
    };

    match &token.used_by {
        Some(JoinedMember::Node(node)) => already_used(
            &format!("node {node}"),
            "runyard nodes ls",
            &format!("runyard nodes rm {node}"),
        ),
        Some(JoinedMember::Peer(peer)) => already_used(
            &format!("coordinator {peer:016x}"),
            "runyard cluster status",
            &format!("runyard cluster remove {peer:016x}"),
        ),
        None => {
            let reason = unusable_reason(token).unwrap_or("used");
            format!(
                "the join token {id} is {reason}; see `runyard events {id}` for its history, and {create_hint}"
            )
        }
    }
}

/// Rate-limits alarms per token. Holds at most one entry for each token.
#[derive(Debug, Default)]
struct TokenAlarmLimiter(Mutex<BTreeMap<String, AlarmBackoff>>);

#[derive(Debug)]
struct AlarmBackoff {
    raised_at: Instant,
    /// Number of alarms after the first.
    repeats: u32,
    /// Number of uses since the last alarm.
    uses: u32,
}

impl TokenAlarmLimiter {
    /// Records a use of token `id`. If an alarm is due, returns the number of uses since the last
    /// one.
    fn record_use(&self, id: &str, now: Instant) -> Option<u32> {
        let mut backoffs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(backoff) = backoffs.get_mut(id) else {
            backoffs.insert(id.to_owned(), AlarmBackoff { raised_at: now, repeats: 0, uses: 0 });
            return Some(1);
        };

        backoff.uses = backoff.uses.saturating_add(1);
        if now.duration_since(backoff.raised_at)
            < ALARM_BACKOFF.delay_without_jitter(backoff.repeats)
        {
            return None;
        }

        backoff.raised_at = now;
        backoff.repeats = backoff.repeats.saturating_add(1);
        Some(std::mem::take(&mut backoff.uses))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a18_repeated_join_token_alarms_back_off_and_carry_a_count() {
        let (alarms, begun) = (TokenAlarmLimiter::default(), Instant::now());
        let at = |ms: u64| begun + Duration::from_millis(ms);
        let alarm_counts: Vec<u32> =
            (0..6_500).filter_map(|n| alarms.record_use("one", at(60 * n))).collect();
        assert_eq!(alarm_counts, [1, 1_000, 2_000]);
        assert_eq!(alarms.record_use("other", at(1)), Some(1), "each has its own pause");
    }

    #[test]
    fn a18_join_token_alarm_backoff_is_capped_at_one_day() {
        let (alarms, begun) = (TokenAlarmLimiter::default(), Instant::now());
        let at = |minute: u32| begun + ALARM_BACKOFF.base * minute;
        let alarm_counts: Vec<u32> =
            (0..30 * 1_440).filter_map(|minute| alarms.record_use("one", at(minute))).collect();
        assert_eq!(alarm_counts[..5], [1, 1, 2, 4, 8]);
        assert_eq!(alarm_counts[alarm_counts.len() - 20..], [1_440; 20]);
        assert!(alarm_counts.len() < 45, "{alarm_counts:?}");
    }
}
