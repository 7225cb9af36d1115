//! State versions, and the behaviour of `apply` that is gated on them.
//!
//! During a rolling upgrade, peers with different binaries share one log and must all apply each
//! entry identically. `apply` therefore depends on [`State::version`], which only `SetVersion`
//! raises, and never on what the binary supports.
//!
//! **Versions 1 to 4 are frozen.** Release 0.2.0 has version 4, so what `apply` does under these
//! versions never changes, not even to fix a bug. New behaviour of `apply` goes under version 5:
//!
//! 1. List the change in the doc comment of `V5`.
//! 2. Give a new command `since V5` in the table in `command.rs`. For a new field of an
//!    existing command, add an arm to `Command::fields_version`. [`State::admits`] then rejects it
//!    until `runyard cluster finalize` has raised the version.
//! 3. For a different effect of an existing command, add a predicate `self.version >= V5` to
//!    [`State`] below, and keep the old code for when it is false.
//! 4. Give new serialized fields `#[serde(default, skip_serializing_if = …)]`, so that a version 4
//!    state encodes to the same bytes.
//!
//! Version 5 collects all such changes until it ships in a release. Then it is frozen too.

use runyard_pipeline::{Pipeline, StageKind};
use runyard_types::{DurationMs, Launch};

use crate::command::{Command, SubmitRun, WorkerStep};
use crate::entity::RunPolicy;
use crate::error::CommandError;
use crate::new_features::stage_uses_new_features;
use crate::state::State;

/// The initial state version. Every new state starts with it, whichever binary creates it, because
/// another binary may read its log.
///
/// Users, roles and their tokens also belong to version 1. Earlier builds cannot read those
/// commands, but none of them was released.
pub(crate) const V1: u32 = 1;
/// Adds project secrets and quotas.
pub(crate) const V2: u32 = 2;
/// The state version of release 0.1.0. It adds:
///
/// * Stages can be exclusive, run in containers, save checkpoints, require drivers and
///   architectures, tolerate taints, and set a policy for idle devices.
/// * Attempts can be evicted or preempted and resume elsewhere. They record device utilization and
///   cost, and their allocation time uses the elapsed clock. After a re-bootstrap, the numbers of
///   forgotten attempts and revisions are not reused.
/// * Nodes record since when they are silent, device health, their end time, maintenance windows,
///   reachability, and since when a worker is unkillable. Operators can label them.
/// * A log that was closed before its worker started can be reopened. A log that was closed before
///   its attempt ended because of a lost shim stays closed. A stage that reruns after being
///   restored from the cache emits its events.
/// * The manifest of a long log links to the previous manifest.
/// * Peers compare their states, and a diverged peer halts. A peer can be replaced.
/// * The cluster has settings, scheduled backups and agent upgrades, and purges long-invalid
///   tokens. Its CA and encryption key can be rotated.
/// * User requests that change the state are idempotent.
/// * Quotas also limit stored bytes and GPUs, and reaching the storage quota is recorded.
/// * A failed deploy stage reports which revision serves instead.
/// * An alias retains only its last move.
pub(crate) const V3: u32 = 3;
/// The state version of release 0.2.0. It adds:
///
/// * Repositories, whose pushes, pull requests and schedules start runs.
/// * Runs that may not promote, concurrency groups, and the outbox of statuses, comments and
///   notifications.
/// * Results can map columns and limit error rows. Gates can have an anchor, name the columns to
///   show, and compare matrix evaluations, for which `AddReferenceTask` adds the whole matrix.
/// * A model that was rolled back needs a user's reason or a changed server to go out again.
/// * Pipeline files can have version 2, conda and Poetry environments, `no-build-isolation` and
///   output `exclude`. Tasks and revisions record the commits of git requirements, and revisions
///   their file's version and shell. Stored trees can have symbolic links.
/// * When a checkpoint is lost, the work that only it held counts as lost.
/// * Stages and replicas can request a share of a GPU or a MIG profile. Several workers can then
///   hold one device, and their device time and cost are in proportion.
/// * Projects have a fair-share weight, and the usage of ended attempts is recorded by project and
///   user.
/// * Stages can be sweeps, whose trials the leader adds and stops. Results hold rung values, and
///   model versions the hyperparameter values of their trial.
/// * A queued task can preempt work of its own priority class: attempts that borrowed its reserved
///   resources, and the sweep trials of other users.
/// * Datasets, added models, descriptions and tags. Runs pin their datasets and models, outputs can
///   be registered, and versions record what they were made from. A gate promotes the version that
///   its run registered. New versions and moved aliases fire data triggers.
/// * Projects have a retention, and a new cluster has default periods. A run whose outputs have
///   expired cannot be reopened, and a run that made a version cannot be deleted.
/// * Collection deletes unreferenced blobs, and records the packs that it has condemned.
/// * The blobs can be kept in a bucket, and a shared blob store can be moved.
/// * Projects have a root of the data that MLflow clients log.
/// * Rollouts have any number of steps, which users can promote, pause and approve. Revisions scale
///   and raise alarms, and deployments have API keys.
/// * A stage with `approval:` waits for a user's decision, which its run records.
/// * Nodes record their gateway's URL.
/// * Attempts record their hangs, and results the error of the rank that failed first.
pub(crate) const V4: u32 = 4;
/// Not released yet. It adds:
///
/// * The release policy in `apply/release`, with the history of releases, pending aliases, holds on
///   the sources of rolled-back releases, and the approvals that deployments require.
/// * Runs record their order of submission, their commit's ancestry and their stages' alias moves.
/// * A version that an older run registers does not become the latest.
pub(crate) const V5: u32 = 5;
const NEWEST: u32 = V5;
/// The newest state version that this binary supports. With the `next-version` feature, the binary
/// claims to support one more.
pub const STATE_VERSION: u32 = if cfg!(feature = "next-version") { NEWEST + 1 } else { NEWEST };

