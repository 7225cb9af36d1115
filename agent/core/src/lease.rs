//! Exclusive workers: they run only as long as the group is heard.
//!
//! A heartbeat that the group has confirmed counts only for what the group has named since the session began: another
//! may have taken the place of a worker while nobody was heard, and the set that says so may still be on its way.

use crate::state::Step;
use crate::{Core, Effect};

impl Core {
    /// A session began: what was heard in the one before says nothing any more.
    pub(crate) fn connected(&mut self) {
        (self.heard_ms, self.is_told) = (None, false);
    }

    /// The group has confirmed a heartbeat that was sent at this time.
    pub(crate) fn heard(&mut self, sent_ms: u64, effects: &mut Vec<Effect>) {
        self.heard_ms = self.heard_ms.max(Some(sent_ms));
        if !self.is_told {
            return;
        }
        let mut ready = self.ready();
        ready.retain(|key| match self.workers.get_mut(key) {
            Some(worker) if worker.holds_ms.is_some() && worker.wanted => {
                worker.step = Step::Starting;
                true
            }
            _ => false,
        });
        self.hold(effects);
        effects.extend(ready.into_iter().map(Effect::Start));
    }

    /// Lets those that run, or are about to, go on for as long as the last confirmed heartbeat allows.
    pub(crate) fn hold(&self, effects: &mut Vec<Effect>) {
        let Some(heard) = self.heard_ms else { return };
        for (key, worker) in &self.workers {
            let runs = matches!(worker.step, Step::Starting | Step::Running);
            if let Some(holds) = worker.holds_ms
                && (runs && worker.wanted && worker.stop.is_none())
            {
                let until_ms = heard.saturating_add(holds);
                effects.push(Effect::Hold { key: key.clone(), until_ms });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::{ProjectName, WorkerKey};

    use super::*;
    use crate::{DesiredSet, DesiredWorker, Found, FoundStep, Input, Position, Tombstone};

    const HOLDS: u64 = 228_000;

    fn key() -> WorkerKey {
        WorkerKey::parse(&ProjectName::default_project(), "db-1/migrate.1:0").expect("a key")
    }

    fn set(index: u64, named: bool) -> Input {
        let at = Position { generation: 1, index };
        let (go, started, after) = (true, false, None);
        let worker = DesiredWorker { key: key(), go, started, after, holds_ms: Some(HOLDS) };
        let workers = if named { vec![worker] } else { Vec::new() };
        Input::Desired(DesiredSet { at, workers, tombstones: Vec::new() })
    }

    /// Until when it may run, and whether it is started, by what is told now.
    fn told(core: &mut Core, input: Input) -> (Option<u64>, bool) {
        let effects = core.step(input);
        let hold = effects.iter().find_map(|effect| match effect {
            Effect::Hold { until_ms, .. } => Some(*until_ms),
            _ => None,
        });
        (hold, effects.contains(&Effect::Start(key())))
    }

    fn prepared() -> Core {
        let mut core = Core::new(Position::default());
        core.step(Input::Connected);
        core.step(set(1, true));
        let effects = core.step(Input::Prepared { key: key(), port: 0 });
        assert!(effects.contains(&Effect::Beat) && !effects.contains(&Effect::Start(key())));
        core
    }

    #[test]
    fn f22_an_exclusive_worker_starts_and_goes_on_by_confirmed_heartbeats_alone() {
        let mut core = prepared();
        assert_eq!(told(&mut core, Input::Heard { sent_ms: 1_000 }), (Some(1_000 + HOLDS), true));
        core.step(Input::Started { key: key() });
        assert_eq!(told(&mut core, Input::Heard { sent_ms: 3_000 }), (Some(3_000 + HOLDS), false));
        // An answer that was overtaken takes nothing back.
        assert_eq!(told(&mut core, Input::Heard { sent_ms: 2_000 }), (Some(3_000 + HOLDS), false));
        let reason = "cancelled".to_owned();
        let tombstones = vec![Tombstone { key: key(), reason, grace_ms: 10_000 }];
        let Input::Desired(named) = set(2, true) else { unreachable!() };
        core.step(Input::Desired(DesiredSet { tombstones, ..named }));
        assert_eq!(told(&mut core, Input::Heard { sent_ms: 5_000 }), (None, false), "it is to end");
    }

    #[test]
    fn f22_what_another_may_have_replaced_is_not_started_when_the_group_is_heard_again() {
        let mut core = prepared();
        core.step(Input::Connected);
        // Its tombstone may be on the way.
        assert_eq!(told(&mut core, Input::Heard { sent_ms: 900_000 }), (None, false));
        core.step(set(9, false));
        assert_eq!(told(&mut core, Input::Heard { sent_ms: 902_000 }), (None, false), "unnamed");
    }

    #[test]
    fn f22_an_adopted_worker_goes_on_once_the_group_has_named_it() {
        let mut core = Core::new(Position::default());
        core.step(Input::Found(vec![Found { key: key(), step: FoundStep::Running }]));
        core.step(Input::Connected);
        assert_eq!(told(&mut core, Input::Heard { sent_ms: 1_000 }), (None, false));
        assert_eq!(told(&mut core, set(3, true)), (Some(1_000 + HOLDS), false));
        // One that a restored group has forgotten ends by itself.
        core.step(set(4, false));
        assert_eq!(told(&mut core, Input::Heard { sent_ms: 5_000 }), (None, false));
    }
}
