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
pub const OFF_MS_MAX: i64 = 5_000;
/// Length of a sampling window. Any message may have been delayed, so the least delayed sample in
/// the window is used.
const LISTEN_MS: i64 = 2_000;
/// A peer that has not been seen for this long is ignored.
const FORGET_MS: i64 = 30_000;

/// A simultaneous reading of this peer's monotonic and wall clocks.
#[derive(Debug, Clone, Copy)]
pub struct ClockReading {
    /// Monotonic time since this peer started.
    pub steady_ms: i64,
    pub wall_ms: i64,
}

/// Tracks the other peers' wall clocks to detect clock skew.
#[derive(Debug)]
pub struct ClockSkewDetector {
    started: Instant,
    heard: Mutex<BTreeMap<u64, PeerClockSample>>,
}

/// An estimate of another peer's wall clock, stored as its value when this peer's monotonic clock
/// was zero. A jump of the local wall clock is thus detected immediately, not only with the next
/// message.
#[derive(Debug, Clone, Copy)]
struct PeerClockSample {
    began_ms: i64,
    zero_ms: i64,
    /// `zero_ms` of the previous window. Without it there are too few samples.
    before: Option<i64>,
    is_direct: bool,
    /// When the peer was last seen, directly or through the leader.
    spoke_ms: i64,
}

impl PeerClockSample {
    /// Returns how far the other clock is ahead of this peer's.
    fn ahead(&self, now: ClockReading) -> Option<i64> {
        let is_fresh = now.steady_ms - self.began_ms < FORGET_MS;
        let zero_ms = self.zero_ms.max(self.before?);
        is_fresh.then_some(zero_ms + now.steady_ms - now.wall_ms)
    }
}

impl ClockSkewDetector {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), heard: Mutex::default() }
    }

    pub fn now(&self) -> ClockReading {
        let steady_ms = self.started.elapsed().as_millis() as i64;
        ClockReading { steady_ms, wall_ms: runyard_support::wall_ms() as i64 }
    }

    fn heard(&self) -> MutexGuard<'_, BTreeMap<u64, PeerClockSample>> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a peer's clock read `wall_ms`, as reported by the peer itself or, unless
    /// `is_direct`, by the leader. Returns whether the skew should be evaluated again.
    pub fn note(&self, peer: u64, wall_ms: u64, is_direct: bool, now: ClockReading) -> bool {
        // Older binaries send no clock reading.
        let Some(wall_ms) = i64::try_from(wall_ms).ok().filter(|ms| *ms > 0) else { return false };
        let zero_ms = wall_ms.saturating_sub(now.steady_ms);
        let spoke_ms = now.steady_ms;
        let new =
            PeerClockSample { began_ms: spoke_ms, zero_ms, before: None, is_direct, spoke_ms };
        let mut all = self.heard();
        let heard = all.entry(peer).or_insert(new);
        heard.spoke_ms = spoke_ms;
        let age_ms = now.steady_ms - heard.began_ms;
        // Ignore the leader's relayed reading of a peer that reports directly, because it is older.
        if heard.is_direct && !is_direct && age_ms < FORGET_MS {
            return false;
        }
        // Continue the current window, unless the peer has just started to report directly.
        if age_ms < LISTEN_MS && heard.is_direct >= is_direct {
            heard.zero_ms = heard.zero_ms.max(zero_ms);
            return false;
        }
        let before = (age_ms < FORGET_MS).then_some(heard.zero_ms);
        *heard = PeerClockSample { before, ..new };
        true
    }

    /// Returns how long ago a peer was last seen, capped at this peer's uptime. This may be up to
    /// 30 seconds too low, because a leader keeps relaying a clock for that long.
    pub fn silence_ms(&self, peer: u64, now: ClockReading) -> u64 {
        let spoke_ms = self.heard().get(&peer).map(|heard| heard.spoke_ms);
        (now.steady_ms - spoke_ms.unwrap_or_default()).unsigned_abs()
    }

    /// Returns the current wall-clock estimates of the peers that report directly to this one.
    pub fn direct(&self, now: ClockReading) -> Vec<(u64, u64)> {
        let all = self.heard();
        let direct = all.iter().filter(|(_, heard)| heard.is_direct);
        direct
            .filter_map(|(peer, heard)| Some((*peer, heard.ahead(now)? + now.wall_ms)))
            .filter_map(|(peer, wall_ms)| Some((peer, u64::try_from(wall_ms).ok()?)))
            .collect()
    }

    /// Returns how far this peer's clock is ahead of the others', if a majority of the voters show
    /// it to be wrong.
    pub fn wrong(&self, voters: &[u64], now: ClockReading) -> Option<i64> {
        let all = self.heard();
        let others = voters.iter().filter_map(|peer| all.get(peer)?.ahead(now));
        let mut others: Vec<i64> = others.collect();
        let before = others.iter().filter(|ahead| **ahead < -OFF_MS_MAX).count();
        let behind = others.iter().filter(|ahead| **ahead > OFF_MS_MAX).count();
        let most = voters.len() / 2 + 1;
        (before >= most || behind >= most).then(|| off(0, &mut others))
    }

    /// Returns how far each clock in the cluster, including this peer's, is ahead of the median of
    /// the others.
    pub fn offsets(&self, own: u64, now: ClockReading) -> BTreeMap<u64, i64> {
        let all = self.heard();
        let others = all.iter().filter_map(|(peer, heard)| Some((*peer, heard.ahead(now)?)));
        let ahead: BTreeMap<u64, i64> = others.chain([(own, 0)]).collect();
        drop(all);
        if ahead.len() < 2 {
            return BTreeMap::new();
        }
        let of = |peer: &u64| {
            let mut others: Vec<i64> =
                ahead.iter().filter(|(id, _)| *id != peer).map(|(_, ahead)| *ahead).collect();
            off(ahead[peer], &mut others)
        };
        ahead.keys().map(|peer| (*peer, of(peer))).collect()
    }
}

