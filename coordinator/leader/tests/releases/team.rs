//! What a team does to a cluster, and what it sees. The cluster settles after each action.

use std::sync::LazyLock;

use runyard_leader::gate_promotion;
use runyard_leader::run_policy::concurrency_groups;
use runyard_pipeline::StageKind;
use runyard_state::entity::{Deployment, Model, Revision, Role};
use runyard_state::{
    AdvanceRevision, ApproveGate, Command, ControlRollout, DecideStage, RetryRun, RevisionStep,
    RevisionUpdate, Rollback, RolloutAction, SetAlias, SubmitRun, UpdateRevision,
};
use runyard_test_state::task;
use runyard_types::ProjectName;

use crate::cluster::Cluster;
use crate::repository::{Repository, snapshot_root};

pub(crate) fn project() -> ProjectName {
    ProjectName::default_project()
}

pub(crate) fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("a name")
}

/// Builds a person's move of an alias of the model `m`.
pub(crate) fn alias_move(alias: &str, version: u64) -> SetAlias {
    SetAlias {
        project: project(),
        model: name("m"),
        alias: name(alias),
        version: Some(version),
        principal: "ann".into(),
        override_reason: None,
        expected_revision: None,
        task: None,
    }
}

/// Builds a person's rollback of the deployment `m`.
pub(crate) fn rollback(to: Option<u32>) -> Command {
    let (principal, reason) = ("ann".into(), "errors".into());
    Command::Rollback(Rollback { project: project(), deployment: name("m"), to, principal, reason })
}

/// Builds the leader's step for a revision of the deployment `m`.
pub(crate) fn advance(revision: u32, to: RevisionStep) -> Command {
    let (project, deployment, reason) = (project(), name("m"), String::new());
    Command::AdvanceRevision(AdvanceRevision { project, deployment, revision, to, reason })
}

/// Actions.
impl Cluster {
    /// Returns a cluster in which run `m-1` has released version 1.
    pub(crate) fn live() -> Self {
        static LIVE: LazyLock<Cluster> =
            LazyLock::new(|| Cluster::new().train("first").has_live(1).clone());
        LIVE.clone()
    }

    pub(crate) fn apply(&mut self, command: Command) -> &mut Self {
        self.env.ok(command);
        self.settle();
        self
    }

    pub(crate) fn edit(&mut self, path: &'static str, text: &str) -> &mut Self {
        self.repository.working_tree.insert(path, text.to_owned());
        self
    }

    pub(crate) fn edit_pipeline(&mut self, from: &str, to: &str) -> &mut Self {
        let text = &self.repository.working_tree["runyard.yaml"];
        assert!(text.contains(from), "{from} is not in {text}");
        self.edit("runyard.yaml", &text.replacen(from, to, 1))
    }

    pub(crate) fn add_staging(&mut self) -> &mut Self {
        self.edit_pipeline(
            "  smoke: { run: 'true', needs: gate }",
            "  staging: { needs: gate, deploy: { name: staging, model: m@champion, run: serve } }
  smoke: { run: 'true', needs: staging }",
        )
    }

    pub(crate) fn require_approval(&mut self) -> &mut Self {
        self.edit_pipeline("needs: smoke", "needs: smoke\n    approval: operator")
    }

    pub(crate) fn require_rollout_approval(&mut self) -> &mut Self {
        self.edit_pipeline("[10%]", "[{ weight: 10%, approval: operator }]")
    }

    /// Commits the working tree and runs it.
    pub(crate) fn push(&mut self) -> &mut Self {
        self.repository.commits.push(self.repository.working_tree.clone());
        self.run_commit(self.repository.commits.len() - 1, |_| {})
    }

    /// Pushes a change to a file that the training script imports.
    pub(crate) fn train(&mut self, layers: &str) -> &mut Self {
        self.edit("layers.py", layers).push()
    }

    pub(crate) fn push_readme(&mut self) -> &mut Self {
        self.edit("README.md", &self.repository.commits.len().to_string()).push()
    }

