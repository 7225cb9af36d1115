//! A stand-in for a host's gateway that reports random results for its routes. The real gateway
//! needs sockets, files and a clock, so only the leader's reaction is tested here.

use runyard_proto::agent::{RevisionReport, Route};

use crate::random::SimRng;

#[derive(Debug, Default)]
pub(crate) struct SimGateway {
    /// Lost when the agent crashes.
    pub(crate) routes: Vec<Route>,
    /// `latch` is the last revision rolled back from, as persisted on disk; `failed` is the last
    /// revision that did not become ready.
    latch: u32,
    failed: u32,
}

impl SimGateway {
    /// Advances by one second. The gateway may roll back whether or not a coordinator learns of it.
    pub(crate) fn tick(&mut self, random: &mut SimRng) {
        for route in &self.routes {
            for revision in route.revisions.iter().filter(|one| one.number > route.serving) {
                match revision.weight_permille {
                    0 if random.chance(10) => self.failed = revision.number,
                    1.. if route.serving > 0 && random.chance(8) => self.latch = revision.number,
                    _ => {}
                }
            }
        }
    }

    pub(crate) fn reports(&self) -> Vec<RevisionReport> {
        let all = self.routes.iter().flat_map(|route| {
            route.revisions.iter().map(|revision| RevisionReport {
                project: route.project.clone(),
                deployment: route.deployment.clone(),
                revision: revision.number,
                ready: !revision.replicas.is_empty(),
                failed: revision.number == self.failed && revision.replicas.is_empty(),
                rolled_back: revision.number == self.latch,
                ..RevisionReport::default()
            })
        });
        all.collect()
    }
}
