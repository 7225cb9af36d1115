//! What a host's gateway says of the routes that it is sent. The product's own has sockets, files and a clock, so this is drawn:
//! it is the leader's answer to it that is played.

use runyard_proto::agent::{RevisionReport, Route};

use crate::random::SimRng;

#[derive(Debug, Default)]
pub(crate) struct SimGateway {
    /// Lost with the agent.
    pub(crate) routes: Vec<Route>,
    /// The last revision that it has gone back from, as its disk has it; and the last that did not become ready.
    latch: u32,
    failed: u32,
}

impl SimGateway {
    /// A second has passed. It goes back whether or not a coordinator hears of it.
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
