//! Applies manual changes to model aliases, and moves aliases back on rollback.

use std::sync::Arc;

use runyard_types::ProjectName;

use crate::command::SetAlias;
use crate::entity::{Alias, AliasMove, Model, RevisionSpec, WatchedData};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn set_alias(
        &mut self,
        ctx: &mut ApplyContext,
        command: &SetAlias,
    ) -> Result<CommandReply, CommandError> {
        let SetAlias { project, model: name, alias, version, principal, override_reason, .. } =
            command;
        let model =
            self.model(project, name).ok_or_else(|| CommandError::not_found("model", name))?;
        if let Some(version) = version
            && model.version(*version).is_none()
        {
            return Err(CommandError::not_found("model version", format!("{name}@{version}")));
        }
        let known = model.aliases.get(alias);
        let revision = known.map_or(0, |known| known.revision);
        if command.expected_revision.is_some_and(|expected| expected != revision) {
            let now = known.map_or("unset".to_owned(), |known| {
                format!("version {} (revision {revision})", known.version)
            });
            return Err(CommandError::precondition(format!(
                "{name}@{alias} was changed concurrently and is now {now}; check it and try again"
            )));
        }
        let reason = override_reason.as_deref().map(str::trim).filter(|reason| !reason.is_empty());
        let root = version.and_then(|number| model.version(number)).map(|version| version.root);
        let rollback = root.and_then(|root| self.describe_rollback(project, root, &[]));
        if let (Some(rollback), None) = (&rollback, reason) {
            return Err(CommandError::Denied {
                what: format!(
                    "cannot set {name}@{alias}: {rollback}; an admin can allow the model again with \
                     `--override-reason TEXT`"
                ),
            });
        }
        if known.is_some_and(|alias| alias.protected) && reason.is_none() {
            return Err(CommandError::Denied {
                what: format!(
                    "{name}@{alias} is protected: only its gate or a rollback can move it; an admin can \
                     override this by giving a reason"
                ),
            });
        }
        let from = known.map(|alias| alias.version);
        if from.is_none() && version.is_none() {
            return Err(CommandError::not_found("alias", format!("{name}@{alias}")));
        }
        let by = match reason {
            Some(reason) if rollback.is_some() => {
                format!("{principal}, overriding its rollback: {reason}")
            }
            Some(reason) => format!("{principal}, overriding: {reason}"),
            None => principal.clone(),
        };
        let wall = self.clock.wall;
        let mut model = Model::clone(model);
        match version {
            Some(version) => {
                let entry = model.aliases.entry(alias.clone()).or_insert_with(|| Alias {
                    version: *version,
                    protected: false,
                    moves: Vec::new(),
                    revision: 0,
                });
                let moved =
                    AliasMove { version: *version, at: wall, by: by.clone(), by_hand: true };
                entry.make(moved, ctx.index, self.keeps_moves());
            }
            None => drop(model.aliases.remove(alias)),
        }
        self.models.insert_mut((project.clone(), name.clone()), Arc::new(model));
        if let Some(root) = root.filter(|_| rollback.is_some()) {
            self.allow_rolled_back_model(project, root);
        }
        self.emit(
            ctx,
            Some(project),
            EventKind::AliasMoved {
                model: name.clone(),
                alias: alias.to_string(),
                from,
                to: *version,
                by,
            },
        );
        if let Some(to) = version.filter(|to| Some(*to) != from) {
            let moved = WatchedData::Model(name.clone(), alias.clone());
            self.fire_alias_triggers(ctx, project, (moved, to), Some(Vec::new()));
        }
        Ok(CommandReply::Version(version.unwrap_or(0)))
    }

    /// Rolls the alias that `spec` follows back to the model version that `good` served.
    pub(super) fn move_alias_back(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        (spec, good): (&RevisionSpec, &RevisionSpec),
        by: &str,
    ) {
        let Some(name) = &spec.alias else { return };
        let to = good.model_version;
        // Version numbers of different models are unrelated.
        if good.model != spec.model || to == spec.model_version {
            return;
        }
        let (wall, keeps_moves) = (self.clock.wall, self.keeps_moves());
        let Some(model) =
            self.models.get_mut(&(project.clone(), spec.model.clone())).map(Arc::make_mut)
        else {
            return;
        };
        let Some(alias) = model.aliases.get_mut(name) else { return };
        // If the alias has been moved since, it no longer points to the bad version.
        if alias.version != spec.model_version {
            return;
        }
        let from = Some(alias.version);
        let moved = AliasMove { version: to, at: wall, by: by.to_owned(), by_hand: false };
        alias.make(moved, ctx.index, keeps_moves);
        let kind = EventKind::AliasMoved {
            model: spec.model.clone(),
            alias: name.to_string(),
            from,
            to: Some(to),
            by: by.to_owned(),
        };
        self.emit(ctx, Some(project), kind);
        let moved = WatchedData::Model(spec.model.clone(), name.clone());
        self.fire_alias_triggers(ctx, project, (moved, to), None);
    }
}