/// Returns the distance of `own` from the median of `others`. For an even count, any value between
/// the middle two counts as the median.
fn off(own: i64, others: &mut [i64]) -> i64 {
    others.sort_unstable();
    match others.len() {
        0 => 0,
        len => own - own.clamp(others[(len - 1) / 2], others[len / 2]),
    }
}

/// Formats a clock offset for messages.
pub fn describe_skew(off_ms: i64) -> String {
    let far = match (off_ms.unsigned_abs() + 500) / 1_000 {
        seconds @ ..=119 => format!("{seconds} s"),
        seconds @ ..=7_199 => format!("{} min", (seconds + 30) / 60),
        seconds @ ..=172_799 => format!("{} h", (seconds + 1_800) / 3_600),
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    };
    format!("{far} {} the others'", if off_ms < 0 { "behind" } else { "ahead of" })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const START: i64 = 1_700_000_000_000;

    fn at(steady_ms: i64, jump: i64) -> ClockReading {
        ClockReading { steady_ms, wall_ms: START + steady_ms + jump }
    }

    /// Feeds in ten seconds of samples from peers whose clocks are ahead of true time by the given
    /// amounts.
    fn hear(clocks: &ClockSkewDetector, from: i64, others: &[(u64, i64)]) {
        for ms in (from..from + 10_000).step_by(100) {
            for (peer, ahead) in others {
                clocks.note(*peer, (START + ms + ahead) as u64, true, at(ms + 3, 0));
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
            let said = clocks.wrong(&voters, at(10_000, 0));
            assert_eq!(said.is_some(), wrong, "{voters:?} {others:?}: {said:?}");
        }
    }

    #[test]
    fn f21_local_clock_jump_is_detected_before_next_peer_message() {
        let clocks = ClockSkewDetector::new();
        hear(&clocks, 0, &[(2, 0), (3, 0)]);
        let year = 365 * 24 * HOUR;
        for jump in [HOUR, -HOUR, 10 * year, -10 * year] {
            let wrong = clocks.wrong(&[1, 2, 3], at(10_050, jump)).expect("it jumped");
            assert!((wrong - jump).abs() < 100, "{wrong} after {jump}");
        }
        assert_eq!(clocks.wrong(&[1, 2, 3], at(10_050, 0)), None, "it is put right");
        let offsets = clocks.offsets(1, at(10_050, HOUR));
        assert!((offsets[&1] - HOUR).abs() < 100 && offsets[&2].abs() < 100, "{offsets:?}");
    }

    #[test]
    fn f21_delayed_messages_and_process_pauses_are_not_clock_skew() {
        let clocks = ClockSkewDetector::new();
        hear(&clocks, 0, &[(2, 0), (3, 0)]);
        // The process is paused for eight seconds and then reads the queued messages.
        for peer in [2, 3] {
            clocks.note(peer, (START + 10_000) as u64, true, at(18_000, 0));
        }
        assert_eq!(clocks.wrong(&[1, 2, 3], at(18_001, 0)), None);
        hear(&clocks, 18_010, &[(2, 0), (3, 0)]);
        assert_eq!(clocks.wrong(&[1, 2, 3], at(28_100, 0)), None);
        // A silent peer is eventually ignored.
        assert_eq!(clocks.wrong(&[1, 2, 3], at(100_000, HOUR)), None);
        assert_eq!(clocks.silence_ms(2, at(100_000, 0)), 100_000 - 27_913);
        assert!(clocks.offsets(1, at(100_000, 0)).is_empty());
    }

    #[test]
    fn f21_relayed_clock_readings_are_used_only_without_direct_readings() {
        let clocks = ClockSkewDetector::new();
        for ms in (0..10_000).step_by(100) {
            clocks.note(2, (START + ms + HOUR) as u64, true, at(ms, 0));
            clocks.note(3, (START + ms + HOUR) as u64, false, at(ms, 0));
            // A stale relayed reading of a peer that reports directly.
            clocks.note(2, START as u64, false, at(ms, 0));
        }
        let now = at(10_000, 0);
        assert!(clocks.wrong(&[1, 2, 3], now).is_some());
        let direct: Vec<u64> = clocks.direct(now).into_iter().map(|(peer, _)| peer).collect();
        assert_eq!(direct, [2]);
    }
}
