//! Limits the number of half-open TLS handshakes, evicting silent clients first.
//!
//! A legitimate client sends its `ClientHello` at once and finishes in milliseconds. But when a
//! fleet loses its leader, hundreds of agents reconnect at the same moment, perhaps from one
//! address, and the host needs a while to serve them all. If the newest then evicted the oldest,
//! none would ever finish. Handshakes without a `ClientHello` are therefore evicted first, and an
//! address that already has many gets no more while all of them are recent.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::limits::EXPECTED_HANDSHAKE_TIME;

#[derive(Debug)]
pub(super) struct HandshakeLimiter {
    table: Mutex<HandshakeTable>,
    per_ip_max: usize,
    max: usize,
}

/// Sort key for eviction: handshakes without a `ClientHello` first, then the others, oldest first
/// within each.
type EvictionOrder = (bool, u64);

#[derive(Debug, Default)]
struct HandshakeTable {
    next: u64,
    by_turn: BTreeMap<EvictionOrder, PendingHandshake>,
    per_ip: HashMap<IpAddr, usize>,
}

#[derive(Debug)]
struct PendingHandshake {
    ip: IpAddr,
    begun: Instant,
    evicted: CancellationToken,
}

/// A slot in the handshake table, released when dropped.
#[derive(Debug)]
pub(super) struct HandshakePermit {
    owner: Arc<HandshakeLimiter>,
    turn: EvictionOrder,
    ip: IpAddr,
    /// Cancelled when a newer handshake evicts this one.
    pub(super) evicted: CancellationToken,
}

impl HandshakeLimiter {
    pub(super) fn new(per_ip_max: usize, max: usize) -> Arc<Self> {
        Arc::new(Self { table: Mutex::default(), per_ip_max, max })
    }

    /// Admits a handshake from `ip`, evicting another if the table is full. Returns `None` instead
    /// if that address already has many handshakes and all of them are recent and have sent a
    /// `ClientHello`.
    pub(super) fn admit(self: &Arc<Self>, ip: IpAddr) -> Option<HandshakePermit> {
        let ip = network_of(ip);
        let mut table = self.lock();
        // An address with many handshakes can only evict its own.
        let is_crowded = table.count(ip) >= self.per_ip_max;
        if table.by_turn.len() >= self.max
            && let Some((turn, first)) =
                table.by_turn.iter().find(|(_, guest)| !is_crowded || guest.ip == ip)
        {
            let (has_greeted, _) = *turn;
            let is_honest = has_greeted && first.begun.elapsed() < EXPECTED_HANDSHAKE_TIME;
            if is_honest && is_crowded {
                return None;
            }
            let turn = *turn;
            if let Some(first) = table.remove(turn) {
                first.evicted.cancel();
            }
        }
        let turn = (false, table.next);
        table.next += 1;
        let evicted = CancellationToken::new();
        let guest = PendingHandshake { ip, begun: Instant::now(), evicted: evicted.clone() };
        table.by_turn.insert(turn, guest);
        *table.per_ip.entry(ip).or_default() += 1;
        Some(HandshakePermit { owner: self.clone(), turn, ip, evicted })
    }

    fn lock(&self) -> MutexGuard<'_, HandshakeTable> {
        // Poisoning is ignored, because every critical section leaves the table consistent.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(test)]
    fn len(&self) -> usize {
        self.lock().by_turn.len()
    }
}

impl HandshakeTable {
    fn count(&self, ip: IpAddr) -> usize {
        self.per_ip.get(&ip).copied().unwrap_or(0)
    }

    fn remove(&mut self, turn: EvictionOrder) -> Option<PendingHandshake> {
        let guest = self.by_turn.remove(&turn)?;
        match self.per_ip.get_mut(&guest.ip) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.per_ip.remove(&guest.ip)),
        }
        Some(guest)
    }
}

impl HandshakePermit {
    /// Records that the client has sent its `ClientHello`.
    pub(super) fn greeted(&mut self) {
        let mut table = self.owner.lock();
        // The handshake may have been evicted in the meantime.
        if let Some(guest) = table.by_turn.remove(&self.turn) {
            self.turn.0 = true;
            table.by_turn.insert(self.turn, guest);
        }
    }

