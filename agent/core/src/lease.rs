//! Leases for exclusive workers, which run only while the cluster keeps acknowledging heartbeats.
//! A worker is exclusive if it must never run at the same time as its replacement.
//!
//! An acknowledged heartbeat extends only the leases of workers listed in a desired set of the
//! current session. A worker may have been replaced while the agent was disconnected, and the set
//! that says so may still be in flight.

use crate::state::LifecycleStep;
use crate::{AgentCore, CoreEffect};

impl AgentCore {
    /// Handles the start of a session: acknowledgements from the previous session no longer count.
    pub(crate) fn on_connected(&mut self) {
        self.acked_heartbeat_ms = None;
        self.has_desired_set_in_session = false;
    }

    /// Handles the acknowledgement of a heartbeat sent at `sent_ms`: extends leases and starts
    /// exclusive workers that are ready.
    pub(crate) fn on_heartbeat_acked(&mut self, sent_ms: u64, effects: &mut Vec<CoreEffect>) {
        self.acked_heartbeat_ms = self.acked_heartbeat_ms.max(Some(sent_ms));
        if !self.has_desired_set_in_session {
            return;
        }

        let mut ready = self.ready_workers();
        ready.retain(|key| match self.workers.get_mut(key) {
            Some(worker) if worker.lease_ms.is_some() && worker.is_desired => {
                worker.step = LifecycleStep::Starting;
                true
            }
            _ => false,
        });

        self.extend_leases(effects);
        effects.extend(ready.into_iter().map(CoreEffect::Start));
    }

    /// Extends the lease of each starting or running exclusive worker as far as the last
    /// acknowledged heartbeat allows.
    pub(crate) fn extend_leases(&self, effects: &mut Vec<CoreEffect>) {
        let Some(acked_ms) = self.acked_heartbeat_ms else { return };
        for (key, worker) in &self.workers {
            let is_active = matches!(worker.step, LifecycleStep::Starting | LifecycleStep::Running);
            if let Some(lease_ms) = worker.lease_ms
                && (is_active && worker.is_desired && worker.stop_request.is_none())
            {
                let until_ms = acked_ms.saturating_add(lease_ms);
                effects.push(CoreEffect::ExtendLease { key: key.clone(), until_ms });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::{ProjectName, WorkerKey};

    use super::*;
    use crate::{
        CoreInput, DesiredSet, DesiredSetVersion, DesiredWorker, RecoveredStep, RecoveredWorker,
        Tombstone,
    };

    const HOLDS: u64 = 228_000;

    fn key() -> WorkerKey {
        WorkerKey::parse(&ProjectName::default_project(), "db-1/migrate.1:0").expect("a key")
    }

    fn set(index: u64, named: bool) -> CoreInput {
        let at = DesiredSetVersion { generation: 1, index };
        let (go, started, after) = (true, false, None);
        let worker = DesiredWorker {
            key: key(),
            may_start: go,
            started,
            predecessor: after,
            lease_ms: Some(HOLDS),
        };
        let workers = if named { vec![worker] } else { Vec::new() };
        CoreInput::Desired(DesiredSet { version: at, workers, tombstones: Vec::new() })
    }

    /// Applies `input`. Returns the new lease expiry, if any, and whether the worker is started.
    fn told(core: &mut AgentCore, input: CoreInput) -> (Option<u64>, bool) {
        let effects = core.step(input);
        let hold = effects.iter().find_map(|effect| match effect {
            CoreEffect::ExtendLease { until_ms, .. } => Some(*until_ms),
            _ => None,
        });
        (hold, effects.contains(&CoreEffect::Start(key())))
    }

    fn prepared() -> AgentCore {
        let mut core = AgentCore::new(DesiredSetVersion::default());
        core.step(CoreInput::Connected);
        core.step(set(1, true));
        let effects = core.step(CoreInput::Prepared { key: key(), port: 0 });
        assert!(
            effects.contains(&CoreEffect::SendHeartbeat)
                && !effects.contains(&CoreEffect::Start(key()))
        );
        core
    }

    #[test]
    fn f22_exclusive_worker_lease_is_granted_and_extended_only_by_acked_heartbeats() {
        let mut core = prepared();
        assert_eq!(
            told(&mut core, CoreInput::HeartbeatAcked { sent_ms: 1_000 }),
            (Some(1_000 + HOLDS), true)
        );
        core.step(CoreInput::Started { key: key() });
        assert_eq!(
            told(&mut core, CoreInput::HeartbeatAcked { sent_ms: 3_000 }),
            (Some(3_000 + HOLDS), false)
        );
        // An out-of-order acknowledgement does not shorten the lease.
        assert_eq!(
            told(&mut core, CoreInput::HeartbeatAcked { sent_ms: 2_000 }),
            (Some(3_000 + HOLDS), false)
        );
        let reason = "cancelled".to_owned();
        let tombstones = vec![Tombstone { key: key(), reason, grace_ms: 10_000 }];
        let CoreInput::Desired(named) = set(2, true) else { unreachable!() };
        core.step(CoreInput::Desired(DesiredSet { tombstones, ..named }));
        assert_eq!(
            told(&mut core, CoreInput::HeartbeatAcked { sent_ms: 5_000 }),
            (None, false),
            "it is to end"
        );
    }

    #[test]
    fn f22_possibly_replaced_exclusive_worker_is_not_started_on_reconnect() {
        let mut core = prepared();
        core.step(CoreInput::Connected);
        // Its tombstone may still be in flight.
        assert_eq!(told(&mut core, CoreInput::HeartbeatAcked { sent_ms: 900_000 }), (None, false));
        core.step(set(9, false));
        assert_eq!(
            told(&mut core, CoreInput::HeartbeatAcked { sent_ms: 902_000 }),
            (None, false),
            "unnamed"
        );
    }

    #[test]
    fn f22_adopted_worker_lease_is_extended_only_while_in_desired_set() {
        let mut core = AgentCore::new(DesiredSetVersion::default());
        core.step(CoreInput::Recovered(vec![RecoveredWorker {
            key: key(),
            step: RecoveredStep::Running,
        }]));
        core.step(CoreInput::Connected);
        assert_eq!(told(&mut core, CoreInput::HeartbeatAcked { sent_ms: 1_000 }), (None, false));
        assert_eq!(told(&mut core, set(3, true)), (Some(1_000 + HOLDS), false));
        // A worker that a restored cluster no longer lists stops when its lease expires.
        core.step(set(4, false));
        assert_eq!(told(&mut core, CoreInput::HeartbeatAcked { sent_ms: 5_000 }), (None, false));
    }
}
