//! Enforces per-project quotas and tracks usage.
//!
//! *Live* runs and *open* tasks are the unfinished ones. `stored` is a size in the blob store.

use std::collections::BTreeMap;

use runyard_types::{ByteSize, Parent, ProjectName, TaskKey};

use crate::command::{RecordStorageUsage, SetQuota};
use crate::entity::{Liveness, PROJECT_WEIGHT_MAX, Quota, User};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of admins named in a quota error.
const ADMINS_NAMED_MAX: usize = 3;

impl State {
    /// Returns the project's fair-share weight, which is at least 1.
    pub fn project_weight(&self, project: &ProjectName) -> u32 {
        self.quotas.get(project).and_then(|quota| quota.weight).unwrap_or(1)
    }

    /// Returns the numbers of unfinished runs and unfinished tasks of `project`.
    pub fn unfinished_counts(&self, project: &ProjectName) -> (u32, u32) {
        let runs = self.live_runs.get(project).copied().unwrap_or(0);
        (runs, self.open_tasks_by_project.get(project).copied().unwrap_or(0))
    }

    /// Returns the thousandths of a GPU held by each project, including all gang workers and
    /// deployment replicas. Excludes GPUs on lost nodes, whose work may be placed elsewhere, and GPUs
    /// held by unkillable processes.
    pub fn gpu_thousandths_held(&self) -> BTreeMap<&ProjectName, u64> {
        self.gpu_thousandths_where(|_| true)
    }

    /// Returns the thousandths of a GPU held by each project's deployment replicas, which do not
    /// finish on their own.
    pub fn replica_gpu_thousandths(&self) -> BTreeMap<&ProjectName, u64> {
        self.gpu_thousandths_where(|task| matches!(task.parent, Parent::Revision { .. }))
    }

    fn gpu_thousandths_where(
        &self,
        is_counted: impl Fn(&TaskKey) -> bool,
    ) -> BTreeMap<&ProjectName, u64> {
        let mut by_project = BTreeMap::new();
        for node in self.nodes.values().filter(|node| node.liveness != Liveness::Lost) {
            for (worker, thousandths) in node.used.gpu_holdings() {
                let is_abandoned = node.liveness == Liveness::Unreachable
                    && self.attempt(&worker.attempt).is_some_and(|(task, attempt)| {
                        self.is_abandoned_replica(&task.key, attempt)
                    });
                if !is_abandoned
                    && !node.wedged.contains_key(worker)
                    && is_counted(&worker.attempt.task)
                {
                    *by_project.entry(&worker.attempt.task.project).or_insert(0) +=
                        u64::from(thousandths);
                }
            }
        }
        by_project
    }

    /// Returns whether `project` is the default project, has ever had a run, or has a secret or a
    /// user with a role in it. A quota alone does not count, because the project name in it may be
    /// a typo.
    pub fn knows_project(&self, project: &ProjectName) -> bool {
        let has_run = || self.run_numbers.keys().any(|(owner, _)| owner == project);
        let has_secret = || self.secrets.keys().any(|(owner, _)| owner == project);
        let has_user =
            || self.users.values().any(|user| user.grants.projects.contains_key(project));
        *project == ProjectName::default_project() || has_run() || has_secret() || has_user()
    }

    /// Returns the projects that have unfinished runs or tasks. A project may appear twice.
    pub fn projects_with_unfinished_work(&self) -> impl Iterator<Item = &ProjectName> {
        self.live_runs.keys().chain(self.open_tasks_by_project.keys())
    }

    pub(crate) fn set_quota(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetQuota,
    ) -> Result<CommandReply, CommandError> {
        let SetQuota { project, quota, principal } = command;
        if let Some(weight) =
            quota.weight.filter(|weight| !(1..=PROJECT_WEIGHT_MAX).contains(weight))
        {
            return Err(CommandError::precondition(format!(
                "a weight must be from 1 to {PROJECT_WEIGHT_MAX}, not {weight}"
            )));
        }
        if self.quotas.get(&project).copied().unwrap_or_default() == quota {
            return Ok(CommandReply::Done);
        }

        let Quota { runs, tasks, stored, gpus, weight } = quota;
        let kind = EventKind::QuotaSet { runs, tasks, stored, gpus, weight, principal };
        self.emit(ctx, Some(&project), kind);

        // Clear the flag, so that reaching the new quota emits an event again.
        self.at_storage_quota.remove_mut(&project);
        if quota == Quota::default() {
            self.quotas.remove_mut(&project);
        } else {
            self.quotas.insert_mut(project, quota);
        }
        Ok(CommandReply::Done)
    }

