//! Narrows a hold to what was new in its release. A change to any suspect frees a later release, so
//! a hold with fewer suspects keeps more out.
//!
//! `bad` is the revision that is held, and `good` the one that the rollback restores.

use std::collections::BTreeSet;

use crate::entity::{Deployment, Overrides, Revision, RollbackHold, SourceSet, SuspectSources};
use crate::state::State;

/// The suspects of a model and of its server.
#[derive(Debug, Clone, Default)]
struct Suspects {
    model: SuspectSources,
    server: SuspectSources,
}

impl Suspects {
    fn of(hold: &RollbackHold) -> Self {
        Self { model: hold.model_suspects.clone(), server: hold.server_suspects.clone() }
    }

    fn minus(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.model.subtract(&other.model);
        rest.server.subtract(&other.server);
        rest
    }

    fn without_overrides(
        &self,
        overrides: &Overrides,
        (model, server): (&SourceSet, &SourceSet),
    ) -> Self {
        Self {
            model: self.model.without_overrides(overrides, model),
            server: self.server.without_overrides(overrides, server),
        }
    }

    fn has_code(&self) -> bool {
        self.model.code_names().chain(self.server.code_names()).next().is_some()
    }

    fn is_empty(&self) -> bool {
        self.model.is_empty() && self.server.is_empty()
    }
}

impl State {
    /// Removes the suspects whose change would be no fix of `bad`, unless none would remain: those that it
    /// kept from a skipped revision, those that left a skipped revision's weights as they were, and those that
    /// `-p` or a trigger set for `bad` or for `good`, which differ from run to run by themselves.
    pub(in crate::apply::release) fn narrow_to_own_changes(
        &self,
        deployment: &Deployment,
        bad: &Revision,
        good: Option<&Revision>,
        hold: &mut RollbackHold,
    ) {
        let Some((bad_model, bad_server)) = self.revision_sources(deployment, bad) else { return };

        let earlier_holds = (deployment.revisions.iter())
            .filter(|revision| revision.number < bad.number)
            .filter_map(|revision| self.hold_on(deployment, revision))
            .filter(|earlier| earlier.rollback.at == hold.rollback.at);

        let mut all = Suspects::of(hold);
        if let Some(first) = earlier_holds.clone().find(|earlier| earlier.root == hold.root) {
            let harmless = all.model.without(&BTreeSet::from_iter(first.model_suspects.names()));
            all = all.minus(&Suspects { server: harmless.through_inputs(), model: harmless });
        }
        let lasting = self.lasting_suspects(deployment, bad, good, &all);

        // Find what this rollback's holds on earlier revisions keep out of `bad` already.
        let (mut unheld, mut is_model_held) = (lasting.clone(), false);
        for earlier in earlier_holds.filter(|it| !it.model_suspects.are_changed_in(bad_model)) {
            is_model_held |= earlier.blames_model;
            if !earlier.server_suspects.are_changed_in(bad_server) {
                unheld = unheld.minus(&Suspects::of(earlier));
            }
        }

        let mut own = if unheld.is_empty() { all } else { lasting.clone() };
        for inherited in good.iter().flat_map(|good| self.skipped_changes(deployment, good, hold)) {
            own = own.minus(&inherited);
        }

        if !own.is_empty() {
            hold.blames_model &= !(own.model.is_empty() && is_model_held);
            (hold.model_suspects, hold.server_suspects) = (own.model, own.server);
        } else if !lasting.is_empty() {
            (hold.model_suspects, hold.server_suspects) = (lasting.model, lasting.server);
        }
    }

    /// Returns the suspects that do not change from run to run by themselves.
    fn lasting_suspects(
        &self,
        deployment: &Deployment,
        bad: &Revision,
        good: Option<&Revision>,
        all: &Suspects,
    ) -> Suspects {
        let no_sources = SourceSet::default();
        let good_sources = (good.and_then(|good| self.revision_sources(deployment, good)))
            .unwrap_or((&no_sources, &no_sources));

        let bad_overrides = self.overrides_of(deployment, Some(bad));
        let without_own = all.without_overrides(&bad_overrides, good_sources);
        let committed =
            without_own.without_overrides(&self.overrides_of(deployment, good), good_sources);

        // A default or a trigger's value may be the fault, so new data must not be the only suspect left.
        if committed.has_code() {
            committed
        } else if bad_overrides.is_by_trigger {
            all.clone()
        } else {
            without_own
        }
    }

    /// Returns how each revision between `good` and the held one differs from `good`. Only those count
    /// that have a hold of the same rollback, or need none because they have the weights of `good`.
    fn skipped_changes(
        &self,
        deployment: &Deployment,
        good: &Revision,
        hold: &RollbackHold,
    ) -> Vec<Suspects> {
        let Some((good_model, good_server)) = self.revision_sources(deployment, good) else {
            return Vec::new();
        };
        let between = good.number.saturating_add(1)..hold.rollback.revision;

        let changes_of = |revision: &Revision| {
            let (model, server) = self.revision_sources(deployment, revision)?;
            let model = SuspectSources::between(model, good_model);
            if self
                .hold_on(deployment, revision)
                .is_some_and(|it| it.rollback.at == hold.rollback.at)
            {
                return Some(Suspects {
                    model,
                    server: SuspectSources::between(server, good_server),
                });
            }

            let is_harmless =
                revision.state.has_served() && revision.spec.model_root == good.spec.model_root;
            is_harmless.then(|| Suspects { model, ..Default::default() })
        };

        let skipped =
            deployment.current_revisions().iter().filter(|it| between.contains(&it.number));
        skipped.filter_map(changes_of).collect()
    }
}
