//! Detects clock skew by comparing this coordinator's wall clock with those of the other
//! coordinators.
//!
//! The state takes its time from the leader, for cron, expiry and display. A leader with a wrong
//! clock would spread the wrong time, so it steps down as soon as it sees that a majority
//! disagrees.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Maximum tolerated offset from the median of the other clocks.
pub const SKEW_MS_MAX: i64 = 5_000;
/// Length of a sampling window. Any message may have been delayed, so the least delayed sample in
/// the window is used.
const WINDOW_MS: i64 = 2_000;
/// A peer that has not been seen for this long is ignored.
const EXPIRY_MS: i64 = 30_000;

/// A simultaneous reading of this peer's monotonic and wall clocks.
#[derive(Debug, Clone, Copy)]
pub struct ClockReading {
    /// Monotonic time since this peer started.
    pub monotonic_ms: i64,
    pub wall_ms: i64,
}

/// Tracks the other peers' wall clocks to detect clock skew.
#[derive(Debug)]
pub struct ClockSkewDetector {
    started: Instant,
    samples: Mutex<BTreeMap<u64, PeerClockSample>>,
}

/// An estimate of another peer's wall clock, stored as its value when this peer's monotonic clock
/// was zero. A jump of the local wall clock is thus detected immediately, not only with the next
/// message.
#[derive(Debug, Clone, Copy)]
struct PeerClockSample {
    window_start_ms: i64,
    wall_at_zero_ms: i64,
    /// `wall_at_zero_ms` of the previous window. Without it there are too few samples.
    previous_estimate_ms: Option<i64>,
    /// Whether the peer reported the reading itself, rather than the leader relaying it.
    is_direct: bool,
    /// When the peer was last seen, directly or through the leader.
    last_seen_ms: i64,
}

impl PeerClockSample {
    /// Returns how far the other clock is ahead of this peer's.
    fn ahead_ms(&self, now: ClockReading) -> Option<i64> {
        let is_fresh = now.monotonic_ms - self.window_start_ms < EXPIRY_MS;
        let wall_at_zero_ms = self.wall_at_zero_ms.max(self.previous_estimate_ms?);
        is_fresh.then_some(wall_at_zero_ms + now.monotonic_ms - now.wall_ms)
    }
}