impl Command {
    /// Returns the minimum state version for this command. An older binary could not read it or
    /// would apply it differently.
    fn since(&self) -> u32 {
        self.variant_version().max(self.fields_version())
    }

    /// Returns the state version that the command's fields need. Fields that came later than their variant are listed here.
    fn fields_version(&self) -> u32 {
        match self {
            Self::DecideGate(gate) if gate.sources.is_some() => V5,
            Self::Deploy(deploy) if deploy.sources.is_some() => V5,
            Self::ControlRollout(control) if control.expected_version.is_some() => V5,
            Self::SetAlias(set) if set.task.is_some() => V5,
            Self::SubmitRun(run)
                if run.policy.is_partial || run.git.ancestry != Default::default() =>
            {
                V5
            }
            Self::SetQuota(set) if set.quota.weight.is_some() => V4,
            Self::SetQuota(set) if set.quota.stored.is_some() || set.quota.gpus.is_some() => V3,
            Self::Once(once) => once.command.since(),
            Self::NodeHello(hello) if !hello.gateway_url.is_empty() => V4,
            Self::ReportWorkers(report) if report.items.iter().any(|(_, step)| is_idle(step)) => V3,
            Self::NodeHello(hello)
                if hello
                    .devices
                    .iter()
                    .any(|device| device.busy.is_some() || !device.versions.is_unknown()) =>
            {
                V3
            }
            Self::NodeHello(hello) if !hello.containers.is_empty() => V3,
            Self::NodeHello(hello) if hello.until.is_some() || !hello.taints.is_empty() => V3,
            Self::NodeHello(hello) if !hello.reach.is_plain() => V3,
            Self::ArchiveRuns(part) if !part.replicas.is_empty() || part.behind.is_some() => V3,
            Self::SubmitRun(run)
                if run.policy != RunPolicy::default()
                    || !run.pipeline.triggers.is_empty()
                    || run.pipeline.concurrency.is_some()
                    || uses_registry(run)
                    || has_v4_evaluation(&run.pipeline)
                    || has_v4_stage(&run.pipeline)
                    || !run.pipeline.notify.is_empty() =>
            {
                V4
            }
            Self::SubmitRun(run) if run.again.is_some() => V3,
            Self::SubmitRun(run) => {
                let stage_versions = run.pipeline.stages.iter().map(|stage| {
                    let is_deploy = matches!(stage.kind, StageKind::Deploy(_));
                    match (stage.lease, stage.secrets.is_empty()) {
                        _ if stage.launch == Launch::Torchrun
                            || stage.image.is_some()
                            || stage.checkpoint.is_some()
                            || stage.idle.is_some()
                            || stage.resources.constraints.is_some() =>
                        {
                            V3
                        }
                        (Some(_), _) => V3,
                        (None, true) => V1,
                        (None, false) if is_deploy => V3,
                        (None, false) => V2,
                    }
                });
                stage_versions.max().unwrap_or(V1)
            }
            Self::FinishAttempt(finish) if finish.result.rank_error.is_some() => V4,
            Self::FinishAttempt(finish) if !finish.used.is_empty() => V3,
            Self::DecideGate(gate)
                if gate
                    .promote
                    .as_ref()
                    .is_some_and(|promotion| !promotion.changed_servers.is_empty()) =>
            {
                V4
            }
            Self::Deploy(deploy)
                if !deploy.changed_servers.is_empty() || deploy.spec.uses_new_features() =>
            {
                V4
            }
            Self::Deploy(deploy)
                if !deploy.spec.secrets.is_empty()
                    || deploy.spec.image.is_some()
                    || deploy.spec.resources.constraints.is_some() =>
            {
                V3
            }
            _ => V1,
        }
    }
}

