//! Rate-limits failed authentication: an address that sends many invalid tokens is blocked for a
//! while (A42 in `docs/reference/faults.md`).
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
const BURST_MAX: u32 = 20;
/// One failure is forgotten per this interval.
const DECAY_INTERVAL: Duration = Duration::from_secs(3);
/// An address is blocked while its failures would take longer than this to be forgotten.
const BLOCK_THRESHOLD: Duration = DECAY_INTERVAL.saturating_mul(BURST_MAX - 1);
/// Maximum number of valid token IDs remembered per address.
const EXEMPT_TOKENS_MAX: usize = 64;
/// Maximum number of addresses tracked.
const ADDRESSES_MAX: usize = 16_384;

/// Tracks authentication failures per address.
#[derive(Debug, Default)]
pub struct AuthFailureLimiter(Mutex<HashMap<IpAddr, AuthFailures>>);

#[derive(Debug)]
struct AuthFailures {
    /// When all of the address's failures will have been forgotten.
    decayed_at: Instant,
    /// Whether the block has been logged.
    is_block_logged: bool,
    /// IDs of tokens that have authenticated from this address.
    exempt_tokens: Vec<String>,
}

impl AuthFailureLimiter {
    /// Checks whether the token `id` from address `client_ip` may be verified at all. `client_ip` is `None`
    /// for requests that did not arrive through a listener.
    ///
    /// A blocked address has its tokens rejected unchecked, because admitting the valid ones would
    /// be no limit at all. Accounts are never locked, or anyone who knew a token's ID could lock
    /// out its owner.
    ///
    /// # Errors
    /// `ResourceExhausted`, with a retry delay.
    pub fn check_not_blocked(&self, client_ip: Option<IpAddr>, id: &str) -> Result<(), Status> {
        client_ip.map_or(Ok(()), |ip| self.check_limit_at(ip, id, Instant::now()))
    }

    /// Records a successful authentication.
    pub(crate) fn record_success(&self, client_ip: Option<IpAddr>, id: &str) {
        if let Some(ip) = client_ip {
            self.record_success_at(ip, id, Instant::now());
        }
    }

    /// Records an unknown token or a wrong secret.
    pub fn record_failure(&self, client_ip: Option<IpAddr>, id: &str) {
        if let Some(ip) = client_ip {
            self.record_failure_at(ip, id, Instant::now());
        }
    }

    fn check_limit_at(&self, ip: IpAddr, id: &str, now: Instant) -> Result<(), Status> {
        let by_network = self.lock();
        let Some(failures) = by_network.get(&network_of(ip)) else { return Ok(()) };
        let decay_time = failures.decayed_at.saturating_duration_since(now);
        if decay_time <= BLOCK_THRESHOLD
            || failures.exempt_tokens.iter().any(|exempt_id| exempt_id == id)
        {
            return Ok(());
        }
        Err(retry::busy_status(
            "this address is temporarily blocked after too many invalid tokens; try again with a valid token",
        ))
    }

    fn record_success_at(&self, ip: IpAddr, id: &str, now: Instant) {
        let mut by_network = self.lock();
        let Some(failures) = entry(&mut by_network, network_of(ip), now) else { return };
        if failures.exempt_tokens.iter().any(|exempt_id| exempt_id == id) {
            return;
        }

        if failures.exempt_tokens.len() >= EXEMPT_TOKENS_MAX {
            failures.exempt_tokens.remove(0);
        }
        failures.exempt_tokens.push(id.to_owned());
    }

    fn record_failure_at(&self, ip: IpAddr, id: &str, now: Instant) {
        let mut by_network = self.lock();
        let Some(failures) = entry(&mut by_network, network_of(ip), now) else { return };
        // Remove the exemption, so that knowing a token's ID does not allow unlimited guesses at
        // its secret.
        failures.exempt_tokens.retain(|exempt_id| exempt_id != id);

        let previous_decay_time = failures.decayed_at.saturating_duration_since(now);
        let decay_time = (previous_decay_time + DECAY_INTERVAL).min(DECAY_INTERVAL * BURST_MAX);
        failures.decayed_at = now + decay_time;

        failures.is_block_logged &= !previous_decay_time.is_zero();
        if decay_time > BLOCK_THRESHOLD && !std::mem::replace(&mut failures.is_block_logged, true) {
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
    by_network: &mut HashMap<IpAddr, AuthFailures>,
    network: IpAddr,
    now: Instant,
) -> Option<&mut AuthFailures> {
    if by_network.len() >= ADDRESSES_MAX && !by_network.contains_key(&network) {
        by_network.retain(|_, failures| failures.decayed_at > now);
        if by_network.len() >= ADDRESSES_MAX {
            return None;
        }
    }

    let no_failures =
        || AuthFailures { decayed_at: now, is_block_logged: false, exempt_tokens: Vec::new() };
    Some(by_network.entry(network).or_insert_with(no_failures))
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
        for _ in 0..BURST_MAX {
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
        let soon = begun + DECAY_INTERVAL;
        assert!(hears(office, "bob", soon));
        auth_failures.record_failure_at(office, "guess", soon);
        assert!(!hears(office, "bob", soon));
        assert!(hears(office, "bob", begun + DECAY_INTERVAL * (BURST_MAX + 1)));
    }

    #[test]
    fn a42_auth_failure_limiter_memory_is_bounded() {
        let (auth_failures, now) = (AuthFailureLimiter::default(), Instant::now());
        let address = |n: usize| IpAddr::from(u32::try_from(n).expect("small").to_be_bytes());
        for n in 0..2 * ADDRESSES_MAX {
            auth_failures.record_success_at(address(n), "ada", now);
        }
        assert!(auth_failures.lock().len() <= ADDRESSES_MAX);
        for n in 0..2 * EXEMPT_TOKENS_MAX {
            auth_failures.record_success_at(address(1), &n.to_string(), now);
        }
        assert_eq!(auth_failures.lock()[&address(1)].exempt_tokens.len(), EXEMPT_TOKENS_MAX);
    }
}
