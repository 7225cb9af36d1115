//! What gateways report about revisions and replicas.

use runyard_proto::agent::RevisionReport;
use runyard_state::State;
use runyard_state::entity::Liveness;
use runyard_types::NodeName;

use super::LeaderSoftState;
use crate::serving_memory::{RevisionKey, ServingMemory};

impl LeaderSoftState {
    pub(crate) fn set_revision_report(
        &self,
        node: &NodeName,
        key: RevisionKey,
        report: RevisionReport,
    ) {
        self.with_inner(|inner| drop(inner.revisions.insert((key, node.clone()), report)));
    }

    /// Returns every gateway's report on a revision.
    pub fn revision_reports(&self, key: &RevisionKey) -> Vec<RevisionReport> {
        self.with_inner(|inner| {
            inner
                .revisions
                .iter()
                .filter(|((revision, _), _)| revision == key)
                .map(|(_, report)| report.clone())
                .collect()
        })
    }

    /// Returns the reports on a revision of the gateways that are in contact. The last report of a
    /// dead gateway would call a replica ready for ever, and its session may stay open for a while.
    pub fn current_reports(&self, state: &State, key: &RevisionKey) -> Vec<RevisionReport> {
        self.with_inner(|inner| {
            let is_in_contact = |node: &NodeName| {
                inner.connections.get(node).is_some_and(|connection| connection.session.is_some())
                    && state.nodes.get(node).is_some_and(|node| node.liveness == Liveness::Ready)
            };
            let reports = inner.revisions.iter();
            let current =
                reports.filter(|((revision, node), _)| revision == key && is_in_contact(node));
            current.map(|(_, report)| report.clone()).collect()
        })
    }

    /// Returns the report on a revision that a node's gateway sent in its open session.
    pub(crate) fn node_revision_report(
        &self,
        node: &NodeName,
        key: &RevisionKey,
    ) -> Option<RevisionReport> {
        self.with_inner(|inner| {
            inner.connections.get(node)?.session.as_ref()?;
            inner.revisions.get(&(key.clone(), node.clone())).cloned()
        })
    }

    /// Drops the reports of the revisions that `keep` rejects.
    pub(crate) fn retain_revision_reports(&self, keep: impl Fn(&RevisionKey) -> bool) {
        self.with_inner(|inner| inner.revisions.retain(|(key, _), _| keep(key)));
        self.with_serving_memory(|memory| {
            memory.replica_needs.retain(|key, _| keep(key));
            memory.last_starts.retain(|key, _| keep(key));
        });
    }

    /// Runs `f` on what the leader remembers of the replicas that are needed and in use.
    pub(crate) fn with_serving_memory<T>(&self, f: impl FnOnce(&mut ServingMemory) -> T) -> T {
        self.with_inner(|inner| f(&mut inner.serving))
    }

    /// Records the addresses of the replicas that a node's gateway uses.
    pub fn set_replicas_in_use(&self, node: &NodeName, addresses: Vec<String>) {
        let addresses = addresses.into_iter().collect();
        self.with_serving_memory(|memory| memory.replicas_in_use.insert(node.clone(), addresses));
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::ProjectName;

    use super::*;

    #[test]
    fn reports_of_finished_revisions_are_pruned() {
        let live = LeaderSoftState::new();
        let node: NodeName = "n1".parse().expect("a name");
        let key = |number| {
            let deployment = "digits".parse().expect("a name");
            (ProjectName::default_project(), deployment, number)
        };
        for number in 1..=3 {
            live.set_revision_report(&node, key(number), RevisionReport::default());
        }
        live.retain_revision_reports(|(_, _, number)| *number == 3);
        let report_count = |number| live.revision_reports(&key(number)).len();
        assert_eq!((report_count(1), report_count(2), report_count(3)), (0, 0, 1));
    }
}
