//! Simulated traffic of an old and a new revision, with two replicas each, through one watch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};
use runyard_types::{
    DeploymentName, FeedbackWatch, FieldWatch, LatencyWatch, ProjectName, TaskKey, WatchSettings,
};

use crate::outcome::RequestEnding::{self, *};
use crate::revision::Revision;
use crate::rng::AtomicRng;
use crate::route::{Replica, Route, RouteRevision};
use crate::traffic_split::TrafficSplit;
use crate::watch::request_profile::RequestKind;
use crate::watch::{
    BaselineStore, BodyReader, Observation, RequestEnd, RequestProfile, RoutingTicket, Watch,
};

pub(super) const CANARY: u32 = 250;
pub(super) const SWITCH: u32 = 1_000;
const NEW: u32 = 2;
const REQUEST_GAP_MS: f64 = 100.0;
const LATENCY_MS: f64 = 200.0;
const PATIENCE_MS: f64 = 5_000.0;
const WARM_UP_MS: u64 = 15_000;
/// When a single incident begins, after the start of the rollout and its warm-up.
const INCIDENT_MS: f64 = 17_000.0;
/// The time between the bursts of a client, and between the crashes of a crash loop.
const PERIOD_MS: f64 = 20_000.0;
/// A client that sends no ordinary requests.
const STRANGER: u64 = u64::MAX;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    None,
    /// One client sends 50 requests at once, on which both revisions fail.
    ClientBurst,
    /// Ordinary traffic stops. One client gets 404 from many paths, and 422 from the model's.
    Scanner,
    Cancellations,
    /// A replica dies with 16 requests in flight, and refuses connections for ten seconds.
    Crash,
    /// Both replicas are silent for 30 seconds, and are then replaced.
    LostNode,
    SlowStart,
    SharedOutage {
        ms: u32,
    },
    Fails {
        share: f64,
    },
    Refuses {
        share: f64,
    },
    Hangs,
    CrashLoop,
    Slow,
    WrongLabel,
    LowRating,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Scenario {
    pub(super) clients: u32,
    pub(super) is_sticky: bool,
    /// Latency, feedback and a field are watched in addition to errors.
    pub(super) watches_all: bool,
    /// The shares of 5xx and of 4xx, for both revisions.
    pub(super) error_rate: f64,
    pub(super) refusal_rate: f64,
    pub(super) fault: Fault,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Phase {
    /// For how long the old revision serves alone first.
    pub(super) before_s: u32,
    /// The new revision's share afterwards, in thousandths.
    pub(super) weight: u32,
    pub(super) duration_s: u32,
}

impl Default for Scenario {
    fn default() -> Self {
        let (error_rate, refusal_rate, fault) = (0.0, 0.0, Fault::None);
        Self { clients: 50, is_sticky: false, watches_all: false, error_rate, refusal_rate, fault }
    }
}

/// A replica's reaction to a request.
#[derive(Debug, Clone, Copy)]
struct Reply {
    ending: RequestEnding,
    after_ms: f64,
    is_reachable: bool,
}

struct Rollout {
    scenario: Scenario,
    watch: Watch,
    route: Route,
    split: TrafficSplit,
    rng: AtomicRng,
    /// The time of the rollout's start. `now_ms` counts from here, and is negative before it.
    start: Instant,
    now_ms: f64,
    /// The requests in flight, by their end.
    in_flight: BTreeMap<(Instant, u64), (Observation, Replica, Reply)>,
}

impl Scenario {
    /// Returns the seconds until the new revision's alarm and its reason, if there is one.
    pub(super) fn run(self, seed: u64, phase: Phase) -> Option<(f64, String)> {
        let mut rollout = Rollout::new(self, seed, phase.before_s);
        rollout.send_until(0.0);
        rollout.set_weight(phase.weight);
        let seconds = rollout.send_until(f64::from(phase.duration_s) * 1e3)?;
        Some((seconds, rollout.watch.crossing_reason(NEW)?))
    }
}

impl Rollout {
    fn new(scenario: Scenario, seed: u64, before_s: u32) -> Self {
        let project = ProjectName::default_project();
        let deployment = DeploymentName::new("shop").expect("a name");
        let folder = tempfile::tempdir().expect("a folder");
        let store = Arc::new(BaselineStore::open(folder.path(), Arc::default()));
        let watch = Watch::new(&project, &deployment, &store);
        let route = Route {
            revisions: [1, NEW].map(|number| revision(&project, number, scenario)).into(),
            project,
            deployment,
            rolled_back_through: 0,
            fallback_revision: 1,
            drain_timeout_ms: 0,
            requires_key: false,
            is_open_on_loopback: false,
            labels_require_key: false,
            keys_disabled_index: 0,
            generation: 1,
            keys: Vec::new(),
            hosts: Vec::new(),
            gateway_count: 1,
            needs_project: false,
            is_grpc_default: false,
            reserved_names: Vec::new(),
            adapters: Vec::new(),
            capture: None,
        };

        let mut rollout = Self {
            scenario,
            watch,
            route,
            split: TrafficSplit::default(),
            rng: AtomicRng::new(AtomicRng::new(seed).next()),
            start: Instant::now() + Duration::from_secs(before_s.into()),
            now_ms: -f64::from(before_s) * 1e3,
            in_flight: BTreeMap::new(),
        };
        rollout.set_weight(0);
        rollout
    }

    fn set_weight(&mut self, weight: u32) {
        self.route.revisions[1].weight_permille = weight;
        self.watch.update(Some(&self.route));
        let [old, new] = [0, 1].map(|at| Arc::new(Revision::new(&self.route.revisions[at])));
        self.split = TrafficSplit::new(vec![(weight, new)], Some(old), 1_000);
    }

    /// Sends requests at random times. Returns the time of an alarm in seconds.
    fn send_until(&mut self, end_ms: f64) -> Option<f64> {
        while self.now_ms < end_ms {
            let previous_ms = self.now_ms;
            self.now_ms -= REQUEST_GAP_MS * (1.0 - self.uniform()).ln();
            while let Some(first) = self.in_flight.first_key_value().map(|(key, _)| key.0)
                && first <= self.instant(self.now_ms)
            {
                if self.finish_first() {
                    return Some((first - self.start).as_secs_f64());
                }
            }

            self.inject_incidents(previous_ms);
            self.send_ordinary();
        }
        None
    }

    fn inject_incidents(&mut self, previous_ms: f64) {
        let now_ms = self.now_ms;
        let is_due = |at_ms: f64| previous_ms < at_ms && at_ms <= now_ms;
        let periods = ((now_ms - INCIDENT_MS) / PERIOD_MS).floor().max(0.0);
        let is_period_due = is_due(INCIDENT_MS + periods * PERIOD_MS);

        match self.scenario.fault {
            Fault::ClientBurst if is_period_due => {
                // Each revision works through its part of the burst at the same speed.
                let mut queued_ms = [0.0; 2];
                for _ in 0..50 {
                    let revision = self.draw_revision(0);
                    let after_ms = &mut queued_ms[usize::from(revision == NEW)];
                    *after_ms += 20.0;
                    self.send(revision, 0, 0, 0, reply(ServerError, *after_ms));
                }
            }
            Fault::Crash if is_due(INCIDENT_MS) => self.crash(),
            Fault::Crash if is_due(INCIDENT_MS + 10_000.0) => self.restart(0),
            Fault::CrashLoop if is_period_due => self.crash(),
            Fault::CrashLoop if is_due(INCIDENT_MS + periods * PERIOD_MS + 2_000.0) => {
                self.restart(0)
            }
            Fault::LostNode if is_due(INCIDENT_MS + 30_000.0) => {
                (0..2).for_each(|at| self.restart(at))
            }
            _ => {}
        }
    }

    fn crash(&mut self) {
        for client in 0..16 {
            self.send(NEW, 0, client, 0, reply(Disconnected, 1.0 + client as f64));
        }
        self.send(NEW, 0, 0, 0, Reply { is_reachable: false, ..reply(Disconnected, 20.0) });
    }

    fn restart(&mut self, replica: usize) {
        self.route.revisions[1].replicas[replica].attempt += 1;
        self.watch.update(Some(&self.route));
    }

    fn send_ordinary(&mut self) {
        let client = u64::from(self.rng.below(self.scenario.clients));
        let (revision, replica) = (self.draw_revision(client), self.rng.below(2) as usize);
        if self.scenario.fault == Fault::Scanner && self.now_ms > INCIDENT_MS {
            let path = self.rng.below(2) * self.rng.below(1_000);
            return self.send(revision, replica, STRANGER, path, reply(ClientError, 1.0));
        }

        let reply = self.reply(revision == NEW, replica);
        self.send(revision, replica, client, 0, reply);
    }

    fn reply(&self, is_new: bool, replica: usize) -> Reply {
        let Scenario { error_rate, refusal_rate, fault, .. } = self.scenario;
        let since_incident_ms = self.now_ms - INCIDENT_MS;
        let is_within = |ms: f64| (0.0..ms).contains(&since_incident_ms);
        let unreachable = |ending, ms| Reply { is_reachable: false, ..reply(ending, ms) };
        let mut latency_ms = LATENCY_MS * (0.5 - 0.5 * (1.0 - self.uniform()).ln());

        match fault {
            Fault::SharedOutage { ms } if is_within(ms.into()) => return reply(ServerError, 5.0),
            Fault::Cancellations if since_incident_ms > 0.0 => return reply(Cancelled, latency_ms),
            _ if !is_new => {}
            Fault::Crash if replica == 0 && is_within(10_000.0) => {
                return unreachable(Disconnected, 20.0);
            }
            // Idle connections are reused for a second. New ones time out.
            Fault::LostNode if is_within(1_000.0) => return reply(Abandoned, PATIENCE_MS),
            Fault::LostNode if is_within(30_000.0) => {
                return unreachable(Disconnected, PATIENCE_MS);
            }
            Fault::Fails { share } if self.uniform() < share => {
                return reply(ServerError, latency_ms);
            }
            Fault::Refuses { share } if self.uniform() < share => {
                return reply(ClientError, latency_ms);
            }
            Fault::Hangs => return reply(Abandoned, PATIENCE_MS),
            Fault::SlowStart if self.now_ms < 12_000.0 => latency_ms *= 10.0,
            Fault::Slow => latency_ms *= 2.0,
            _ => {}
        }

        let ending = match self.uniform() {
            chance if chance < error_rate => ServerError,
            chance if chance < error_rate + refusal_rate => ClientError,
            _ => Success,
        };
        reply(ending, latency_ms)
    }

    fn draw_revision(&self, client: u64) -> u32 {
        if self.scenario.is_sticky {
            // The first user is on the canary.
            let is_new = self.split.has_traffic(NEW) && (client == 0 || !self.split.has_traffic(1));
            return if is_new { NEW } else { 1 };
        }
        self.split.draw(&self.rng, None).expect("a revision").number
    }

    fn send(&mut self, revision: u32, replica: usize, client: u64, path: u32, reply: Reply) {
        let user = self.scenario.is_sticky.then_some(client);
        let ticket = RoutingTicket::new(revision, &self.split.shares, user);
        let kind = RequestKind { hash: path.into(), is_read: false };
        let profile = RequestProfile { kind, client, is_health_check: false };
        let replica = self.route.revisions[revision as usize - 1].replicas[replica].clone();

        let now = self.instant(self.now_ms);
        let observation = self.watch.begin_observation(ticket, profile, &replica, now);
        let key = (self.instant(self.now_ms + reply.after_ms), self.rng.next());
        self.in_flight.insert(key, (observation, replica, reply));
    }

    /// Ends the next request. Returns whether the new revision's test has crossed.
    fn finish_first(&mut self) -> bool {
        let ((at, _), (mut observation, replica, reply)) =
            self.in_flight.pop_first().expect("a request");
        match reply.ending {
            Success | Cancelled => observation.record_head(StatusCode::OK),
            ClientError => observation.record_head(StatusCode::BAD_REQUEST),
            ServerError => observation.record_head(StatusCode::INTERNAL_SERVER_ERROR),
            Disconnected | TimedOut | Abandoned => {}
        }
        if reply.ending == Success && self.scenario.watches_all {
            self.answer(&mut observation, at);
        }

        let (ending, is_replica_reachable) = (reply.ending, reply.is_reachable);
        let end = RequestEnd { ending, replica: &replica, is_replica_reachable, at };
        self.watch.finish_observation(observation, end).contains(&NEW)
    }

    /// Sends a label, and rates it.
    fn answer(&self, observation: &mut Observation, at: Instant) {
        let has = |fault| observation.ticket.revision == NEW && self.scenario.fault == fault;
        let cat_share = if has(Fault::WrongLabel) { 0.4 } else { 0.7 };
        let body =
            if self.uniform() < cat_share { r#"{"label":"cat"}"# } else { r#"{"label":"dog"}"# };
        let quality = if has(Fault::LowRating) { self.uniform() } else { self.uniform().sqrt() };

        if let Some(mut reader) =
            BodyReader::if_needed(&HeaderMap::new(), Some(&mut *observation), None)
        {
            reader.read(body.as_bytes());
            reader.finish(Some(&mut *observation));
        }
        self.watch.record_score(&observation.ticket, (quality * 5.0).ceil(), at);
    }

    fn instant(&self, ms: f64) -> Instant {
        let distance = Duration::from_secs_f64(ms.abs() / 1e3);
        if ms < 0.0 { self.start - distance } else { self.start + distance }
    }

    fn uniform(&self) -> f64 {
        (self.rng.next() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

fn reply(ending: RequestEnding, after_ms: f64) -> Reply {
    Reply { ending, after_ms, is_reachable: true }
}

fn revision(project: &ProjectName, number: u32, scenario: Scenario) -> RouteRevision {
    let replica = |index| Replica {
        task: TaskKey::parse(project, &format!("shop@{number}/replica[{index}]")).expect("a key"),
        address: String::new(),
        path: Default::default(),
        attempt: 1,
    };
    let mut spec = RouteRevision {
        number,
        replicas: vec![replica(0), replica(1)],
        baseline_revision: number - 1,
        ..RouteRevision::default()
    };

    spec.traffic.sticky_header = scenario.is_sticky.then(|| "x-user".into());
    if scenario.watches_all && number == NEW {
        spec.watch_warm_up_ms = WARM_UP_MS;
        let tolerance_permille = FieldWatch::TOLERANCE_DEFAULT;
        spec.watch = WatchSettings {
            latency: Some(LatencyWatch { quantile_permille: 950, tolerance_permille: 200 }),
            feedback: Some(FeedbackWatch::default()),
            fields: vec![FieldWatch { path: "label".into(), tolerance_permille }],
            ..WatchSettings::default()
        };
    }
    spec
}