    /// Applies `RecordStorageUsage`: emits one event when a project reaches its storage quota, and
    /// resets when usage falls below it.
    pub(crate) fn record_storage_usage(
        &mut self,
        ctx: &mut ApplyContext,
        command: RecordStorageUsage,
    ) -> CommandReply {
        let RecordStorageUsage { project, stored } = command;
        let limit = self.quotas.get(&project).and_then(|quota| quota.stored);
        match limit.filter(|limit| stored >= *limit) {
            Some(limit) if !self.at_storage_quota.contains(&project) => {
                self.emit(ctx, Some(&project), EventKind::QuotaFilled { stored, most: limit });
                self.at_storage_quota.insert_mut(project);
            }
            Some(_) => {}
            None => {
                self.at_storage_quota.remove_mut(&project);
            }
        }
        CommandReply::Done
    }

    /// Checks that the project's quota allows one more run and `count` more tasks.
    pub(super) fn check_quota(
        &self,
        project: &ProjectName,
        count: u32,
    ) -> Result<(), CommandError> {
        let Some(quota) = self.quotas.get(project) else { return Ok(()) };
        let (runs, tasks) = self.unfinished_counts(project);

        let problem = match *quota {
            Quota { runs: Some(limit), .. } if runs >= limit => {
                format!("has {runs} live runs, and its quota is {limit}")
            }
            Quota { tasks: Some(limit), .. } if tasks.saturating_add(count) > limit => {
                format!(
                    "has {tasks} open tasks, and {count} more would exceed its quota of {limit}"
                )
            }
            _ => return Ok(()),
        };
        Err(self.quota_error(project, &problem, "wait for runs to finish, cancel some, or "))
    }

    /// Checks that a project that stores `stored` bytes in the blob store may upload more. Running
    /// tasks may always store their logs and results.
    ///
    /// # Errors
    /// Fails if the quota is used up. The message names admins to ask.
    pub fn check_storage_quota(
        &self,
        project: &ProjectName,
        stored: ByteSize,
    ) -> Result<(), CommandError> {
        match self.quotas.get(project).and_then(|quota| quota.stored) {
            Some(limit) if stored >= limit => {
                let problem = format!("has {stored} in the blob store, and its quota is {limit}");
                let other_remedies = "";
                Err(self.quota_error(project, &problem, other_remedies))
            }
            _ => Ok(()),
        }
    }

    fn quota_error(
        &self,
        project: &ProjectName,
        problem: &str,
        other_remedies: &str,
    ) -> CommandError {
        let admins = self.users.values().filter(|user| user.is_admin()).take(ADMINS_NAMED_MAX);
        let admins: Vec<&str> = admins.map(|user: &User| user.name.as_str()).collect();
        let admins = if admins.is_empty() { "an admin".to_owned() } else { admins.join(" or ") };
        CommandError::Exhausted {
            what: format!(
                "project {project} {problem}; {other_remedies}ask {admins} to raise the quota with `runyard quota set \
                 {project}`"
            ),
        }
    }

    /// Updates the per-project and total counts of unfinished tasks, adding `opened` and subtracting
    /// `finished`.
    pub(super) fn update_unfinished_task_counts(
        &mut self,
        project: &ProjectName,
        opened: u32,
        finished: u32,
    ) {
        self.open_tasks = (self.open_tasks + opened).saturating_sub(finished);
        let count = self.open_tasks_by_project.get(project).copied().unwrap_or(0);
        match (count + opened).saturating_sub(finished) {
            0 => drop(self.open_tasks_by_project.remove_mut(project)),
            count => self.open_tasks_by_project.insert_mut(project.clone(), count),
        }
    }

    /// Fills in the per-project task counts of a state written by an older binary that did not
    /// maintain them.
    pub(crate) fn backfill_task_counts(&mut self) {
        if self.open_tasks > 0 && self.open_tasks_by_project.is_empty() {
            self.open_tasks_by_project = count_open_tasks(self).into_iter().collect();
        }
    }
}