impl ClockSkewDetector {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), samples: Mutex::default() }
    }

    pub fn now(&self) -> ClockReading {
        let monotonic_ms = self.started.elapsed().as_millis() as i64;
        ClockReading { monotonic_ms, wall_ms: runyard_support::wall_ms() as i64 }
    }

    fn samples(&self) -> MutexGuard<'_, BTreeMap<u64, PeerClockSample>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a peer's clock read `wall_ms`, as reported by the peer itself or, unless
    /// `is_direct`, by the leader. Returns whether the skew should be evaluated again.
    pub fn record(&self, peer: u64, wall_ms: u64, is_direct: bool, now: ClockReading) -> bool {
        // Older binaries send no clock reading.
        let Some(wall_ms) = i64::try_from(wall_ms).ok().filter(|ms| *ms > 0) else { return false };
        let wall_at_zero_ms = wall_ms.saturating_sub(now.monotonic_ms);
        let last_seen_ms = now.monotonic_ms;
        let new_sample = PeerClockSample {
            window_start_ms: last_seen_ms,
            wall_at_zero_ms,
            previous_estimate_ms: None,
            is_direct,
            last_seen_ms,
        };

        let mut samples = self.samples();
        let sample = samples.entry(peer).or_insert(new_sample);
        sample.last_seen_ms = last_seen_ms;
        let age_ms = now.monotonic_ms - sample.window_start_ms;

        // Ignore the leader's relayed reading of a peer that reports directly, because it is older.
        if sample.is_direct && !is_direct && age_ms < EXPIRY_MS {
            return false;
        }
        // Continue the current window, unless the peer has just started to report directly.
        if age_ms < WINDOW_MS && sample.is_direct >= is_direct {
            sample.wall_at_zero_ms = sample.wall_at_zero_ms.max(wall_at_zero_ms);
            return false;
        }

        let previous_estimate_ms = (age_ms < EXPIRY_MS).then_some(sample.wall_at_zero_ms);
        *sample = PeerClockSample { previous_estimate_ms, ..new_sample };
        true
    }

    /// Returns how long ago a peer was last seen, capped at this peer's uptime. This may be up to
    /// 30 seconds too low, because a leader keeps relaying a clock for that long.
    pub fn silence_ms(&self, peer: u64, now: ClockReading) -> u64 {
        let last_seen_ms = self.samples().get(&peer).map(|sample| sample.last_seen_ms);
        (now.monotonic_ms - last_seen_ms.unwrap_or_default()).unsigned_abs()
    }

    /// Returns the current wall-clock estimates of the peers that report directly to this one, as
    /// pairs of peer ID and milliseconds.
    pub fn direct_readings(&self, now: ClockReading) -> Vec<(u64, u64)> {
        let samples = self.samples();
        let direct = samples.iter().filter(|(_, sample)| sample.is_direct);
        direct
            .filter_map(|(peer, sample)| Some((*peer, sample.ahead_ms(now)? + now.wall_ms)))
            .filter_map(|(peer, wall_ms)| Some((peer, u64::try_from(wall_ms).ok()?)))
            .collect()
    }

    /// Returns how far this peer's clock is ahead of the others', if a majority of the voters show
    /// it to be wrong.
    pub fn own_skew_ms(&self, voters: &[u64], now: ClockReading) -> Option<i64> {
        let samples = self.samples();
        let offsets = voters.iter().filter_map(|peer| samples.get(peer)?.ahead_ms(now));
        let mut offsets: Vec<i64> = offsets.collect();

        let slower_count = offsets.iter().filter(|ahead_ms| **ahead_ms < -SKEW_MS_MAX).count();
        let faster_count = offsets.iter().filter(|ahead_ms| **ahead_ms > SKEW_MS_MAX).count();
        let majority = voters.len() / 2 + 1;
        (slower_count >= majority || faster_count >= majority)
            .then(|| distance_from_median(0, &mut offsets))
    }

    /// Returns how far each clock in the cluster, including this peer's, is ahead of the median of
    /// the others.
    pub fn offsets(&self, own_id: u64, now: ClockReading) -> BTreeMap<u64, i64> {
        let samples = self.samples();
        let peer_offsets =
            samples.iter().filter_map(|(peer, sample)| Some((*peer, sample.ahead_ms(now)?)));
        let ahead_ms: BTreeMap<u64, i64> = peer_offsets.chain([(own_id, 0)]).collect();
        drop(samples);
        if ahead_ms.len() < 2 {
            return BTreeMap::new();
        }

        let skew_of = |peer: &u64| {
            let mut other_offsets: Vec<i64> = ahead_ms
                .iter()
                .filter(|(id, _)| *id != peer)
                .map(|(_, ahead_ms)| *ahead_ms)
                .collect();
            distance_from_median(ahead_ms[peer], &mut other_offsets)
        };
        ahead_ms.keys().map(|peer| (*peer, skew_of(peer))).collect()
    }
}

/// Returns the distance of `offset` from the median of `other_offsets`. For an even count, any value between
/// the middle two counts as the median.
fn distance_from_median(offset: i64, other_offsets: &mut [i64]) -> i64 {
    other_offsets.sort_unstable();
    match other_offsets.len() {
        0 => 0,
        len => offset - offset.clamp(other_offsets[(len - 1) / 2], other_offsets[len / 2]),
    }
}