/// Returns whether the pipeline has results or gates that a binary before version 4 would misread.
fn has_v4_evaluation(pipeline: &Pipeline) -> bool {
    let mut results = pipeline.stages.iter().filter_map(|stage| stage.results.as_ref());
    let mut gates = pipeline.stages.iter().filter_map(|stage| match &stage.kind {
        StageKind::Gate(gate) => Some(gate),
        _ => None,
    });

    results.any(|results| !results.columns.is_empty() || results.error_rows_max.is_some())
        || gates.any(|gate| {
            let evaluation = pipeline.stage(gate.results.as_str());
            let has_matrix = evaluation.is_some_and(|stage| stage.matrix.is_some());
            // Version 3 accepts a matrix that is compared with stored results.
            !gate.show.is_empty()
                || gate.against.as_ref().is_some_and(|against| {
                    against.anchor.is_some() || has_matrix && !against.stored_allow
                })
        })
}

fn has_v4_stage(pipeline: &Pipeline) -> bool {
    pipeline.stages.iter().any(|stage| stage_uses_new_features(pipeline, stage))
}

/// Returns whether the submission pins or registers versions, or changes a data trigger.
fn uses_registry(run: &SubmitRun) -> bool {
    let mut outputs = run.pipeline.stages.iter().flat_map(|stage| stage.outputs.values());
    !run.pinned.is_empty()
        || run.data_trigger.is_some()
        || outputs.any(|output| output.register.is_some())
}

fn is_idle(step: &WorkerStep) -> bool {
    matches!(step, WorkerStep::Idle { .. })
}

impl State {
    /// Checks that the state version allows `command`, so that peers with an older binary can still
    /// apply the log.
    ///
    /// # Errors
    /// Fails if the upgrade must be finalized first.
    pub fn admits(&self, command: &Command) -> Result<(), CommandError> {
        if command.since() <= self.version {
            return Ok(());
        }

        let feature = match command {
            Command::SubmitRun(run)
                if run.pipeline.stages.iter().any(|stage| stage.tune.is_some()) =>
            {
                "a stage with `tune:`"
            }
            Command::SubmitRun(run) if uses_registry(run) => {
                "a pipeline with `dataset://`, `register:` or a data trigger"
            }
            Command::AddDatasetVersion(_) => "a dataset",
            Command::AddModelVersion(_) => "adding a model",
            Command::UpdateModelVersion(_) => "a model's description or tag",
            Command::SubmitRun(run) if run.pipeline.version > 1 => "a version 2 pipeline file",
            Command::SubmitRun(run)
                if run.pipeline.stages.iter().any(|stage| stage.resources.gpu.is_partial()) =>
            {
                "a stage with a GPU share or a MIG profile"
            }
            Command::SubmitRun(run) if has_v4_stage(&run.pipeline) => {
                "a stage with a setting that release 0.1.0 lacks, such as `conda`, poetry.lock, \
                 `no-build-isolation`, `exclude`, `approval`, `hang-after` or `watch`,"
            }
            Command::SetQuota(set) if set.quota.weight.is_some() => "a project's weight",
            Command::ControlRollout(_) => "promoting or pausing a rollout",
            Command::ChangeApiKeys(_) => "an API key",
            Command::SetRetention(_) => "a retention",
            Command::SetTrackingRoot(_) => "MLflow tracking",
            _ => "this",
        };

        Err(CommandError::precondition(format!(
            "{feature} needs state version {}, and the group still goes by {}; when all coordinators are upgraded, `runyard cluster finalize` raises it",
            command.since(),
            self.version
        )))
    }