    /// Returns whether this handshake's address is over its limit, in which case a silent client is
    /// not waited for.
    pub(super) fn is_crowded(&self) -> bool {
        self.owner.lock().count(self.ip) > self.owner.per_ip_max
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.owner.lock().remove(self.turn);
    }
}

/// Returns the address that limits are counted by: an IPv4 address itself, or the /64 of an IPv6
/// address, which usually belongs to one customer.
pub fn network_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(v6) => {
            let s = v6.segments();
            IpAddr::V6(Ipv6Addr::new(s[0], s[1], s[2], s[3], 0, 0, 0, 0))
        }
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn slots(
        table: &Arc<HandshakeLimiter>,
        ips: impl Iterator<Item = String>,
    ) -> Vec<HandshakePermit> {
        ips.map(|text| table.admit(ip(&text)).expect("a place")).collect()
    }

    fn kept(slots: &[HandshakePermit]) -> Vec<bool> {
        slots.iter().map(|slot| !slot.evicted.is_cancelled()).collect()
    }

    #[test]
    fn a38_full_handshake_table_evicts_the_oldest() {
        let table = HandshakeLimiter::new(100, 3);
        let slots = slots(&table, (1..=6).map(|n| format!("10.0.0.{n}")));
        assert_eq!(kept(&slots), [false, false, false, true, true, true]);
        assert_eq!(table.len(), 3);
        drop(slots);
        assert_eq!(table.len(), 0);
        assert!(table.lock().per_ip.is_empty());
    }

    #[test]
    fn a38_handshakes_without_client_hello_are_evicted_first() {
        let table = HandshakeLimiter::new(100, 3);
        let mut slots = slots(&table, (1..=3).map(|n| format!("10.0.0.{n}")));
        slots[0].greeted();
        slots.push(table.admit(ip("10.0.0.4")).expect("a place"));
        assert_eq!(kept(&slots), [true, false, true, true]);
        // This `ClientHello` comes too late: the handshake was already evicted.
        slots[1].greeted();
        assert_eq!(table.len(), 3);
    }

    #[tokio::test]
    async fn a38_handshake_burst_from_one_address_does_not_evict_itself() {
        let table = HandshakeLimiter::new(2, 3);
        let mut slots = slots(&table, (0..3).map(|_| "10.0.0.1".into()));
        slots.iter_mut().for_each(HandshakePermit::greeted);
        assert!(table.admit(ip("::ffff:10.0.0.1")).is_none(), "they are about to be done");
        slots.push(table.admit(ip("10.0.0.2")).expect("a place for another address"));
        slots[3].greeted();
        assert_eq!(kept(&slots), [false, true, true, true]);
        tokio::time::sleep(EXPECTED_HANDSHAKE_TIME).await;
        let _late = table.admit(ip("10.0.0.1")).expect("nobody honest takes so long");
        assert_eq!(kept(&slots), [false, false, true, true]);
    }

    #[test]
    fn a38_handshake_flood_does_not_evict_other_addresses() {
        let table = HandshakeLimiter::new(2, 3);
        let mut flood = slots(&table, (0..3).map(|_| "10.0.0.1".into()));
        flood.iter_mut().for_each(HandshakePermit::greeted);
        let other = table.admit(ip("10.0.0.2")).expect("a place");
        assert!(table.admit(ip("10.0.0.1")).is_none());
        assert!(!other.evicted.is_cancelled());
    }

    #[test]
    fn a38_handshake_limiter_counts_an_ipv6_prefix_as_one_address() {
        let table = HandshakeLimiter::new(1, 100);
        let first = table.admit(ip("2001:db8:1:2::1")).expect("a place");
        let other = table.admit(ip("2001:db8:1:3::1")).expect("a place");
        assert!(!first.is_crowded() && !other.is_crowded());
        let _second = table.admit(ip("2001:db8:1:2:ffff::9")).expect("a place");
        assert!(first.is_crowded() && !other.is_crowded());
    }
}
