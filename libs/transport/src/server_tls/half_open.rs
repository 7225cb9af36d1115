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
    next_sequence: u64,
    by_eviction_order: BTreeMap<EvictionOrder, PendingHandshake>,
    per_ip: HashMap<IpAddr, usize>,
}

#[derive(Debug)]
struct PendingHandshake {
    ip: IpAddr,
    started_at: Instant,
    evicted: CancellationToken,
}

/// A slot in the handshake table, released when dropped.
#[derive(Debug)]
pub(super) struct HandshakePermit {
    limiter: Arc<HandshakeLimiter>,
    order: EvictionOrder,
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
        let is_ip_saturated = table.count(ip) >= self.per_ip_max;
        if table.by_eviction_order.len() >= self.max
            && let Some((order, victim)) = table
                .by_eviction_order
                .iter()
                .find(|(_, handshake)| !is_ip_saturated || handshake.ip == ip)
        {
            let (has_client_hello, _) = *order;
            let looks_legitimate =
                has_client_hello && victim.started_at.elapsed() < EXPECTED_HANDSHAKE_TIME;
            if looks_legitimate && is_ip_saturated {
                return None;
            }

            let order = *order;
            if let Some(victim) = table.remove(order) {
                victim.evicted.cancel();
            }
        }

        let has_client_hello = false;
        let order = (has_client_hello, table.next_sequence);
        table.next_sequence += 1;
        let evicted = CancellationToken::new();
        let handshake =
            PendingHandshake { ip, started_at: Instant::now(), evicted: evicted.clone() };
        table.by_eviction_order.insert(order, handshake);
        *table.per_ip.entry(ip).or_default() += 1;
        Some(HandshakePermit { limiter: self.clone(), order, ip, evicted })
    }

    fn lock(&self) -> MutexGuard<'_, HandshakeTable> {
        // Poisoning is ignored, because every critical section leaves the table consistent.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(test)]
    fn len(&self) -> usize {
        self.lock().by_eviction_order.len()
    }
}

impl HandshakeTable {
    fn count(&self, ip: IpAddr) -> usize {
        self.per_ip.get(&ip).copied().unwrap_or(0)
    }

    fn remove(&mut self, order: EvictionOrder) -> Option<PendingHandshake> {
        let handshake = self.by_eviction_order.remove(&order)?;
        match self.per_ip.get_mut(&handshake.ip) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.per_ip.remove(&handshake.ip)),
        }
        Some(handshake)
    }
}

impl HandshakePermit {
    /// Records that the client has sent its `ClientHello`.
    pub(super) fn record_client_hello(&mut self) {
        let mut table = self.limiter.lock();
        // The handshake may have been evicted in the meantime.
        if let Some(handshake) = table.by_eviction_order.remove(&self.order) {
            let (has_client_hello, _) = &mut self.order;
            *has_client_hello = true;
            table.by_eviction_order.insert(self.order, handshake);
        }
    }

    /// Returns whether this handshake's address is over its limit, in which case a silent client is
    /// not waited for.
    pub(super) fn is_ip_saturated(&self) -> bool {
        self.limiter.lock().count(self.ip) > self.limiter.per_ip_max
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.limiter.lock().remove(self.order);
    }
}

/// Returns the address that limits are counted by: an IPv4 address itself, or the /64 of an IPv6
/// address, which usually belongs to one customer.
pub fn network_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(v6) => {
            let segments = v6.segments();
            IpAddr::V6(Ipv6Addr::new(
                segments[0],
                segments[1],
                segments[2],
                segments[3],
                0,
                0,
                0,
                0,
            ))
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
        slots[0].record_client_hello();
        slots.push(table.admit(ip("10.0.0.4")).expect("a place"));
        assert_eq!(kept(&slots), [true, false, true, true]);
        // This `ClientHello` comes too late: the handshake was already evicted.
        slots[1].record_client_hello();
        assert_eq!(table.len(), 3);
    }

    #[test]
    fn a38_handshake_burst_from_one_address_does_not_evict_itself() {
        let table = HandshakeLimiter::new(2, 3);
        let mut slots = slots(&table, (0..3).map(|_| "10.0.0.1".into()));
        slots.iter_mut().for_each(HandshakePermit::record_client_hello);
        assert!(table.admit(ip("::ffff:10.0.0.1")).is_none(), "they are about to be done");
        slots.push(table.admit(ip("10.0.0.2")).expect("a place for another address"));
        slots[3].record_client_hello();
        assert_eq!(kept(&slots), [false, true, true, true]);
        for handshake in table.lock().by_eviction_order.values_mut() {
            handshake.started_at -= EXPECTED_HANDSHAKE_TIME;
        }
        let _late = table.admit(ip("10.0.0.1")).expect("nobody honest takes so long");
        assert_eq!(kept(&slots), [false, false, true, true]);
    }

    #[test]
    fn a38_handshake_flood_does_not_evict_other_addresses() {
        let table = HandshakeLimiter::new(2, 3);
        let mut flood = slots(&table, (0..3).map(|_| "10.0.0.1".into()));
        flood.iter_mut().for_each(HandshakePermit::record_client_hello);
        let other = table.admit(ip("10.0.0.2")).expect("a place");
        assert!(table.admit(ip("10.0.0.1")).is_none());
        assert!(!other.evicted.is_cancelled());
    }

    #[test]
    fn a38_handshake_limiter_counts_an_ipv6_prefix_as_one_address() {
        let table = HandshakeLimiter::new(1, 100);
        let first = table.admit(ip("2001:db8:1:2::1")).expect("a place");
        let other = table.admit(ip("2001:db8:1:3::1")).expect("a place");
        assert!(!first.is_ip_saturated() && !other.is_ip_saturated());
        let _second = table.admit(ip("2001:db8:1:2:ffff::9")).expect("a place");
        assert!(first.is_ip_saturated() && !other.is_ip_saturated());
    }
}
