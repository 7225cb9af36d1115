//! Weighted, unbiased random choice of the revision for a request. Weights are in thousandths.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderName};
use runyard_types::Digest;

use crate::revision::Revision;
use crate::rng::AtomicRng;
use crate::route::RouteRevision;

/// The weight of a revision that gets every request.
pub(crate) const FULL_WEIGHT: u32 = 1_000;

/// The probability of choosing each revision. Stored with every request for the error monitor.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct TrafficShares(BTreeMap<u32, f64>);

impl TrafficShares {
    pub(crate) fn share_of(&self, revision: u32) -> f64 {
        self.0.get(&revision).copied().unwrap_or(0.0)
    }
}

/// The revisions that currently get traffic. It is replaced as a whole, so a rollback is one
/// pointer swap.
#[derive(Debug, Default)]
pub(crate) struct TrafficSplit {
    /// Each revision with the end of its subrange of `0..total`.
    parts: Vec<(u32, Arc<Revision>)>,
    total: u32,
    /// The revision that gets the remaining traffic, and the retries of the others.
    pub(crate) fallback: Option<Arc<Revision>>,
    pub(crate) shares: Arc<TrafficShares>,
    /// The ready revisions whose rollout has not finished.
    pub(crate) rolling_out: Vec<Arc<Revision>>,
    /// The route has no serving revision, and one is ready but has no weight yet.
    pub(crate) awaits_weight: bool,
    /// The revision that gets copies of requests.
    pub(crate) shadow: Option<Arc<Revision>>,
    pub(crate) sticky: Option<StickyHeader>,
    /// Whether all routed revisions speak gRPC, so that other requests are refused.
    pub(crate) is_grpc_only: bool,
}

/// The request header whose value keeps a user on one revision.
#[derive(Debug)]
pub(crate) struct StickyHeader {
    name: HeaderName,
    /// Differs between rollouts, so that each tries its canary on other users.
    salt: u64,
}

impl StickyHeader {
    pub(crate) fn for_revision(newest: &RouteRevision) -> Option<Self> {
        let name = newest.traffic.sticky_header.as_ref()?.parse().ok()?;
        Some(Self { name, salt: newest.number.into() })
    }
}

impl TrafficSplit {
    /// Builds a split from `weighted`, the ready revisions other than `fallback` with their weights.
    /// `fallback` gets the remainder of `total_weight`. Without it, the others share all traffic.
    pub(crate) fn new(
        weighted: Vec<(u32, Arc<Revision>)>,
        fallback: Option<Arc<Revision>>,
        total_weight: u32,
    ) -> Self {
        let used: u32 = weighted.iter().map(|(weight, _)| weight).sum();
        let mut parts = weighted;
        if let Some(fallback) = &fallback {
            parts.push((total_weight.saturating_sub(used), Arc::clone(fallback)));
        }
        parts.retain(|(weight, _)| *weight > 0);

        let total: u32 = parts.iter().map(|(weight, _)| weight).sum();
        let shares = parts
            .iter()
            .map(|(weight, revision)| (revision.number, f64::from(*weight) / f64::from(total)));
        let shares = Arc::new(TrafficShares(shares.collect()));

        let mut end = 0;
        for (weight, _) in &mut parts {
            end += *weight;
            *weight = end;
        }
        Self { parts, total, fallback, shares, ..Self::default() }
    }

    /// Returns the hash of a request's sticky header, which is the same on every gateway.
    pub(crate) fn user_hash(&self, request: &HeaderMap) -> Option<u64> {
        let value = request.get(&self.sticky.as_ref()?.name).filter(|value| !value.is_empty())?;
        Digest::of(value.as_bytes()).as_bytes().first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Picks a revision for a request. Returns `None` if none is ready.
    ///
    /// A user has a fixed position, and the canary's subrange starts at zero. The canary therefore
    /// keeps its users as its weight grows.
    pub(crate) fn draw(&self, rng: &AtomicRng, user: Option<u64>) -> Option<&Arc<Revision>> {
        let position = match (self.parts.len(), user.zip(self.sticky.as_ref())) {
            (0 | 1, _) => 0,
            (_, Some((user, sticky))) => AtomicRng::new(user ^ sticky.salt).below(self.total),
            (_, None) => rng.below(self.total),
        };
        self.parts.iter().find(|(end, _)| position < *end).map(|(_, revision)| revision)
    }

    /// Decides whether to mirror a request, and returns the revision that gets the copy.
    pub(crate) fn draw_shadow(&self, rng: &AtomicRng) -> Option<&Arc<Revision>> {
        self.shadow.as_ref().filter(|shadow| rng.below(FULL_WEIGHT) < shadow.spec().mirror_permille)
    }

    /// Returns a revision that a request may select: it is in rollout, or has traffic anyway.
    pub(crate) fn previewable_revision(&self, number: u32) -> Option<&Arc<Revision>> {
        let weighted = self.parts.iter().map(|(_, revision)| revision);
        weighted.chain(&self.rolling_out).find(|revision| revision.number == number)
    }

    /// Returns whether several revisions get requests or their copies.
    pub(crate) fn compares_revisions(&self) -> bool {
        self.parts.len() > 1 || self.shadow.is_some()
    }

    pub(crate) fn has_traffic(&self, number: u32) -> bool {
        self.parts.iter().any(|(_, revision)| revision.number == number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(number: u32) -> Arc<Revision> {
        Arc::new(Revision::new(&RouteRevision { number, ..RouteRevision::default() }))
    }

    #[test]
    fn traffic_shares_are_within_binomial_bounds() {
        // 99.9% of binomial samples lie within 3.29 standard deviations.
        for (seed, weight) in [(1, 1), (2, 50), (3, 200), (4, 333), (5, 999)] {
            let split = TrafficSplit::new(vec![(weight, revision(2))], Some(revision(1)), 1_000);
            let rng = AtomicRng::new(seed);
            let n = 100_000;
            let hits =
                (0..n).filter(|_| split.draw(&rng, None).is_some_and(|r| r.number == 2)).count();
            let p = f64::from(weight) / 1_000.0;
            let band = 3.29 * (f64::from(n) * p * (1.0 - p)).sqrt();
            let off = (hits as f64 - f64::from(n) * p).abs();
            assert!(off <= band, "{weight} per mille: {hits} of {n}, off by {off}, band {band}");
        }
    }

    #[test]
    fn serving_revision_gets_only_the_remaining_traffic_share() {
        let all = TrafficSplit::new(vec![(1_000, revision(2))], Some(revision(1)), 1_000);
        assert!(!all.has_traffic(1) && all.shares.share_of(2) == 1.0);
        let none = TrafficSplit::new(Vec::new(), Some(revision(1)), 1_000);
        assert!(none.shares.share_of(1) == 1.0);
        let alone = TrafficSplit::new(vec![(100, revision(2)), (300, revision(3))], None, 1_000);
        assert!(alone.shares.share_of(3) == 0.75 && alone.draw(&AtomicRng::new(0), None).is_some());
        assert!(TrafficSplit::default().draw(&AtomicRng::new(0), None).is_none());
    }
}
