//! Rate-limits failed authentication: an address that sends many invalid tokens is blocked for a
//! while (A42).
//!
//! Tokens are too long to guess. The limiter reduces the cost of such attempts to an address
//! lookup, and logs the address. Tokens that previously succeeded from a blocked address still
//! work, because a whole office may share one address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_transport::{network_of, retry};
use tonic::Status;

/// Number of invalid tokens that an address may send in a burst.
const FREE: u32 = 20;
/// One failure is forgotten per this interval.
const FORGOTTEN_IN: Duration = Duration::from_secs(3);
/// An address is blocked while its failures would take longer than this to be forgotten.
const LISTENED_TO: Duration = FORGOTTEN_IN.saturating_mul(FREE - 1);
/// Maximum number of valid token IDs remembered per address.
const AT_HOME_MAX: usize = 64;
/// Maximum number of addresses tracked.
const ADDRESSES_MAX: usize = 16_384;

/// Tracks authentication failures per address.
#[derive(Debug, Default)]
pub(crate) struct AuthFailureLimiter(Mutex<HashMap<IpAddr, AuthFailures>>);

#[derive(Debug)]
struct AuthFailures {
    /// When all of the address's failures will have been forgotten.
    forgotten: Instant,
    /// Whether the block has been logged.
    is_told: bool,
    /// IDs of tokens that have authenticated from this address.
    at_home: Vec<String>,
}

impl AuthFailureLimiter {
    /// Checks whether the token `id` from address `from` may be verified at all. `from` is `None`
    /// for requests that did not arrive through a listener.
    ///
    /// A blocked address has its tokens rejected unchecked, because admitting the valid ones would
    /// be no limit at all. Accounts are never locked, or anyone who knew a token's ID could lock
    /// out its owner.
    ///
    /// # Errors
    /// `ResourceExhausted`, with a retry delay.
    pub(crate) fn check(&self, from: Option<IpAddr>, id: &str) -> Result<(), Status> {
        from.map_or(Ok(()), |ip| self.check_limit_at(ip, id, Instant::now()))
    }

    /// Records a successful authentication.
    pub(crate) fn record_success(&self, from: Option<IpAddr>, id: &str) {
        if let Some(ip) = from {
            self.record_success_at(ip, id, Instant::now());
        }
    }

    /// Records an unknown token or a wrong secret.
    pub(crate) fn record_failure(&self, from: Option<IpAddr>, id: &str) {
        if let Some(ip) = from {
            self.record_failure_at(ip, id, Instant::now());
        }
    }

    fn check_limit_at(&self, ip: IpAddr, id: &str, now: Instant) -> Result<(), Status> {
        let all = self.lock();
        let Some(shown) = all.get(&network_of(ip)) else { return Ok(()) };
        let left = shown.forgotten.saturating_duration_since(now);
        if left <= LISTENED_TO || shown.at_home.iter().any(|known| known == id) {
            return Ok(());
        }
        Err(retry::busy(
            "this address is temporarily blocked after too many invalid tokens; try again with a valid token",
        ))
    }

    fn record_success_at(&self, ip: IpAddr, id: &str, now: Instant) {
        let mut all = self.lock();
        let Some(shown) = entry(&mut all, network_of(ip), now) else { return };
        if shown.at_home.iter().any(|known| known == id) {
            return;
        }
        if shown.at_home.len() >= AT_HOME_MAX {
            shown.at_home.remove(0);
        }
        shown.at_home.push(id.to_owned());
    }

    fn record_failure_at(&self, ip: IpAddr, id: &str, now: Instant) {
        let mut all = self.lock();
        let Some(shown) = entry(&mut all, network_of(ip), now) else { return };
        // Remove the exemption, so that knowing a token's ID does not allow unlimited guesses at
        // its secret.
        shown.at_home.retain(|known| known != id);
        let before = shown.forgotten.saturating_duration_since(now);
        let left = (before + FORGOTTEN_IN).min(FORGOTTEN_IN * FREE);
        shown.forgotten = now + left;
        shown.is_told &= !before.is_zero();
        if left > LISTENED_TO && !std::mem::replace(&mut shown.is_told, true) {
            tracing::warn!(%ip, "too many invalid tokens; temporarily blocking address");
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, AuthFailures>> {
        // Every critical section leaves the map consistent, so poisoning can be ignored.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the entry for `network`, creating it if needed. Returns `None` if the table is full of
/// addresses with recent failures.
fn entry(
    all: &mut HashMap<IpAddr, AuthFailures>,
    network: IpAddr,
    now: Instant,
) -> Option<&mut AuthFailures> {
    if all.len() >= ADDRESSES_MAX && !all.contains_key(&network) {
        all.retain(|_, shown| shown.forgotten > now);
        if all.len() >= ADDRESSES_MAX {
            return None;
        }
    }
    let new = || AuthFailures { forgotten: now, is_told: false, at_home: Vec::new() };
    Some(all.entry(network).or_insert_with(new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a42_repeated_auth_failures_throttle_only_that_address() {
        let (auth_failures, begun) = (AuthFailureLimiter::default(), Instant::now());
        let (office, home): (IpAddr, IpAddr) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let hears = |ip, id, now| auth_failures.check_limit_at(ip, id, now).is_ok();
        auth_failures.record_success_at(office, "ada", begun);
        for _ in 0..FREE {
            assert!(hears(office, "guess", begun));
            auth_failures.record_failure_at(office, "guess", begun);
        }
        assert!(!hears(office, "guess", begun) && !hears(office, "bob", begun));
        assert!(hears(office, "ada", begun), "she was let in from there before");
        assert!(hears(home, "bob", begun));
        // A wrong secret for a known ID removes its exemption.
        auth_failures.record_failure_at(office, "ada", begun);
        assert!(!hears(office, "ada", begun));
        // However many failures there were, the block ends soon; then one attempt is allowed at a
        // time.
        (0..1_000).for_each(|_| auth_failures.record_failure_at(office, "guess", begun));
        let soon = begun + FORGOTTEN_IN;
        assert!(hears(office, "bob", soon));
        auth_failures.record_failure_at(office, "guess", soon);
        assert!(!hears(office, "bob", soon));
        assert!(hears(office, "bob", begun + FORGOTTEN_IN * (FREE + 1)));
    }

    #[test]
    fn a42_auth_failure_limiter_memory_is_bounded() {
        let (auth_failures, now) = (AuthFailureLimiter::default(), Instant::now());
        let address = |n: usize| IpAddr::from(u32::try_from(n).expect("small").to_be_bytes());
        for n in 0..2 * ADDRESSES_MAX {
            auth_failures.record_success_at(address(n), "ada", now);
        }
        assert!(auth_failures.lock().len() <= ADDRESSES_MAX);
        for n in 0..2 * AT_HOME_MAX {
            auth_failures.record_success_at(address(1), &n.to_string(), now);
        }
        assert_eq!(auth_failures.lock()[&address(1)].at_home.len(), AT_HOME_MAX);
    }
}
