//! Verifies join tokens, and raises an alarm when a used, expired or revoked one is presented
//! (A18).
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
use runyard_transport::token::{TokenId, TokenPurpose, TokenSecret, hash};
use runyard_transport::{ConnectInfo, task};
use runyard_types::{Digest, NodeName, TimestampMs};
use tonic::{Request, Status};

use super::failure_limiter::AuthFailureLimiter;

/// Minimum interval between the first two alarms for a token. Uses in between are counted and
/// reported with the next alarm.
///
/// The interval doubles each time, so that a host that keeps restarting with a used token does not
/// push everything else out of the event log.
const PAUSE_MIN: Duration = Duration::from_secs(60);
/// Maximum interval between alarms.
const PAUSE_MAX: Duration = Duration::from_secs(86_400);

/// A well-formed join token presented by a caller.
#[derive(Debug, Clone)]
pub(crate) struct PresentedToken {
    pub(crate) id: TokenId,
    pub(crate) hash: Digest,
    /// The caller's address.
    from: Option<IpAddr>,
}

impl PresentedToken {
    /// Parses a token's ID and secret, sent from address `from`.
    pub(crate) fn read(id: &str, secret: &str, from: Option<IpAddr>) -> Result<Self, Status> {
        let malformed =
            || Status::unauthenticated("the join token is malformed; make sure to copy all of it");
        let id = TokenId::parse(id).ok_or_else(malformed)?;
        let secret = TokenSecret::parse(secret).ok_or_else(malformed)?;
        Ok(Self { hash: hash(TokenPurpose::Join, &id, &secret), id, from })
    }
}

/// The caller that presented a join token, and the name under which it asked to join.
#[derive(Debug, Clone)]
pub(crate) struct JoinRequester {
    pub(crate) address: String,
    /// The requested node name; `None` for a coordinator.
    pub(crate) asked: Option<NodeName>,
}

impl JoinRequester {
    pub(crate) fn of<T>(request: &Request<T>, asked: Option<NodeName>) -> Self {
        let address = ConnectInfo::of(request)
            .map_or_else(String::new, |info| info.peer_addr.ip().to_canonical().to_string());
        Self { address, asked }
    }
}

/// Verifies single-use join tokens of one kind.
#[derive(Debug, Clone)]
pub(crate) struct JoinTokenVerifier {
    replicated: ReplicatedState,
    auth_failures: Arc<AuthFailureLimiter>,
    kind: TokenKind,
    alarms: Arc<TokenAlarmLimiter>,
}

impl JoinTokenVerifier {
    pub(crate) fn new(
        replicated: ReplicatedState,
        auth_failures: Arc<AuthFailureLimiter>,
        kind: TokenKind,
    ) -> Self {
        Self { replicated, auth_failures, kind, alarms: Arc::default() }
    }

    /// Returns the argument of `runyard token create` for this kind of token.
    fn word(&self) -> &'static str {
        if self.kind == TokenKind::PeerJoin { "peer" } else { "agent" }
    }

    /// Verifies a token. Returns `None` if it is usable, or the stored token if it is used, expired
    /// or revoked.
    ///
    /// # Errors
    /// Fails if no token of this kind has this secret, or if the address has sent too many invalid
    /// tokens.
    pub(crate) fn look(&self, shown: &PresentedToken) -> Result<Option<Token>, Status> {
        let auth_failures = &self.auth_failures;
        auth_failures.check(shown.from, shown.id.as_str())?;
        let view = self.replicated.local_view();
        let known = view.state.tokens.get(shown.id.as_str());
        let known = known.filter(|token| token.kind == self.kind && token.hash == shown.hash);
        let known = known.ok_or_else(|| {
            auth_failures.record_failure(shown.from, shown.id.as_str());
            let word = self.word();
            Status::permission_denied(format!(
                "the join token is unknown or of the wrong kind; create a new one with `runyard token \
                 create {word}`"
            ))
        })?;
        Ok(why_over(known).map(|_| known.clone()))
    }

    /// Raises a rate-limited alarm for a token that is no longer usable, and returns the error for
    /// the caller.
    pub(crate) fn alarm(&self, token: &Token, visitor: JoinRequester) -> Status {
        if let Some(times) = self.alarms.note(&token.id, Instant::now()) {
            // Use a separate task, so that the alarm is committed even if the caller disconnects.
            drop(task::spawn(
                "token-alarm",
                raise_alarm(self.replicated.clone(), token.clone(), visitor, times),
            ));
        }
        Status::permission_denied(refusal(token, self.word()))
    }
}