/// Formats a clock offset for messages.
pub fn describe_skew(skew_ms: i64) -> String {
    let amount = match (skew_ms.unsigned_abs() + 500) / 1_000 {
        seconds @ ..=119 => format!("{seconds} s"),
        seconds @ ..=7_199 => format!("{} min", (seconds + 30) / 60),
        seconds @ ..=172_799 => format!("{} h", (seconds + 1_800) / 3_600),
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    };
    format!("{amount} {} the others'", if skew_ms < 0 { "behind" } else { "ahead of" })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const START: i64 = 1_700_000_000_000;

    fn at(steady_ms: i64, jump: i64) -> ClockReading {
        ClockReading { monotonic_ms: steady_ms, wall_ms: START + steady_ms + jump }
    }

    /// Feeds in ten seconds of samples from peers whose clocks are ahead of true time by the given
    /// amounts.
    fn hear(clocks: &ClockSkewDetector, from: i64, others: &[(u64, i64)]) {
        for ms in (from..from + 10_000).step_by(100) {
            for (peer, ahead) in others {
                clocks.record(*peer, (START + ms + ahead) as u64, true, at(ms + 3, 0));
            }
        }
    }

    #[test]
    fn f21_clock_is_skewed_only_if_it_disagrees_with_most_peers() {
        for (voters, others, wrong) in [
            (3, vec![(2, 0), (3, 0)], false),
            (3, vec![(2, 4_000), (3, 4_500)], false),
            (3, vec![(2, HOUR), (3, HOUR)], true),
            (3, vec![(2, -HOUR), (3, -6_000)], true),
            // Either the other peer is wrong, or there is no majority.
            (3, vec![(2, HOUR), (3, 0)], false),
            (3, vec![(2, HOUR), (3, -HOUR)], false),
            (3, vec![(2, HOUR)], false),
            (2, vec![(2, HOUR)], false),
            (1, vec![], false),
            (5, vec![(2, HOUR), (3, HOUR), (4, 0), (5, 0)], false),
            (5, vec![(2, HOUR), (3, HOUR), (4, HOUR), (5, 0)], true),
        ] {
            let clocks = ClockSkewDetector::new();
            hear(&clocks, 0, &others);
            let voters: Vec<u64> = (1..=voters).collect();
            let skew_ms = clocks.own_skew_ms(&voters, at(10_000, 0));
            assert_eq!(skew_ms.is_some(), wrong, "{voters:?} {others:?}: {skew_ms:?}");
        }
    }

    #[test]
    fn f21_local_clock_jump_is_detected_before_next_peer_message() {
        let clocks = ClockSkewDetector::new();
        hear(&clocks, 0, &[(2, 0), (3, 0)]);
        let year = 365 * 24 * HOUR;
        for jump in [HOUR, -HOUR, 10 * year, -10 * year] {
            let wrong = clocks.own_skew_ms(&[1, 2, 3], at(10_050, jump)).expect("it jumped");
            assert!((wrong - jump).abs() < 100, "{wrong} after {jump}");
        }
        assert_eq!(clocks.own_skew_ms(&[1, 2, 3], at(10_050, 0)), None, "it is put right");
        let offsets = clocks.offsets(1, at(10_050, HOUR));
        assert!((offsets[&1] - HOUR).abs() < 100 && offsets[&2].abs() < 100, "{offsets:?}");
    }

    #[test]
    fn f21_delayed_messages_and_process_pauses_are_not_clock_skew() {
        let clocks = ClockSkewDetector::new();
        hear(&clocks, 0, &[(2, 0), (3, 0)]);
        // The process is paused for eight seconds and then reads the queued messages.
        for peer in [2, 3] {
            clocks.record(peer, (START + 10_000) as u64, true, at(18_000, 0));
        }
        assert_eq!(clocks.own_skew_ms(&[1, 2, 3], at(18_001, 0)), None);
        hear(&clocks, 18_010, &[(2, 0), (3, 0)]);
        assert_eq!(clocks.own_skew_ms(&[1, 2, 3], at(28_100, 0)), None);
        // A silent peer is eventually ignored.
        assert_eq!(clocks.own_skew_ms(&[1, 2, 3], at(100_000, HOUR)), None);
        assert_eq!(clocks.silence_ms(2, at(100_000, 0)), 100_000 - 27_913);
        assert!(clocks.offsets(1, at(100_000, 0)).is_empty());
    }

    #[test]
    fn f21_relayed_clock_readings_are_used_only_without_direct_readings() {
        let clocks = ClockSkewDetector::new();
        for ms in (0..10_000).step_by(100) {
            clocks.record(2, (START + ms + HOUR) as u64, true, at(ms, 0));
            clocks.record(3, (START + ms + HOUR) as u64, false, at(ms, 0));
            // A stale relayed reading of a peer that reports directly.
            clocks.record(2, START as u64, false, at(ms, 0));
        }
        let now = at(10_000, 0);
        assert!(clocks.own_skew_ms(&[1, 2, 3], now).is_some());
        let direct: Vec<u64> =
            clocks.direct_readings(now).into_iter().map(|(peer, _)| peer).collect();
        assert_eq!(direct, [2]);
    }
}
