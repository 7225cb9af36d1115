//! One-time codes with which a browser or `runyard login` gets a token, so that no link or page contains one.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_transport::token::UserToken;
use runyard_types::Digest;

/// How long a code is valid: enough to get past the browser's warning about the certificate.
pub const LOGIN_CODE_TTL: Duration = Duration::from_secs(600);
/// Maximum number of unused codes per token. A further one replaces the oldest.
const CODES_PER_TOKEN_MAX: usize = 16;
/// Maximum number of unused codes for the CLI, each of which has a token of its own.
const CLI_CODES_MAX: usize = 1_024;

/// The unused codes, oldest first. They exist only in the leader's memory.
#[derive(Default)]
pub struct LoginCodes(Mutex<VecDeque<PendingLogin>>);

struct PendingLogin {
    /// The code's hash, which is compared in constant time.
    hash: blake3::Hash,
    /// The hash of the verifier that the CLI must present too, or `None` in a code for a browser.
    challenge: Option<Digest>,
    token: UserToken,
    expires_at: Instant,
}

impl fmt::Debug for LoginCodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoginCodes(..)")
    }
}

impl LoginCodes {
    /// Returns a browser's new code for `token`: 160 random bits as hexadecimal digits.
    pub fn create(&self, token: UserToken, now: Instant) -> String {
        self.insert(token, None, now)
    }

    /// Returns a new code that works only with the verifier whose hash is `challenge`.
    pub fn create_for_cli(&self, token: UserToken, challenge: Digest, now: Instant) -> String {
        self.insert(token, Some(challenge), now)
    }

    /// Invalidates `code` and returns its token. The caller checks that the token is still valid.
    pub fn redeem(&self, code: &str, now: Instant) -> Option<UserToken> {
        self.take(code, None, now)
    }

    /// Like [`Self::redeem`]. `challenge` is the hash of the verifier that the CLI has presented.
    pub fn redeem_for_cli(&self, code: &str, challenge: Digest, now: Instant) -> Option<UserToken> {
        self.take(code, Some(challenge), now)
    }

    fn insert(&self, token: UserToken, challenge: Option<Digest>, now: Instant) -> String {
        let code = UserToken::generate().secret.expose().to_owned();
        let mut pending = self.unexpired(now);
        let limit = if challenge.is_some() { CLI_CODES_MAX } else { CODES_PER_TOKEN_MAX };
        let shares_limit = |login: &PendingLogin| match challenge {
            Some(_) => login.challenge.is_some(),
            None => login.token.id == token.id,
        };
        if pending.iter().filter(|login| shares_limit(login)).count() >= limit
            && let Some(oldest) = pending.iter().position(shares_limit)
        {
            pending.remove(oldest);
        }

        let hash = blake3::hash(code.as_bytes());
        pending.push_back(PendingLogin {
            hash,
            challenge,
            token,
            expires_at: now + LOGIN_CODE_TTL,
        });
        code
    }

    fn take(&self, code: &str, challenge: Option<Digest>, now: Instant) -> Option<UserToken> {
        let mut pending = self.unexpired(now);
        let hash = blake3::hash(code.as_bytes());
        let index = pending.iter().position(|it| it.hash == hash && it.challenge == challenge)?;
        pending.remove(index).map(|login| login.token)
    }

    fn unexpired(&self, now: Instant) -> MutexGuard<'_, VecDeque<PendingLogin>> {
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending.retain(|login| login.expires_at > now);
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_works_once_until_it_expires() {
        let (codes, token, now) = (LoginCodes::default(), UserToken::generate(), Instant::now());
        let [first, second] = [(); 2].map(|()| codes.create(token.clone(), now));
        assert_eq!(codes.redeem(&first, now).map(|found| found.expose()), Some(token.expose()));
        assert!(codes.redeem(&first, now).is_none());
        assert!(codes.redeem(&second, now + LOGIN_CODE_TTL).is_none());
    }

    #[test]
    fn cli_code_needs_its_verifier_and_logs_no_browser_in() {
        let (codes, challenge, now) = (LoginCodes::default(), Digest::of(b"own"), Instant::now());
        let code = codes.create_for_cli(UserToken::generate(), challenge, now);
        assert!(codes.redeem(&code, now).is_none());
        assert!(codes.redeem_for_cli(&code, Digest::of(b"other"), now).is_none());
        assert!(codes.redeem_for_cli(&code, challenge, now).is_some());
        assert!(codes.redeem_for_cli(&code, challenge, now).is_none());
    }

    #[test]
    fn many_codes_replace_only_those_of_the_same_token() {
        let (codes, now) = (LoginCodes::default(), Instant::now());
        let (other, token) = (codes.create(UserToken::generate(), now), UserToken::generate());
        let created_codes: Vec<_> = (0..100).map(|_| codes.create(token.clone(), now)).collect();
        let valid = created_codes.iter().skip_while(|code| codes.redeem(code, now).is_none());
        assert_eq!(valid.count(), CODES_PER_TOKEN_MAX);
        assert!(codes.redeem(&other, now).is_some());
    }
}