fn why_over(token: &Token) -> Option<&'static str> {
    token.why_over(TimestampMs(wall_ms()))
}

async fn raise_alarm(
    replicated: ReplicatedState,
    token: Token,
    visitor: JoinRequester,
    times: u32,
) {
    let JoinRequester { address, asked } = visitor;
    tracing::warn!(
        token = token.id,
        why = why_over(&token),
        address,
        asked = asked.as_ref().map(NodeName::as_str),
        first = token.used_by.as_ref().map(ToString::to_string),
        times,
        "a used, expired or revoked join token was presented; it may have been stolen"
    );
    let (id, secret_hash) = (token.id, token.hash);
    let command = RaiseTokenAlarm { id, secret_hash, asked, address, times };
    if let Err(error) = replicated.propose(Command::RaiseTokenAlarm(command)).await {
        tracing::warn!(%error, "failed to record join token alarm; it appears only in this log");
    }
}

fn refusal(token: &Token, word: &str) -> String {
    let id = &token.id;
    let anew = format!("create a new token with `runyard token create {word}`");
    let stolen = |by: &str, look: &str, out: &str| {
        format!(
            "the join token {id} was already used by {by}. If you do not recognize it (`{look}`), the token \
             was stolen: remove that member with `{out}`, and revoke any tokens stored with this one with \
             `runyard token revoke`. If it is this host and the join response was lost, remove it anyway; \
             {anew}"
        )
    };
    match &token.used_by {
        Some(JoinedMember::Node(node)) => {
            stolen(&format!("node {node}"), "runyard nodes ls", &format!("runyard nodes rm {node}"))
        }
        Some(JoinedMember::Peer(peer)) => stolen(
            &format!("coordinator {peer:016x}"),
            "runyard cluster status",
            &format!("runyard cluster remove {peer:016x}"),
        ),
        None => {
            let why = why_over(token).unwrap_or("used");
            format!(
                "the join token {id} is {why}; see `runyard events {id}` for its history, and {anew}"
            )
        }
    }
}

/// Rate-limits alarms per token. Holds at most one entry for each token.
#[derive(Debug, Default)]
struct TokenAlarmLimiter(Mutex<BTreeMap<String, AlarmBackoff>>);

#[derive(Debug)]
struct AlarmBackoff {
    at: Instant,
    /// Minimum delay before the next alarm.
    pause: Duration,
    /// Number of uses since the last alarm.
    since: u32,
}

impl TokenAlarmLimiter {
    /// Records a use of token `id`. If an alarm is due, returns the number of uses since the last
    /// one.
    fn note(&self, id: &str, now: Instant) -> Option<u32> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(told) = all.get_mut(id) else {
            all.insert(id.to_owned(), AlarmBackoff { at: now, pause: PAUSE_MIN, since: 0 });
            return Some(1);
        };
        told.since = told.since.saturating_add(1);
        if now.duration_since(told.at) < told.pause {
            return None;
        }
        told.at = now;
        told.pause = (told.pause * 2).min(PAUSE_MAX);
        Some(std::mem::take(&mut told.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a18_repeated_join_token_alarms_back_off_and_carry_a_count() {
        let (alarms, begun) = (TokenAlarmLimiter::default(), Instant::now());
        let at = |ms: u64| begun + Duration::from_millis(ms);
        let told: Vec<u32> = (0..6_500).filter_map(|n| alarms.note("one", at(60 * n))).collect();
        assert_eq!(told, [1, 1_000, 2_000]);
        assert_eq!(alarms.note("other", at(1)), Some(1), "each has its own pause");
    }

    #[test]
    fn a18_join_token_alarm_backoff_is_capped_at_one_day() {
        let (alarms, begun) = (TokenAlarmLimiter::default(), Instant::now());
        let at = |minute: u32| begun + PAUSE_MIN * minute;
        let told: Vec<u32> =
            (0..30 * 1_440).filter_map(|minute| alarms.note("one", at(minute))).collect();
        assert_eq!(told[..5], [1, 1, 2, 4, 8]);
        assert_eq!(told[told.len() - 20..], [1_440; 20]);
        assert!(told.len() < 45, "{told:?}");
    }
}
