//! Join tokens at the doors: whom they let in, and the alarm when one comes that lets nobody in any more (A18).
//!
//! Only who has a token's secret raises an alarm: whoever guesses is refused, and leaves nothing behind.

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

/// Between the first two alarms for one token; what comes meanwhile is counted, and told with the next. Each pause is
/// twice as long as the one before: a host that starts again and again with a used token must not push everything else
/// out of the events.
const PAUSE_MIN: Duration = Duration::from_secs(60);
/// The longest of these pauses.
const PAUSE_MAX: Duration = Duration::from_secs(86_400);

/// A token that was shown and is well formed.
#[derive(Debug, Clone)]
pub(crate) struct PresentedToken {
    pub(crate) id: TokenId,
    pub(crate) hash: Digest,
    /// By whom.
    from: Option<IpAddr>,
}

impl PresentedToken {
    /// The token with this id and secret, which came from there.
    pub(crate) fn read(id: &str, secret: &str, from: Option<IpAddr>) -> Result<Self, Status> {
        let malformed = || Status::unauthenticated("the join token is malformed; copy it whole");
        let id = TokenId::parse(id).ok_or_else(malformed)?;
        let secret = TokenSecret::parse(secret).ok_or_else(malformed)?;
        Ok(Self { hash: hash(TokenPurpose::Join, &id, &secret), id, from })
    }
}

/// Who showed a token, and as what he wanted to come in.
#[derive(Debug, Clone)]
pub(crate) struct JoinRequester {
    pub(crate) address: String,
    /// `None` for a coordinator.
    pub(crate) asked: Option<NodeName>,
}

impl JoinRequester {
    pub(crate) fn of<T>(request: &Request<T>, asked: Option<NodeName>) -> Self {
        let address = ConnectInfo::of(request)
            .map_or_else(String::new, |info| info.peer_addr.ip().to_canonical().to_string());
        Self { address, asked }
    }
}

/// A door that tokens of one kind open, once each.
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

    /// What `runyard token create` is told to make.
    fn word(&self) -> &'static str {
        if self.kind == TokenKind::PeerJoin { "peer" } else { "agent" }
    }

    /// The token, if it is over; `None` if it lets somebody in.
    ///
    /// # Errors
    /// There is none of this kind with this secret, or too many such came from there.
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
                "the join token is unknown here, or for something else; make a new one with `runyard token create {word}`"
            ))
        })?;
        Ok(why_over(known).map(|_| known.clone()))
    }

    /// Tells that a token came which is over; what its bearer is to read.
    pub(crate) fn alarm(&self, token: &Token, visitor: JoinRequester) -> Status {
        if let Some(times) = self.alarms.note(&token.id, Instant::now()) {
            // He may be gone before it is written: that must not keep it from being told.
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
        "a join token came that lets nobody in any more; it may have been stolen"
    );
    let (id, secret_hash) = (token.id, token.hash);
    let command = RaiseTokenAlarm { id, secret_hash, asked, address, times };
    if let Err(error) = replicated.propose(Command::RaiseTokenAlarm(command)).await {
        tracing::warn!(%error, "the alarm is in this log only");
    }
}

fn refusal(token: &Token, word: &str) -> String {
    let id = &token.id;
    let anew = format!("a new one is made with `runyard token create {word}`");
    let stolen = |by: &str, look: &str, out: &str| {
        format!(
            "the join token {id} was used already: it let in {by}. If that is none of yours (`{look}`), the token was stolen: put it out with `{out}`, and revoke tokens that lay beside this one with `runyard token revoke`. If it is this very host, whose answer was lost, put it out all the same; {anew}"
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
                "the join token {id} is {why}; `runyard events {id}` tells its story, and {anew}"
            )
        }
    }
}

/// When it was told of which token. As many as there are tokens at most.
#[derive(Debug, Default)]
struct TokenAlarmLimiter(Mutex<BTreeMap<String, AlarmBackoff>>);

#[derive(Debug)]
struct AlarmBackoff {
    at: Instant,
    /// Until it is told again, if it comes again.
    pause: Duration,
    /// How often it came since.
    since: u32,
}

impl TokenAlarmLimiter {
    /// Notes that a token came. How often it did since it was last told, if it is time to tell it again.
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
    fn a18_a_token_that_comes_again_and_again_is_told_ever_more_rarely_with_its_count() {
        let (alarms, begun) = (TokenAlarmLimiter::default(), Instant::now());
        let at = |ms: u64| begun + Duration::from_millis(ms);
        let told: Vec<u32> = (0..6_500).filter_map(|n| alarms.note("one", at(60 * n))).collect();
        assert_eq!(told, [1, 1_000, 2_000]);
        assert_eq!(alarms.note("other", at(1)), Some(1), "each has its own pause");
    }

    #[test]
    fn a18_a_token_that_comes_each_minute_for_a_month_is_told_each_day_in_the_end() {
        let (alarms, begun) = (TokenAlarmLimiter::default(), Instant::now());
        let at = |minute: u32| begun + PAUSE_MIN * minute;
        let told: Vec<u32> =
            (0..30 * 1_440).filter_map(|minute| alarms.note("one", at(minute))).collect();
        assert_eq!(told[..5], [1, 1, 2, 4, 8]);
        assert_eq!(told[told.len() - 20..], [1_440; 20]);
        assert!(told.len() < 45, "{told:?}");
    }
}