    pub(crate) fn run_commit(
        &mut self,
        commit: usize,
        change: impl FnOnce(&mut SubmitRun),
    ) -> &mut Self {
        let files = &self.repository.commits[commit];
        let mut git = Repository::git_info(commit);
        if !self.env.state.version_has_release_policy() {
            git.ancestry = Default::default();
        }

        self.env.submit_with(&files["runyard.yaml"], |run| {
            (run.code_root, run.git) = (Some(snapshot_root(files)), git);
            for (name, param) in &run.pipeline.params {
                run.params.extend(
                    param.default.iter().map(|value| (name.to_string(), value.to_string())),
                );
            }
            run.policy.groups = concurrency_groups(run).expect("groups");
            change(run);
        });
        self.settle();
        self
    }

    /// Pushes a pipeline `ship` that has only the deploy stage, with `model`.
    pub(crate) fn ship(&mut self, model: &str) -> &mut Self {
        let original = self.repository.working_tree["runyard.yaml"].clone();
        let (_, stage) = original.rsplit_once("    code:").expect("a deploy stage");
        let stage = stage.replace("m@champion", model);

        self.edit(
            "runyard.yaml",
            &format!("version: 2\nname: ship\nstages:\n  serve:\n    code:{stage}"),
        );
        self.push().edit("runyard.yaml", &original)
    }

    pub(crate) fn stall(&mut self, key: &str) -> &mut Self {
        self.stalled.insert(key.to_owned());
        self
    }

    pub(crate) fn resume(&mut self, key: &str) -> &mut Self {
        self.stalled.remove(key);
        self.settle();
        self
    }

    pub(crate) fn fail(&mut self, key: &str) -> &mut Self {
        self.failing.insert(key.to_owned());
        self
    }

    /// Retries a run whose failures do not recur.
    pub(crate) fn retry(&mut self, run: &str) -> &mut Self {
        self.failing.clear();
        let retry =
            RetryRun { project: project(), run: name(run), stage: None, principal: "ann".into() };
        self.apply(Command::RetryRun(retry))
    }

    pub(crate) fn approve(&mut self, key: &str) -> &mut Self {
        self.apply(self.decision(key, true))
    }

    pub(crate) fn reject(&mut self, key: &str) -> &mut Self {
        self.apply(self.decision(key, false))
    }

    fn decision(&self, key: &str, approve: bool) -> Command {
        let (state, task) = (&self.env.state, task(key));
        let run = state.run(&task.project, task.run().expect("a run")).expect("a run");
        let stage = run.stage_of(&task).expect("a stage");
        let (principal, reason) = ("ada".to_owned(), "checked".to_owned());

        if let StageKind::Gate(gate) = &stage.kind {
            let promote = gate_promotion(state, run, gate).expect("a model");
            return Command::ApproveGate(ApproveGate { task, approve, principal, reason, promote });
        }
        let (run, stage) = (run.name.clone(), stage.name.clone());
        Command::DecideStage(DecideStage {
            project: project(),
            run,
            stage,
            approve,
            principal,
            reason,
        })
    }

    pub(crate) fn control_rollout(&mut self, action: RolloutAction) -> &mut Self {
        self.apply(Command::ControlRollout(ControlRollout {
            project: project(),
            deployment: name("m"),
            action,
            expected_revision_and_step: None,
            expected_version: None,
            principal: "ada".into(),
            role: Role::Operator,
            reason: "checked".into(),
        }))
    }

    /// Moves `m@champion` as an admin who gives a reason.
    pub(crate) fn override_champion(&mut self, version: u64) -> &mut Self {
        let override_reason = Some("checked".into());
        self.apply(Command::SetAlias(SetAlias {
            override_reason,
            ..alias_move("champion", version)
        }))
    }

    pub(crate) fn call_mlflow(&mut self, key: &str, alias: &str, version: u64) -> &mut Self {
        self.apply(Command::SetAlias(SetAlias {
            task: Some(task(key)),
            ..alias_move(alias, version)
        }))
    }

    pub(crate) fn roll_back(&mut self) -> &mut Self {
        self.roll_back_to(None)
    }

    pub(crate) fn roll_back_to(&mut self, to: Option<u32>) -> &mut Self {
        self.apply(rollback(to))
    }