    /// Returns the elapsed clock, which attempts record in addition to the wall time because that
    /// may jump. `None` before version 3.
    pub(crate) fn steady(&self) -> Option<DurationMs> {
        (self.version >= V3).then_some(self.clock.elapsed)
    }

    /// Returns whether a log's manifest may link to a previous one. Older binaries read only the
    /// newest.
    pub fn chains_lists(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether runs record who retried them.
    pub fn records_retrying_user(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether replicas can be archived and runs can be deleted.
    pub fn supports_replica_archive_and_run_delete(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether all coordinators can use a bucket for their blobs, and follow a move of the
    /// shared blob store.
    pub fn supports_buckets_and_blob_moves(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether the cluster makes scheduled backups.
    pub fn saves_itself(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether device changes during a session, and the device utilization of attempts, are
    /// recorded.
    pub fn records_device_updates(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether attempts record the cost of their devices.
    pub(crate) fn records_device_costs(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether stages may run in containers and nodes report their container runtime.
    pub fn supports_container_stages(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether a task can preempt borrowers of its reservation and other users' trials.
    pub fn preempts_within_class(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether projects can store what MLflow clients log.
    pub fn stores_tracking_data(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether rollouts record their steps, and revisions their alarms.
    pub fn has_rollout_steps(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether hangs and the errors of ranks are recorded.
    pub fn records_diagnoses(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether unreferenced blobs may be deleted.
    pub fn collects_blobs(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether attempts can be evicted.
    pub fn supports_eviction(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether nodes may report an end time.
    pub fn supports_node_end_times(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether node reachability details and the results of connectivity probes are
    /// recorded.
    pub fn records_node_connectivity(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether nodes record their gateway's URL in addition to its address.
    pub fn records_gateway_urls(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether nodes can have taints.
    pub fn supports_taints(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether nodes record their unkillable workers and keep the reasons up to date.
    pub(crate) fn notes_wedged(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether exclusive stages are supported.
    pub(crate) fn has_leases(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether the numbers of forgotten attempts and revisions are skipped, and the workers
    /// of such attempts are stopped.
    pub(crate) fn skips_forgotten_numbers(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether a task that was restored from the cache and is then rerun is treated like
    /// any other task.
    pub(crate) fn tells_reruns(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether an empty, incomplete seal reopens a completed log.
    pub(crate) fn supports_log_reopening(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether a completed, non-empty log stays complete when the attempt's result does not
    /// know its length.
    pub(crate) fn keeps_known_ends(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether tokens record when they became invalid and are eventually purged.
    pub(crate) fn purges_invalid_tokens(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether replies are cached, which makes retried commands idempotent.
    pub fn caches_command_replies(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether a failed deploy stage reports which revision serves instead.
    pub(crate) fn reports_serving_revision(&self) -> bool {
        self.version >= V3
    }

    /// Returns whether rollbacks are recorded by model digest, and keep that model out.
    pub(crate) fn keeps_rolled_back_out(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether `apply` records releases and enforces the release policy.
    pub fn has_release_policy(&self) -> bool {
        self.version >= V5
    }

    /// Returns whether versions record what they were made from, and data triggers exist.
    pub(crate) fn has_registry(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether aliases retain their full history of moves.
    pub(crate) fn keeps_moves(&self) -> bool {
        self.version < V3
    }

    /// Returns whether a gate can run a matrix evaluation on another model.
    pub fn supports_matrix_references(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether all coordinators can read trees that have symbolic links.
    pub fn supports_links(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether all coordinators can read the lines that agents add to a metric series.
    pub fn supports_merged_metrics(&self) -> bool {
        self.version >= V4
    }

    /// Returns whether the usage of ended attempts is recorded for fair share and reports.
    pub fn records_usage(&self) -> bool {
        self.version >= V4
    }

    /// Returns the word used in a run's cancellation reason. The `next-version` feature changes it,
    /// so that upgrade tests have a behaviour change to observe.
    pub(crate) fn cancelled_word(&self) -> &'static str {
        let is_next = cfg!(feature = "next-version") && self.version > NEWEST;
        if is_next { "called off" } else { "cancelled" }
    }
}
