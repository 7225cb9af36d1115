//! Narrows a hold to what was new in its release. A change to any suspect frees a later release, so
//! a hold with fewer suspects keeps more out.
//!
//! `bad` is the revision that is held, and `good` the one that the rollback restores.

use crate::entity::{Deployment, Revision, RollbackHold, SuspectSources};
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

    fn is_empty(&self) -> bool {
        self.model.is_empty() && self.server.is_empty()
    }
}

impl State {
    /// Removes the suspects whose change would be no fix of `bad`, unless none would remain: those that it
    /// kept from a skipped revision, those that left a skipped revision's weights as they were, and values
    /// set with `-p`, which the next run drops by itself.
    pub(super) fn narrow_to_own_changes(
        &self,
        deployment: &Deployment,
        bad: &Revision,
        good: Option<&Revision>,
        hold: &mut RollbackHold,
    ) {
        let release = self.release_of(&deployment.project, bad);
        let Some(sources) = release.and_then(|release| release.sources.as_ref()) else { return };
        let Some((bad_model, bad_server)) = self.revision_sources(deployment, bad) else { return };

        let all = Suspects::of(hold);
        let lasting = Suspects {
            model: all.model.without(&sources.overridden),
            server: all.server.without(&sources.overridden),
        };

        // Find what this rollback's holds on earlier revisions keep out of `bad` already.
        let earlier_holds = (deployment.revisions.iter())
            .filter(|revision| revision.number < bad.number)
            .filter_map(|revision| self.hold_on(deployment, revision))
            .filter(|earlier| earlier.rollback.at == hold.rollback.at);
        let (mut unheld, mut is_model_held) = (lasting.clone(), false);
        let has_held_weights = earlier_holds.clone().any(|earlier| earlier.root == hold.root);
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
        if has_held_weights {
            own.model = SuspectSources::default();
        }

        if !own.is_empty() {
            hold.blames_model &= !(own.model.is_empty() && is_model_held);
            (hold.model_suspects, hold.server_suspects) = (own.model, own.server);
        } else if !lasting.is_empty() {
            (hold.model_suspects, hold.server_suspects) = (lasting.model, lasting.server);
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