    /// Selects the revision that a rollback is still leaving.
    pub(crate) fn undo_rollback(&mut self) -> &mut Self {
        self.roll_back_to(self.deployment().rolling_back_from)
    }

    /// Stops a warm revision, so that a rollback to it must start it again.
    pub(crate) fn retire(&mut self, revision: u32) -> &mut Self {
        self.apply(advance(revision, RevisionStep::Retire))
    }

    pub(crate) fn raise_alarm(&mut self) -> &mut Self {
        let serving = self.serving().expect("a revision");
        let epoch = serving.progress.watch_epoch;
        self.apply(Command::UpdateRevision(UpdateRevision {
            project: project(),
            deployment: name("m"),
            revision: serving.number,
            update: RevisionUpdate::RaiseAlarm {
                epoch,
                reason: "errors".into(),
                affected: 1,
                fails_nearly_all: false,
            },
        }))
    }
}

/// Assertions.
impl Cluster {
    pub(crate) fn deployment(&self) -> &Deployment {
        self.env.state.deployment(&project(), &name("m")).expect("a deployment")
    }

    fn serving(&self) -> Option<&Revision> {
        self.deployment().revision(self.deployment().serving?)
    }

    pub(crate) fn model(&self) -> &Model {
        self.env.state.model(&project(), &name("m")).expect("a model")
    }

    #[track_caller]
    fn has<T: PartialEq + std::fmt::Debug>(&mut self, found: T, expected: T) -> &mut Self {
        let tasks = self
            .env
            .state
            .tasks
            .values()
            .filter(|task| task.key.run().is_some() && !task.reason.is_empty());
        let reasons = Vec::from_iter(tasks.map(|task| format!("{}: {}", task.key, task.reason)));
        assert_eq!(found, expected, "{reasons:#?}");
        self
    }

    /// Asserts that `version` serves and is the final champion.
    #[track_caller]
    pub(crate) fn has_live(&mut self, version: u64) -> &mut Self {
        self.serves(version).has_alias("champion", &version.to_string())
    }

    #[track_caller]
    pub(crate) fn serves(&mut self, version: u64) -> &mut Self {
        self.has(self.serving().map(|serving| serving.spec.model_version), Some(version))
    }

    /// `expected` is like "2", "2 pending" or "none".
    #[track_caller]
    pub(crate) fn has_alias(&mut self, alias: &str, expected: &str) -> &mut Self {
        let found = match self.model().aliases.get(alias) {
            Some(alias) if alias.is_pending() => format!("{} pending", alias.version),
            Some(alias) => alias.version.to_string(),
            None => "none".to_owned(),
        };
        self.has(found.as_str(), expected)
    }

    #[track_caller]
    pub(crate) fn has_revisions(&mut self, count: usize) -> &mut Self {
        self.has(self.deployment().revisions.len(), count)
    }

    /// Asserts how each release ended, oldest first.
    #[track_caller]
    pub(crate) fn has_history(&mut self, expected: &str) -> &mut Self {
        let (state, project) = (&self.env.state, project());
        let states = Vec::from_iter(
            state
                .releases_in(&project)
                .map(|release| state.release_status(release, None).state.as_str()),
        );
        self.has(states.join(" ").as_str(), expected)
    }

    /// Asserts that the task's reason contains `text`.
    #[track_caller]
    pub(crate) fn says(&mut self, key: &str, text: &str) -> &mut Self {
        self.has(self.env.state.tasks[&task(key)].reason.contains(text), true)
    }

    #[track_caller]
    pub(crate) fn has_event(&mut self, text: &str) -> &mut Self {
        let is_found =
            self.env.state.events.values().any(|event| event.kind.message().contains(text));
        self.has(is_found, true)
    }

    #[track_caller]
    pub(crate) fn refuses(&mut self, alias_move: SetAlias, text: &str) -> &mut Self {
        let error = self.env.apply(Command::SetAlias(alias_move)).outcome.expect_err("a refusal");
        assert!(error.to_string().contains(text), "{error}");
        self
    }
}