/// Recounts the unfinished tasks of each project from scratch.
fn count_open_tasks(state: &State) -> BTreeMap<ProjectName, u32> {
    let mut counts = BTreeMap::new();
    for task in state.tasks.values().filter(|task| !task.state.is_final()) {
        *counts.entry(task.key.project.clone()).or_insert(0) += 1;
    }
    counts
}

/// Checks the invariant that the per-project task counts match the actual tasks.
pub(crate) fn check_task_count_invariant(state: &State, mut violation: impl FnMut(String)) {
    let counted: BTreeMap<ProjectName, u32> = state
        .open_tasks_by_project
        .iter()
        .map(|(project, count)| (project.clone(), *count))
        .collect();
    let actual = count_open_tasks(state);
    if counted != actual {
        violation(format!(
            "open tasks per project are {actual:?}, but the counters say {counted:?}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::{Digest, DurationMs, TimestampMs, Uid, decode, encode};

    use super::*;
    use crate::clock::EntryTimestamp;
    use crate::command::{CancelRun, Command, IdempotencyKey, SetVersion, SubmitRun};
    use crate::entity::Role;
    use crate::invariants::check_invariants;

    const GRID: &str = "version: 1\nname: grid\nstages:\n  a: { run: x, matrix: { axes: { n: [1, 2, 3] } } }\n  b: { run: x, needs: a }\n";
    const WALL_MS: u64 = 1_767_225_600_000;

    #[derive(Default)]
    struct QuotaFixture {
        state: State,
        index: u64,
    }

    impl QuotaFixture {
        fn apply(&mut self, command: Command) -> Result<CommandReply, String> {
            self.index += 1;
            let at =
                EntryTimestamp { wall: TimestampMs(WALL_MS + self.index), delta: DurationMs(1) };
            let outcome = self.state.apply(self.index, at, command).outcome;
            assert_eq!(check_invariants(&self.state), []);
            outcome.map_err(|refusal| refusal.to_string())
        }

        /// Submits a run with four tasks.
        fn submit(&mut self, place: &str) -> Result<String, String> {
            let key = Uid(ulid::Ulid::from_parts(WALL_MS, self.index.into()));
            let request = Digest::of(b"request");
            let answer = self.apply(Command::SubmitRun(Box::new(SubmitRun {
                project: project(place),
                idempotency: IdempotencyKey { principal: "ann".into(), key, request },
                pipeline: runyard_test_state::pipeline(GRID),
                params: BTreeMap::new(),
                code_root: None,
                files: BTreeMap::new(),
                param_readers: BTreeMap::new(),
                git: Default::default(),
                no_cache: false,
                priority: 0,
                resubmits: None,
                policy: Default::default(),
                pinned: BTreeMap::new(),
                data_trigger: None,
            })))?;
            let CommandReply::Run { name, .. } = answer else { panic!("{answer:?}") };
            Ok(name.to_string())
        }

        fn cancel(&mut self, place: &str, run: &str) {
            let (run, principal) = (run.parse().expect("a name"), "ann".into());
            let command = CancelRun { project: project(place), run, reason: "".into(), principal };
            self.apply(Command::CancelRun(command)).expect("it always passes");
        }

        fn set(&mut self, runs: Option<u32>, tasks: Option<u32>) -> Result<CommandReply, String> {
            let (project, principal) = (project("vision"), "ada".into());
            let quota = Quota { runs, tasks, ..Quota::default() };
            self.apply(Command::SetQuota(SetQuota { project, quota, principal }))
        }
    }

    fn project(name: &str) -> ProjectName {
        name.parse().expect("a name")
    }

    #[test]
    fn a39_quota_limits_only_its_own_project() {
        let mut env = QuotaFixture::default();
        assert!(env.set(Some(1), None).expect_err("too early").contains("cluster finalize"));
        let raise = SetVersion { version: 2, principal: "ada".into() };
        env.apply(Command::SetVersion(raise)).expect("nobody is behind");
        env.set(Some(2), None).expect("set");
        let first = env.submit("vision").expect("room");
        env.submit("vision").expect("room");
        assert_eq!(env.state.unfinished_counts(&project("vision")), (2, 8));
        let full = env.submit("vision").expect_err("full");
        for part in ["project vision has 2 live runs", "quota is 2", "an admin", "quota set vision"]
        {
            assert!(full.contains(part), "`{part}` is missing in {full}");
        }
        env.submit("speech").expect("another's quota");
        // Existing work is unaffected when the quota is lowered below it, and may always finish.
        env.set(None, Some(7)).expect("set");
        let full = env.submit("vision").expect_err("full");
        assert!(full.contains("8 open tasks, and 4 more"), "{full}");
        env.cancel("vision", &first);
        assert_eq!(env.state.unfinished_counts(&project("vision")), (1, 4));
        assert!(env.submit("vision").is_err(), "it would have eight");
        env.set(None, None).expect("set");
        env.submit("vision").expect("room");
        assert!(env.state.quotas.is_empty());
    }

    #[test]
    fn setting_quota_does_not_create_project() {
        let mut env = QuotaFixture::default();
        env.state.version = 3;
        env.set(Some(2), None).expect("set");
        let knows = |env: &QuotaFixture, name: &str| env.state.knows_project(&project(name));
        assert!(!knows(&env, "vision") && knows(&env, "default"));
        let run = env.submit("vision").expect("room");
        env.cancel("vision", &run);
        assert!(knows(&env, "vision") && !knows(&env, "visoin"));
        let mut eve = User::new("eve".into(), TimestampMs(0));
        eve.grants.projects.insert(project("speech"), Role::Viewer);
        env.state.users.insert_mut("eve".into(), eve);
        assert!(knows(&env, "speech"));
    }

    #[test]
    fn a39_project_over_storage_quota_gets_no_new_work() {
        let mut env = QuotaFixture::default();
        let (own, half) = (project("vision"), ByteSize(500_000));
        let quota = Quota { stored: Some(ByteSize(1_000_000)), ..Quota::default() };
        let set = SetQuota { project: own.clone(), quota, principal: "ada".into() };
        let gpus = Quota { gpus: Some(8), ..Quota::default() };
        env.state.version = 2;
        for set in [set.clone(), SetQuota { quota: gpus, ..set.clone() }] {
            let refused = env.apply(Command::SetQuota(set)).expect_err("too early");
            assert!(refused.contains("state version 3"), "{refused}");
        }
        env.state.version = 3;
        env.apply(Command::SetQuota(set)).expect("set");
        env.state.check_storage_quota(&own, half).expect("there is room");
        env.state
            .check_storage_quota(&project("speech"), ByteSize(u64::MAX))
            .expect("another's quota");
        let full = env.state.check_storage_quota(&own, ByteSize(1_200_000)).expect_err("full");
        let full = full.to_string();
        for part in ["project vision has 1.2 MB", "quota is 1 MB", "ask an admin", "quota set"] {
            assert!(full.contains(part), "`{part}` is missing in {full}");
        }
    }

    #[test]
    fn storage_quota_event_is_emitted_once_per_quota_value() {
        let mut env = QuotaFixture::default();
        env.state.version = 3;
        let old = encode(&env.state);
        assert!(!old.windows(4).any(|part| part == b"full"), "an older program reads it");
        let project_name = project("vision");
        let set = |limit_bytes| {
            let quota = Quota { stored: Some(ByteSize(limit_bytes)), ..Quota::default() };
            Command::SetQuota(SetQuota {
                project: project_name.clone(),
                quota,
                principal: "ada".into(),
            })
        };
        let count_events = |env: &mut QuotaFixture, stored| {
            let note =
                RecordStorageUsage { project: project_name.clone(), stored: ByteSize(stored) };
            let before = env.state.events.size();
            env.apply(Command::NoteStored(note)).expect("it always passes");
            env.state.events.size() - before
        };
        assert_eq!(count_events(&mut env, 10), 0, "it has no quota");
        env.apply(set(10)).expect("set");
        let events = [9, 10, 12, 9, 11].map(|stored| count_events(&mut env, stored));
        assert_eq!(events, [0, 1, 0, 0, 1]);
        env.apply(set(11)).expect("set");
        assert_eq!([11, 11].map(|stored| count_events(&mut env, stored)), [1, 0]);
    }

    #[test]
    fn quota_usage_is_recomputed_for_state_from_older_version() {
        let mut env = QuotaFixture::default();
        let run = env.submit("vision").expect("room");
        let mut older = env.state.clone();
        older.open_tasks_by_project = Default::default();
        env.state = decode("a state", &encode(&older)).expect("it can be read");
        env.cancel("vision", &run);
        assert_eq!(env.state.unfinished_counts(&project("vision")), (0, 0));
        env.submit("vision").expect("room");
        assert_eq!(env.state.unfinished_counts(&project("vision")), (1, 4));
    }
}
