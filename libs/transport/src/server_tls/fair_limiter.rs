//! A concurrency limiter in which no single owner can take all permits.
//!
//! The listener uses it for connections without a client certificate and the coordinator for their
//! requests, both per address. The blob store uses it for transfers, per project.
//!
//! An owner's share depends on how many permits are free: the more it holds, the more must be free
//! for it to get another. Any number of greedy owners thus leave capacity for a modest one, and
//! shares even out as permits are released.
//!
//! Unlike half-open handshakes, permit holders may be legitimate and long-lived (a user following a
//! log), so the newest is rejected instead of evicting the oldest. Agents and peers are identified
//! by their certificates and not counted, so users and unknown clients cannot crowd out heartbeats.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::half_open::network_of;

/// A fixed number of permits, shared fairly between owners.
#[derive(Debug)]
pub struct FairLimiter<K: Eq + Hash = IpAddr> {
    table: Mutex<PermitCounts<K>>,
    per_owner_max: usize,
    max: usize,
}

#[derive(Debug)]
struct PermitCounts<K> {
    total: usize,
    by_owner: HashMap<K, usize>,
}

/// A permit from a `FairLimiter`, released when dropped.
#[derive(Debug)]
pub struct FairPermit<K: Eq + Hash = IpAddr> {
    limiter: Arc<FairLimiter<K>>,
    owner: K,
}

impl FairLimiter {
    /// Acquires a permit for a client at `ip`. Returns `None` if its address (its /64 for IPv6) has
    /// used its share, or no permits are free.
    pub fn try_acquire_for_ip(self: &Arc<Self>, ip: IpAddr) -> Option<FairPermit> {
        self.try_acquire_for_owner(network_of(ip))
    }
}

impl<K: Eq + Hash + Clone> FairLimiter<K> {
    /// Creates a limiter with `max` permits. One owner may hold at most `per_owner_max`, which
    /// should not exceed half of `max`.
    pub fn new(per_owner_max: usize, max: usize) -> Arc<Self> {
        let table = Mutex::new(PermitCounts { total: 0, by_owner: HashMap::new() });
        Arc::new(Self { table, per_owner_max, max })
    }

    /// Acquires a permit for `owner`. Returns `None` if the owner has used its share, or no permits
    /// are free.
    pub fn try_acquire_for_owner(self: &Arc<Self>, owner: K) -> Option<FairPermit<K>> {
        let mut table = self.lock();
        let owned = table.by_owner.get(&owner).copied().unwrap_or(0);
        if owned >= self.share(self.max.saturating_sub(table.total)) {
            return None;
        }

        table.by_owner.insert(owner.clone(), owned + 1);
        table.total += 1;
        Some(FairPermit { limiter: self.clone(), owner })
    }

    /// Returns how many permits an owner may hold when `free` are available: three times the number
    /// free beyond the last quarter. That quarter is reserved for owners with fewer than four
    /// permits, and its own last quarter for owners with none.
    ///
    /// This is the dynamic threshold scheme of Choudhury and Hahne. Equal shares per owner would
    /// give the second owner all remaining permits and the third none.
    fn share(&self, free: usize) -> usize {
        let general_share = free.saturating_sub(self.max / 4) * 3;
        let reserve_share = (free * 16).div_ceil(self.max.max(1));
        general_share.max(reserve_share).min(self.per_owner_max)
    }
}

impl<K: Eq + Hash> FairLimiter<K> {
    fn lock(&self) -> MutexGuard<'_, PermitCounts<K>> {
        // Poisoning is ignored, because every critical section leaves the table consistent.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Eq + Hash> Drop for FairPermit<K> {
    fn drop(&mut self) {
        let mut table = self.limiter.lock();
        table.total = table.total.saturating_sub(1);
        match table.by_owner.get_mut(&self.owner) {
            Some(owned) if *owned > 1 => *owned -= 1,
            _ => drop(table.by_owner.remove(&self.owner)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a38_fair_limiter_rejects_newcomers_when_full_and_frees_dropped_permits() {
        let limiter = FairLimiter::new(2, 3);
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let first = limiter.try_acquire_for_ip(ip("10.0.0.1")).expect("room");
        let _second = limiter.try_acquire_for_ip(ip("::ffff:10.0.0.1")).expect("room");
        assert!(limiter.try_acquire_for_ip(ip("10.0.0.1")).is_none(), "its address has its two");
        let third = limiter.try_acquire_for_ip(ip("10.0.0.2")).expect("room for another address");
        assert!(limiter.try_acquire_for_ip(ip("10.0.0.3")).is_none(), "all three are taken");
        drop((first, third));
        assert_eq!(limiter.lock().by_owner.len(), 1, "an address without connections is forgotten");
        let _again = limiter.try_acquire_for_ip(ip("10.0.0.1")).expect("its place came back");
        assert!(limiter.try_acquire_for_ip(ip("10.0.0.1")).is_none());
    }

    /// Acquires as many permits as `owner` can get.
    fn acquire_all_permits(
        limiter: &Arc<FairLimiter<usize>>,
        owner: usize,
    ) -> Vec<FairPermit<usize>> {
        std::iter::from_fn(|| limiter.try_acquire_for_owner(owner)).collect()
    }

    #[test]
    fn a39_busy_projects_always_leave_permits_for_a_quiet_project() {
        const CALM: usize = usize::MAX;
        for loud in 1..=100 {
            let limiter = FairLimiter::new(128, 256);
            // Acquire round-robin, like owners that started at the same time.
            let mut held = Vec::new();
            loop {
                let before = held.len();
                held.extend((0..loud).filter_map(|owner| limiter.try_acquire_for_owner(owner)));
                if held.len() == before {
                    break;
                }
            }
            assert!(held.len() >= 128, "{loud} have only {}", held.len());
            assert!(!acquire_all_permits(&limiter, CALM).is_empty(), "{loud} have all");
        }
        // Acquire sequentially, each owner taking as much as it can.
        let limiter = FairLimiter::new(128, 256);
        let held: Vec<_> = (0..16).map(|owner| acquire_all_permits(&limiter, owner)).collect();
        assert!(held.iter().all(|held| !held.is_empty()));
        assert!(!acquire_all_permits(&limiter, CALM).is_empty());
    }

    #[test]
    fn a39_late_owners_reach_fair_share_as_permits_are_released() {
        let limiter = FairLimiter::new(128, 256);
        let (mut first, mut second) =
            (acquire_all_permits(&limiter, 1), acquire_all_permits(&limiter, 2));
        assert!(first.len() > 2 * second.len(), "{} and {}", first.len(), second.len());
        for _ in 0..256 {
            // Each finished transfer is immediately followed by another.
            first.pop();
            first.extend(acquire_all_permits(&limiter, 1));
            second.extend(acquire_all_permits(&limiter, 2));
        }
        assert!(first.len().abs_diff(second.len()) < 5, "{} and {}", first.len(), second.len());
    }
}
