//! What agents report about their workers, including orphans, and the projects that these belong to.

use std::collections::BTreeSet;

use runyard_proto::agent::{Phase, WorkerReport};
use runyard_types::{NodeName, ProjectName, WorkerKey};

use super::LeaderSoftState;

/// Maximum number of orphans tracked per node. Further ones are listed only after some have been
/// stopped.
const ORPHANS_MAX: usize = 1_000;

impl LeaderSoftState {
    pub(crate) fn set_worker_report(&self, key: WorkerKey, report: WorkerReport) {
        self.with_inner(|inner| {
            if report.phase() == Phase::Prepared {
                inner.prepared_at_ms.entry(key.clone()).or_insert_with(|| self.leadership_age_ms());
            }
            // Phases only advance: a stale report must not erase a result.
            let is_stale =
                inner.workers.get(&key).is_some_and(|current| current.phase > report.phase);
            if !is_stale {
                inner.workers.insert(key, report);
            }
        });
    }

    /// Returns the latest report on a worker.
    pub fn worker_report(&self, key: &WorkerKey) -> Option<WorkerReport> {
        self.with_inner(|inner| inner.workers.get(key).cloned())
    }

    /// Returns for how long this leader has known a prepared worker to be so.
    pub(crate) fn prepared_for_ms(&self, key: &WorkerKey) -> u64 {
        let since_ms = self.with_inner(|inner| inner.prepared_at_ms.get(key).copied());
        self.leadership_age_ms().saturating_sub(since_ms.unwrap_or(0))
    }

    /// Drops the reports of the workers that `keep` rejects.
    pub(crate) fn retain_worker_reports(&self, keep: impl Fn(&WorkerKey) -> bool) {
        self.with_inner(|inner| {
            inner.workers.retain(|key, _| keep(key));
            inner.prepared_at_ms.retain(|key, _| keep(key));
        });
    }

    /// Records a worker that a node has but the state does not know.
    pub(crate) fn add_orphan(&self, node: &NodeName, key: WorkerKey) {
        self.with_inner(|inner| {
            let orphans = inner.orphans.entry(node.clone()).or_default();
            if orphans.len() < ORPHANS_MAX {
                orphans.insert(key);
            }
        });
    }

    /// Records that an orphaned worker is gone.
    pub(crate) fn drop_orphan(&self, node: &NodeName, key: &WorkerKey) {
        self.with_inner(|inner| {
            if let Some(orphans) = inner.orphans.get_mut(node) {
                orphans.remove(key);
            }
        });
    }

    /// Clears a node's orphans, because the first message of its session lists them all again.
    pub fn clear_orphans(&self, node: &NodeName) {
        self.with_inner(|inner| drop(inner.orphans.remove(node)));
    }

    pub fn orphans(&self, node: &NodeName) -> BTreeSet<WorkerKey> {
        self.with_inner(|inner| inner.orphans.get(node).cloned().unwrap_or_default())
    }

    /// Records that a node runs, or has run, work of a project, and so may access that project's data.
    pub fn grant_project(&self, node: &NodeName, project: &ProjectName) {
        self.with_inner(|inner| {
            inner.project_grants.insert((node.clone(), project.clone()));
        });
    }

    pub fn is_project_granted(&self, node: &NodeName, project: &ProjectName) -> bool {
        self.with_inner(|inner| inner.project_grants.contains(&(node.clone(), project.clone())))
    }

    /// Returns the projects whose work the node has run.
    pub fn granted_projects(&self, node: &NodeName) -> Vec<ProjectName> {
        self.with_inner(|inner| {
            let grants = inner.project_grants.iter().filter(|(owner, _)| owner == node);
            grants.map(|(_, project)| project.clone()).collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f28_out_of_order_worker_report_does_not_erase_result() {
        use runyard_proto::agent::Result;
        let live = LeaderSoftState::new();
        let key = WorkerKey::parse(&ProjectName::default_project(), "a-1/b.1:0").expect("a key");
        let result = Some(Result { succeeded: true, ..Result::default() });
        let at = |phase: Phase, result| WorkerReport {
            phase: phase.into(),
            result,
            ..WorkerReport::default()
        };
        live.set_worker_report(key.clone(), at(Phase::Finished, result));
        live.set_worker_report(key.clone(), at(Phase::Running, None));
        assert!(live.worker_report(&key).expect("known").result.is_some());
        live.set_worker_report(key.clone(), at(Phase::Released, None));
        assert_eq!(live.worker_report(&key).expect("known").phase, Phase::Released as i32);
    }
}
