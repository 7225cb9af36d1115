//! Applies gate verdicts and approvals, and promotes the models that pass.

use std::sync::Arc;

use runyard_pipeline::{Inconclusive, ModelAt, StageKind};
use runyard_types::{Digest, ModelName, Outcome, Parent, ProjectName, StageName, TaskKey};

use crate::command::{ApproveGate, DecideGate, FailTask, Promotion};
use crate::entity::{
    Alias, AliasMove, Ancestor, GateDecision, GateOutcome, GateVerdict, Model, ModelVersion,
    ResolvedSource, Task, TaskState, WatchedData,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn decide_gate(
        &mut self,
        ctx: &mut ApplyContext,
        command: DecideGate,
    ) -> Result<CommandReply, CommandError> {
        let DecideGate { task: key, verdict, record, summary, inconclusive, promote, champion } =
            command;
        self.check_undecided(&key)?;
        self.check_champion(&key, champion, "the gate will be re-evaluated")?;
        if let Some(promotion) = &promote {
            self.check_promotion(&key, promotion)?;
        }
        let decision = match (verdict, inconclusive) {
            (GateVerdict::Pass, _) | (GateVerdict::Inconclusive, Inconclusive::Allow) => {
                GateDecision::Passed
            }
            (GateVerdict::Inconclusive, Inconclusive::Ask) => GateDecision::Waiting,
            (GateVerdict::Fail | GateVerdict::CannotTest, _)
            | (GateVerdict::Inconclusive, Inconclusive::Block) => GateDecision::Rejected,
        };
        let rollback = promote
            .as_ref()
            .filter(|_| decision != GateDecision::Rejected)
            .and_then(|it| self.describe_rollback(&key.project, it.root, &it.changed_servers));
        let (decision, summary) = match &rollback {
            Some(rollback) => (GateDecision::Waiting, format!("{rollback}\n{summary}")),
            None => (decision, summary),
        };
        let word = match decision {
            GateDecision::Passed => "passed",
            GateDecision::Waiting => "waits for an approver",
            GateDecision::Rejected => "rejected",
            GateDecision::Approved => "approved",
            GateDecision::Refused => "refused",
        };
        self.task_mut(&key)?.gate = Some(Box::new(GateOutcome {
            verdict,
            decision,
            record,
            summary: summary.clone(),
            approver: None,
            reason: String::new(),
            champion,
        }));
        self.emit(
            ctx,
            Some(&key.project),
            EventKind::GateDecided {
                task: key.clone(),
                verdict: verdict.as_str().to_owned(),
                decision: word.to_owned(),
                summary: summary.clone(),
            },
        );
        match decision {
            GateDecision::Passed => {
                let same = promote.and_then(|promotion| {
                    let version = self.promote(ctx, &key, &promotion, record, None)?;
                    Some(already_champion_suffix(&promotion, version))
                });
                let suffix = same.or_else(|| self.promotion_skipped_suffix(&key));
                let told = format!("{summary}{}", suffix.unwrap_or_default());
                self.transition_task(ctx, &key, TaskState::Succeeded, &told);
            }
            GateDecision::Rejected => self.transition_task(ctx, &key, TaskState::Failed, &summary),
            GateDecision::Waiting | GateDecision::Approved | GateDecision::Refused => {
                self.task_mut(&key)?.reason = match rollback {
                    Some(rollback) => format!(
                        "{rollback}; waits for `runyard gate approve {key} --reason TEXT`; if the \
                         server was at fault, change it and start a new run instead"
                    ),
                    None => {
                        format!("inconclusive, waits for `runyard gate approve {key}`: {summary}")
                    }
                };
            }
        }
        Ok(CommandReply::Done)
    }

    pub(crate) fn approve_gate(
        &mut self,
        ctx: &mut ApplyContext,
        command: ApproveGate,
    ) -> Result<CommandReply, CommandError> {
        let ApproveGate { task: key, approve, principal, reason, promote } = command;
        let task = self.tasks.get(&key).ok_or_else(|| CommandError::not_found("task", &key))?;
        let Some(gate) = task.gate.as_ref().filter(|gate| gate.decision == GateDecision::Waiting)
        else {
            return Err(CommandError::precondition(format!(
                "gate {key} is not waiting for approval"
            )));
        };
        if task.state != TaskState::Active {
            return Err(CommandError::precondition(format!(
                "gate {key} is no longer active ({})",
                task.state.as_str()
            )));
        }
        if reason.trim().is_empty() {
            return Err(CommandError::Invalid {
                what: "an approval needs a reason, which is recorded".to_owned(),
            });
        }
        let (record, champion) = (gate.record, gate.champion);
        if approve {
            let remedy = "the gate will be re-evaluated; check the result with `runyard gate show`";
            self.check_champion(&key, champion, remedy)?;
            if let Some(promotion) = &promote {
                self.check_promotion(&key, promotion)?;
            }
        }
        if let Some(gate) = &mut self.task_mut(&key)?.gate {
            gate.decision = if approve { GateDecision::Approved } else { GateDecision::Refused };
            gate.approver = Some(principal.clone());
            gate.reason.clone_from(&reason);
        }
        self.emit(
            ctx,
            Some(&key.project),
            EventKind::GateApproved {
                task: key.clone(),
                principal: principal.clone(),
                approve,
                reason: reason.clone(),
            },
        );
        if approve {
            if let Some(promotion) = &promote {
                self.allow_rolled_back_model(&key.project, promotion.root);
            }
            let same = promote.and_then(|promotion| {
                let version = self.promote(ctx, &key, &promotion, record, Some(principal))?;
                Some(already_champion_suffix(&promotion, version))
            });
            let suffix = same.or_else(|| self.promotion_skipped_suffix(&key));
            let told = format!("approved: {reason}{}", suffix.unwrap_or_default());
            self.transition_task(ctx, &key, TaskState::Succeeded, &told);
        } else {
            self.transition_task(ctx, &key, TaskState::Failed, &format!("refused: {reason}"));
        }
        Ok(CommandReply::Done)
    }

    /// Applies `FailTask`: ends a gate or deploy task that has no attempts and that the leader
    /// could not execute.
    pub(crate) fn fail_task(
        &mut self,
        ctx: &mut ApplyContext,
        command: &FailTask,
    ) -> Result<CommandReply, CommandError> {
        let key = &command.task;
        let task = self.tasks.get(key).ok_or_else(|| CommandError::not_found("task", key))?;
        if task.state != TaskState::Active || !task.attempts.is_empty() || task.revision.is_some() {
            return Err(CommandError::precondition(format!(
                "{key} is not currently being executed by the leader"
            )));
        }
        let outcome = Outcome::Ended { cause: command.cause, reason: command.reason.clone() };
        self.transition_task(ctx, key, TaskState::of(&outcome), &command.reason);
        Ok(CommandReply::Done)
    }

    fn check_undecided(&self, key: &TaskKey) -> Result<(), CommandError> {
        let task = self.tasks.get(key).ok_or_else(|| CommandError::not_found("task", key))?;
        let gate = matches!(self.kind_of(key), Some(StageKind::Gate(_)));
        if !gate || task.state != TaskState::Active || !self.is_undecided(task) {
            return Err(CommandError::precondition(format!(
                "{key} is not a gate waiting for a verdict"
            )));
        }
        Ok(())
    }

    /// Returns whether the gate needs a verdict: it has none, or it awaits approval of a verdict
    /// against a champion that has since been replaced.
    pub fn is_undecided(&self, gate: &Task) -> bool {
        gate.gate.as_ref().is_none_or(|outcome| {
            outcome.decision == GateDecision::Waiting
                && outcome.champion != self.champion_of(&gate.key)
        })
    }

    /// Returns the digest of the model that the gate currently compares against. `None` if the gate
    /// has no comparison or that model does not exist yet.
    pub fn champion_of(&self, gate: &TaskKey) -> Option<Digest> {
        let Some(StageKind::Gate(definition)) = self.kind_of(gate) else { return None };
        let against = &definition.against.as_ref()?.model;
        let model = self.model(&gate.project, &against.name)?;
        let number = match &against.at {
            ModelAt::Version(number) => *number,
            ModelAt::Alias(alias) => model.aliases.get(alias)?.version,
        };
        Some(model.version(number)?.root)
    }

    /// Checks that the champion is still the one that the gate was evaluated against. If two
    /// candidates were compared with the same champion, the first to pass becomes the champion for
    /// the second.
    fn check_champion(
        &self,
        gate: &TaskKey,
        judged: Option<Digest>,
        then: &str,
    ) -> Result<(), CommandError> {
        let now = self.champion_of(gate);
        if judged == now {
            return Ok(());
        }
        let word = |root: Option<Digest>| root.map_or("none".to_owned(), |root| root.short());
        Err(CommandError::precondition(format!(
            "gate {gate} was evaluated against champion {}, but the champion is now {}; {then}",
            word(judged),
            word(now)
        )))
    }

    /// Returns why the gate's run may not promote, if so.
    fn no_promote(&self, gate: &TaskKey) -> Option<&String> {
        self.run(&gate.project, gate.run()?)?.policy.no_promote.as_ref()
    }

    /// Formats the suffix of a gate's summary for a promotion that its run may not make.
    fn promotion_skipped_suffix(&self, gate: &TaskKey) -> Option<String> {
        let Some(StageKind::Gate(definition)) = self.kind_of(gate) else { return None };
        let (promote, reason) = (definition.promote.as_ref()?, self.no_promote(gate)?);
        Some(format!("; promotion to {}@{} skipped: {reason}", promote.model, promote.alias))
    }

    /// Checks that `promotion` matches the gate's definition, and that its digest is the source
    /// task's output and was evaluated.
    fn check_promotion(&self, gate: &TaskKey, promotion: &Promotion) -> Result<(), CommandError> {
        let Some(StageKind::Gate(definition)) = self.kind_of(gate) else {
            return Err(CommandError::precondition(format!("{gate} is not a gate")));
        };
        if let Some(reason) = self.no_promote(gate) {
            return Err(CommandError::precondition(format!(
                "gate {gate} may not promote: {reason}"
            )));
        }
        let named = definition.promote.as_ref().filter(|promote| {
            promote.model == promotion.model
                && promote.alias == promotion.alias
                && gate.project == promotion.from.project
                && matches!(&promotion.from.parent, Parent::Stage { run, stage }
                    if Some(run) == gate.run() && *stage == promote.stage)
        });
        let Some(promote) = named else {
            return Err(CommandError::precondition(format!(
                "gate {gate} does not promote {} to {}@{}",
                promotion.from, promotion.model, promotion.alias
            )));
        };
        let from = self
            .tasks
            .get(&promotion.from)
            .ok_or_else(|| CommandError::not_found("task", &promotion.from))?;
        let output = from.result.outputs.get(promote.output.as_str());
        let root = promotion.root;
        if from.state != TaskState::Succeeded || output.is_none_or(|o| o.root != root) {
            return Err(CommandError::precondition(format!(
                "{} has no output {}",
                promotion.from,
                root.short()
            )));
        }
        if !self.was_model_evaluated(gate, &definition.results, root) {
            return Err(CommandError::precondition(format!(
                "{} did not evaluate {} from {}",
                definition.results,
                root.short(),
                promotion.from
            )));
        }
        Ok(())
    }

    /// Returns whether every task of the `evaluation` stage had the model `root` as an input.
    fn was_model_evaluated(&self, gate: &TaskKey, evaluation: &StageName, root: Digest) -> bool {
        let Some(run) = gate.run().and_then(|run| self.run(&gate.project, run)) else {
            return false;
        };
        let Some(stage) = run.pipeline.stage(evaluation.as_str()) else { return false };
        let names = &stage.evaluates;
        self.stage_tasks(&run.project, &run.name, evaluation).all(|task| {
            task.inputs.iter().any(|input| {
                let is_swapped = names.iter().any(|name| name.as_str() == input.name);
                (names.is_empty() || is_swapped) && input.source == ResolvedSource::Tree(root)
            })
        })
    }

    /// Returns the alias's current version if it already has the promoted digest, and marks the
    /// alias as protected. A run restored from the cache then causes no new version, alias move or
    /// deployment.
    fn protect_already_promoted_version(
        &mut self,
        key: &(ProjectName, ModelName),
        promotion: &Promotion,
    ) -> Option<u64> {
        let model = self.models.get(key)?;
        let alias = model.aliases.get(&promotion.alias)?;
        let number = alias.version;
        if model.version(number)?.root != promotion.root {
            return None;
        }
        if !alias.protected {
            let model = self.models.get_mut(key).map(Arc::make_mut)?;
            model.aliases.get_mut(&promotion.alias)?.protected = true;
        }
        Some(number)
    }

    /// Registers the promoted output as a new version, then moves and protects the alias. If the
    /// alias already points to that output, registers nothing and returns the existing version.
    fn promote(
        &mut self,
        ctx: &mut ApplyContext,
        gate: &TaskKey,
        promotion: &Promotion,
        record: Digest,
        approver: Option<String>,
    ) -> Option<u64> {
        let project = &gate.project;
        let wall = self.clock.wall;
        let key = (project.clone(), promotion.model.clone());
        if let Some(number) = self.protect_already_promoted_version(&key, promotion) {
            return Some(number);
        }
        let mut model = self.model_or_new(&key);
        let number = self.registered_by_own_run(&model, promotion).unwrap_or_else(|| {
            let number = model.versions.len() as u64 + 1;
            let version = self.model_version_of(&promotion.from, promotion.root);
            model.versions.push_back_mut(ModelVersion { number, ..version });
            number
        });
        if let Some(version) = model.version_mut(number) {
            (version.gate, version.gate_record) = (Some(gate.clone()), Some(record));
            version.approver = approver;
        }
        let by = format!("gate {gate}");
        let alias = model.aliases.entry(promotion.alias.clone()).or_insert_with(|| Alias {
            version: 0,
            protected: true,
            moves: Vec::new(),
            revision: 0,
        });
        let from = (alias.version > 0).then_some(alias.version);
        alias.protected = true;
        let moved = AliasMove { version: number, at: wall, by: by.clone(), by_hand: false };
        alias.make(moved, ctx.index, self.keeps_moves());
        self.models.insert_mut(key, Arc::new(model));
        self.emit(
            ctx,
            Some(project),
            EventKind::VersionRegistered {
                model: promotion.model.clone(),
                version: number,
                task: promotion.from.clone(),
            },
        );
        self.emit(
            ctx,
            Some(project),
            EventKind::AliasMoved {
                model: promotion.model.clone(),
                alias: promotion.alias.to_string(),
                from,
                to: Some(number),
                by,
            },
        );
        let causes = gate.run().and_then(|run| self.run(project, run)).map(|run| run.causes());
        let moved = WatchedData::Model(promotion.model.clone(), promotion.alias.clone());
        self.fire_alias_triggers(ctx, project, (moved, number), causes);
        None
    }

    /// Returns the version that `register:` made of the promoted output, unless a gate has promoted
    /// it before. The gate then needs no second version of the same model.
    fn registered_by_own_run(&self, model: &Model, promotion: &Promotion) -> Option<u64> {
        let run = self.run(&model.project, promotion.from.run()?)?;
        let versions = run.registered.values().filter_map(|output| match output.version()? {
            Ancestor::Model { name, version } if name == model.name => model.version(version),
            _ => None,
        });
        let mut unjudged = versions.filter(|version| version.gate.is_none());
        unjudged.find(|version| version.root == promotion.root).map(|version| version.number)
    }
}

/// Formats the suffix of a gate's summary for a candidate that is already the champion.
fn already_champion_suffix(promotion: &Promotion, version: u64) -> String {
    format!("; it is {}@{} already (version {version})", promotion.model, promotion.alias)
}
