//! A stand-in for a host's gateway that reports random results for its routes. The real gateway
//! needs sockets, files and a clock, so only the leader's reaction is tested here.

use std::collections::BTreeMap;

use runyard_proto::agent::{RevisionReport, Route};

use crate::random::SimRng;

#[derive(Debug, Default)]
pub(crate) struct SimGateway {
    /// Lost when the agent crashes.
    pub(crate) routes: Vec<Route>,
    /// By deployment, as persisted on disk.
    findings: BTreeMap<String, WatchFindings>,
}

#[derive(Debug, Clone, Copy, Default)]
struct WatchFindings {
    /// The last revision rolled back from.
    latch: u32,
    /// The last revision that did not become ready.
    failed: u32,
    /// The revision and the watch epoch of the last alarm.
    alarm: (u32, u32),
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
                    }
                    _ => {}
                }
            }
        }
    }

    pub(crate) fn reports(&self) -> Vec<RevisionReport> {
        let all = self.routes.iter().flat_map(|route| {
            let findings = self.findings.get(&route.deployment).copied().unwrap_or_default();
            route.revisions.iter().map(move |revision| {
                let has_alarm = findings.alarm == (revision.number, revision.watch_epoch);
                RevisionReport {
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
