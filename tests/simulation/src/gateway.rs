//! A stand-in for a host's gateway that reports random results for its routes. The real gateway
//! needs sockets, files and a clock, so only the leader's reaction is tested here.

use std::collections::BTreeMap;

use runyard_proto::agent::{ReplicaHealth, RevisionReport, Route, RouteReplica};
use runyard_proto::v1::WatchSignal;

use crate::random::SimRng;

#[derive(Debug, Default)]
pub(crate) struct SimGateway {
    /// Lost when the agent crashes.
    pub(crate) routes: Vec<Route>,
    /// By deployment, as persisted on disk.
    findings: BTreeMap<String, WatchFindings>,
}

#[derive(Debug, Clone, Default)]
struct WatchFindings {
    /// The last revision rolled back from.
    latch: u32,
    /// The last revision that did not become ready.
    failed: u32,
    /// The revision and the watch epoch of the last alarm.
    alarm: (u32, u32),
    /// Whether that alarm says that the revision fails nearly all requests.
    fails_nearly_all: bool,
    /// The last revision that has answered many requests.
    proven: u32,
    /// The revision of which a signal has no samples at the moment.
    blind: u32,
    /// The last replica that failed its checks.
    unhealthy: Option<RouteReplica>,
}

impl SimGateway {
    /// Advances by one second. The gateway may roll back whether or not a coordinator learns of it.
    pub(crate) fn tick(&mut self, random: &mut SimRng) {
        for route in &self.routes {
            let findings = self.findings.entry(route.deployment.clone()).or_default();
            for revision in route.revisions.iter().filter(|one| one.number >= route.serving) {
                let number = revision.number;
                match (number > route.serving, revision.weight_permille) {
                    (true, 0) if random.chance(10) => findings.failed = number,
                    (true, 1..) if route.serving > 0 && random.chance(5) => findings.latch = number,
                    (false, 1..) if random.chance(3) => {
                        findings.alarm = (number, revision.watch_epoch);
                        findings.fails_nearly_all = random.chance(300);
                    }
                    (_, 1..) if random.chance(50) => findings.proven = number,
                    (true, 1..) if random.chance(100) => findings.blind = number,
                    _ if random.chance(200) => findings.blind = 0,
                    _ if random.chance(3) => {
                        findings.unhealthy = random.pick(&revision.replicas).cloned();
                    }
                    _ => {}
                }
            }
        }
    }

    pub(crate) fn reports(&self) -> Vec<RevisionReport> {
        let all = self.routes.iter().flat_map(|route| {
            let findings = self.findings.get(&route.deployment).cloned().unwrap_or_default();
            route.revisions.iter().map(move |revision| {
                let has_alarm = findings.alarm == (revision.number, revision.watch_epoch);
                let health = |replica: &RouteReplica| {
                    let ready = findings.unhealthy.as_ref() != Some(replica);
                    ReplicaHealth {
                        task: replica.task.clone(),
                        attempt: replica.attempt,
                        ready,
                        unhealthy: if ready { "" } else { "its health path answers 500" }
                            .to_owned(),
                        not_ready: String::new(),
                        busy: false,
                        // The leader heeds this only while the replica's node is silent.
                        unreachable: revision.number % 2 == 1,
                    }
                };
                let blind_signal = (revision.number == findings.blind).then(|| WatchSignal {
                    name: "latency".to_owned(),
                    blind_reason: "no request has succeeded".to_owned(),
                    ..WatchSignal::default()
                });

                RevisionReport {
                    ready_replicas: revision.replicas.len() as u32,
                    replicas: revision.replicas.iter().map(health).collect(),
                    signals: blind_signal.into_iter().collect(),
                    watched_successes: if revision.number == findings.proven { 1_000 } else { 0 },
                    fails_nearly_all: has_alarm && findings.fails_nearly_all,
                    project: route.project.clone(),
                    deployment: route.deployment.clone(),
                    revision: revision.number,
                    ready: !revision.replicas.is_empty(),
                    failed: revision.number == findings.failed && revision.replicas.is_empty(),
                    rolled_back: revision.number == findings.latch,
                    alarm: if has_alarm { "too many errors" } else { "" }.to_owned(),
                    watch_epoch: revision.watch_epoch,
                    ..RevisionReport::default()
                }
            })
        });
        all.collect()
    }
}
