//! The sizes of tasks' inputs, which the replicated state does not have. A scheduling pass asks for
//! them, and the server measures them in the blob store.

use std::collections::BTreeMap;

use runyard_types::{Digest, ProjectName, encode};

/// How long a task waits for the size of an input. It is then placed without regard to it.
const MEASURE_TIMEOUT_MS: u64 = 10_000;
/// How long a size is kept after it was last asked for.
const RETENTION_MS: u64 = 600_000;
/// How long after a failed measurement it is tried again.
const RETRY_MS: u64 = 60_000;

/// The files of a tree that a worker takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputFiles {
    pub project: ProjectName,
    pub root: Digest,
    /// Patterns that select files. Empty for all of them.
    pub include: Vec<String>,
}

impl InputFiles {
    pub(crate) fn id(&self) -> Digest {
        input_id(self.root, &self.include)
    }
}

/// Returns an ID that is equal for equal selections.
pub(crate) fn input_id(root: Digest, include: &[String]) -> Digest {
    if include.is_empty() { root } else { Digest::of(&encode(&(root, include))) }
}

#[derive(Debug, Clone, Copy)]
enum Measurement {
    Running { since_ms: u64 },
    Done { bytes: u64 },
    Failed { at_ms: u64 },
}

/// The known sizes, and the inputs that are still to be measured. Times are on the leader's clock.
#[derive(Debug, Default)]
pub(crate) struct InputSizes {
    /// By ID, each with the time of its last use.
    measurements: BTreeMap<Digest, (Measurement, u64)>,
    pub(crate) unmeasured: Vec<InputFiles>,
    pruned_ms: u64,
}

impl InputSizes {
    /// Returns the size in bytes, 0 if it cannot be had, or `None` if it is worth waiting for.
    pub(crate) fn size(
        &mut self,
        project: &ProjectName,
        root: Digest,
        include: &[String],
        now_ms: u64,
    ) -> Option<u64> {
        if now_ms.saturating_sub(self.pruned_ms) >= RETENTION_MS {
            let used_since_ms = std::mem::replace(&mut self.pruned_ms, now_ms);
            self.measurements.retain(|_, (_, used_ms)| *used_ms >= used_since_ms);
        }

        let files = || InputFiles { project: project.clone(), root, include: include.to_vec() };
        let (measurement, used_ms) =
            self.measurements.entry(input_id(root, include)).or_insert_with(|| {
                self.unmeasured.push(files());
                (Measurement::Running { since_ms: now_ms }, now_ms)
            });
        *used_ms = now_ms;

        match measurement {
            Measurement::Done { bytes } => Some(*bytes),
            Measurement::Running { since_ms } => {
                (now_ms.saturating_sub(*since_ms) >= MEASURE_TIMEOUT_MS).then_some(0)
            }
            Measurement::Failed { at_ms } => {
                if now_ms.saturating_sub(*at_ms) >= RETRY_MS {
                    *at_ms = now_ms;
                    self.unmeasured.push(files());
                }
                Some(0)
            }
        }
    }

    /// Records a measurement, which is `None` if it failed.
    pub(crate) fn record(&mut self, id: Digest, bytes: Option<u64>, now_ms: u64) {
        let failed = Measurement::Failed { at_ms: now_ms };
        let measurement = bytes.map_or(failed, |bytes| Measurement::Done { bytes });
        self.measurements.insert(id, (measurement, now_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_waits_only_a_while_for_a_store_that_hangs_or_fails() {
        let (project, root) = (ProjectName::default_project(), Digest::of(b"rows"));
        let mut sizes = InputSizes::default();
        assert_eq!(sizes.size(&project, root, &[], 0), None);
        assert_eq!(sizes.size(&project, root, &[], MEASURE_TIMEOUT_MS), Some(0));
        assert_eq!(sizes.unmeasured.len(), 1);

        sizes.record(root, None, MEASURE_TIMEOUT_MS);
        assert_eq!(sizes.size(&project, root, &[], MEASURE_TIMEOUT_MS + RETRY_MS), Some(0));
        assert_eq!(sizes.unmeasured.len(), 2, "it is tried again");

        sizes.record(root, Some(7), 2 * RETRY_MS);
        assert_eq!(sizes.size(&project, root, &[], 2 * RETRY_MS), Some(7));
        assert_eq!(sizes.size(&project, root, &["*.csv".into()], 2 * RETRY_MS), None);
    }
}
