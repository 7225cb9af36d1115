//! The simulated network: partitions, and message delay, loss and duplication.

use crate::random::SimRng;

/// A network endpoint. Coordinators are numbered first, then hosts, then the users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SimEndpoint(u64);

impl SimEndpoint {
    /// Number of coordinator endpoints. Those of removed coordinators are not reused.
    pub(crate) const PEERS: usize = 48;
    pub(crate) const USERS: Self = Self(63);

    pub(crate) fn peer(at: usize) -> Self {
        Self(at as u64)
    }

    pub(crate) fn host(at: usize) -> Self {
        Self((Self::PEERS + at) as u64)
    }

    fn bit(self) -> u64 {
        1 << self.0
    }
}

/// Network quality and fault rate. Drawn once per history, so that some histories are long and calm
/// and others chaotic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NetworkConditions {
    /// Per-mille probabilities that a message is lost (`loss`), duplicated (`doubled`) or delayed
    /// (`late`).
    loss: u64,
    doubled: u64,
    late: u64,
    late_ms: u64,
    /// Maximum time between two faults.
    pub(crate) fault_ms: u64,
}

/// Minimum time between two faults.
pub(crate) const FAULT_MS_MIN: u64 = 500;

impl NetworkConditions {
    pub(crate) fn draw(random: &mut SimRng) -> Self {
        let mut of = |all: &[u64]| random.pick(all).copied().unwrap_or(1);
        Self {
            loss: of(&[0, 20, 200]),
            doubled: of(&[0, 30, 300]),
            late: of(&[0, 30, 300]),
            late_ms: of(&[500, 20_000, 60_000]),
            fault_ms: of(&[2_000, 10_000, 40_000]),
        }
    }

    /// Returns these conditions without the extremes, in which few runs get through several stages.
    pub(crate) fn moderated(self) -> Self {
        Self {
            loss: self.loss.min(20),
            doubled: self.doubled.min(30),
            late: self.late.min(30),
            fault_ms: self.fault_ms.max(20_000),
            ..self
        }
    }
}

/// A one-way partition that drops messages from one set of endpoints to another.
#[derive(Debug, Clone, Copy)]
struct Partition {
    until: u64,
    from: u64,
    to: u64,
}

#[derive(Debug)]
pub(crate) struct SimNetwork {
    pub(crate) weather: NetworkConditions,
    cuts: Vec<Partition>,
    calm: bool,
    /// Number of messages lost, duplicated or delayed.
    pub(crate) disturbed: u64,
}

impl SimNetwork {
    pub(crate) fn new(weather: NetworkConditions) -> Self {
        Self { weather, cuts: Vec::new(), calm: false, disturbed: 0 }
    }

    /// Returns the delay in ms of each delivery of a message, which arrives zero, one or two times.
    pub(crate) fn delays(
        &mut self,
        now: u64,
        (from, to): (SimEndpoint, SimEndpoint),
        random: &mut SimRng,
    ) -> [Option<u64>; 2] {
        if self.calm {
            return [Some(1), None];
        }
        self.cuts.retain(|cut| cut.until > now);
        let NetworkConditions { loss, doubled, late, late_ms, .. } = self.weather;
        let is_cut = |cut: &Partition| cut.from & from.bit() != 0 && cut.to & to.bit() != 0;
        if self.cuts.iter().any(is_cut) || random.chance(loss) {
            self.disturbed += 1;
            return [None, None];
        }
        let is_late = random.chance(late);
        let delay = random.between(1, if is_late { late_ms } else { 20 });
        let again = random.chance(doubled).then(|| random.between(1, late_ms));
        self.disturbed += u64::from(is_late) + u64::from(again.is_some());
        [Some(delay), again]
    }

    /// Isolates an endpoint in one or both directions.
    pub(crate) fn cut_off(&mut self, until: u64, who: SimEndpoint, random: &mut SimRng) {
        let both = random.chance(600);
        let (own, others) = (who.bit(), !who.bit());
        let out = random.chance(500);
        if both || out {
            self.cuts.push(Partition { until, from: own, to: others });
        }
        if both || !out {
            self.cuts.push(Partition { until, from: others, to: own });
        }
    }

    /// Splits the network in two, possibly in one direction only, and possibly with one coordinator
    /// that both sides can reach.
    pub(crate) fn part(&mut self, until: u64, random: &mut SimRng) {
        let some = random.below(u64::MAX);
        let between =
            if random.chance(300) { SimEndpoint::peer(random.below(5) as usize).bit() } else { 0 };
        let (one, other) = (some & !between, !some & !between);
        self.cuts.push(Partition { until, from: one, to: other });
        if random.chance(700) {
            self.cuts.push(Partition { until, from: other, to: one });
        }
    }

    /// Removes all partitions and stops disturbing messages.
    pub(crate) fn heal(&mut self) {
        self.calm = true;
        self.cuts.clear();
    }
}
