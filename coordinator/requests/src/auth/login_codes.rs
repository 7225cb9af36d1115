//! One-time codes with which a browser logs in, so that no link contains a token.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_transport::token::UserToken;

/// How long a code is valid: enough to get past the browser's warning about the certificate.
pub const LOGIN_CODE_TTL: Duration = Duration::from_secs(600);
/// Maximum number of unused codes per token. A further one replaces the oldest.
const CODES_PER_TOKEN_MAX: usize = 16;

/// The unused codes, oldest first. They exist only in the leader's memory.
#[derive(Default)]
pub struct LoginCodes(Mutex<VecDeque<PendingLogin>>);

struct PendingLogin {
    /// The code's hash, which is compared in constant time.
    hash: blake3::Hash,
    token: UserToken,
    expires_at: Instant,
}

impl fmt::Debug for LoginCodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoginCodes(..)")
    }
}

impl LoginCodes {
    /// Returns a new code for `token`: 160 random bits as hexadecimal digits.
    pub fn create(&self, token: UserToken, now: Instant) -> String {
        let code = UserToken::generate().secret.expose().to_owned();
        let mut pending = self.unexpired(now);
        let has_same_token = |login: &PendingLogin| login.token.id == token.id;
        if pending.iter().filter(|login| has_same_token(login)).count() >= CODES_PER_TOKEN_MAX
            && let Some(oldest) = pending.iter().position(has_same_token)
        {
            pending.remove(oldest);
        }

        let hash = blake3::hash(code.as_bytes());
        pending.push_back(PendingLogin { hash, token, expires_at: now + LOGIN_CODE_TTL });
        code
    }

    /// Invalidates `code` and returns its token. The caller checks that the token is still valid.
    pub fn redeem(&self, code: &str, now: Instant) -> Option<UserToken> {
        let mut pending = self.unexpired(now);
        let hash = blake3::hash(code.as_bytes());
        let index = pending.iter().position(|login| login.hash == hash)?;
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
    fn many_codes_replace_only_those_of_the_same_token() {
        let (codes, now) = (LoginCodes::default(), Instant::now());
        let (other, token) = (codes.create(UserToken::generate(), now), UserToken::generate());
        let created_codes: Vec<_> = (0..100).map(|_| codes.create(token.clone(), now)).collect();
        let valid = created_codes.iter().skip_while(|code| codes.redeem(code, now).is_none());
        assert_eq!(valid.count(), CODES_PER_TOKEN_MAX);
        assert!(codes.redeem(&other, now).is_some());
    }
}
