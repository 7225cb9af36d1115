//! State versions, and what each one adds. `version_gates.rs` has the checks that depend on them.
//!
//! Peers with different binaries share one log, and a new binary replays an old log. All must apply
//! each entry identically. `apply` therefore depends on `State::version`, which only `SetVersion`
//! raises, and never on what the binary supports.
//!
//! A leader raises an older state to [`OLDEST_SERVED_VERSION`] before it serves. Only `apply`, and what
//! runs before that raise, needs checks for the versions up to that one.
//!
//! **Versions 1 to 8 are frozen.** Release 0.6.0 has version 8, so what `apply` does under these
//! versions never changes, not even to fix a bug. New behaviour of `apply` needs version 9:
//!
//! 1. List the change in the doc comment of `V9`.
//! 2. Give a new command `since V9` in the table in `command.rs`. For a new field of an
//!    existing command, add an arm to `Command::fields_version`. `State::check_version_allows` then rejects it
//!    until `runyard cluster finalize` has raised the version.
//! 3. For a different effect of an existing command, add a predicate `self.version >= V9` to
//!    `version_gates.rs`, and keep the old code for when it is false.
//! 4. Give new serialized fields `#[serde(default, skip_serializing_if = …)]`, so that a version 8
//!    state encodes to the same bytes.
//! 5. To reword a message, add a row with both texts to `wording.rs`.
//!
//! Version 9 collects all such changes until it ships in a release. Then it is frozen too.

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
/// The state version of release 0.3.0. It adds:
///
/// * The release policy in `apply/release`, with the history of releases, pending aliases, holds on
///   the sources of rolled-back releases, and the approvals that deployments require.
/// * Runs record their order of submission, their commit's ancestry and their stages' alias moves.
/// * A version that an older run registers does not become the latest.
/// * A rollout step can wait for evidence. A new revision is unproven, and any alarm rolls it back.
///   So does the alarm that a revision fails nearly all requests.
/// * A rollout replaces replicas one at a time. A change of `replicas` scales the serving revision,
///   users scale and restart it, and a replica can be replaced while it serves.
/// * A replica's restart delay resets after a healthy period. A canary survives one crash, and fails
///   without a rollback when its nodes are lost.
/// * Revisions have inputs, and a deployment whose name another project has needs its project in URLs.
/// * Workers keep partial outputs, which have a retention of their own, the changes made in a shell
///   and W&B's offline runs. A cancelled attempt can record its last checkpoint after its end.
/// * A run can start from the checkpoints of an earlier one, which its versions then name as ancestors.
/// * A stage can host a shell, with the set-up and files of an ended task, and can get a tracking URI in a
///   version 1 file.
/// * Tasks record their logged models, which can be outputs, and what they read from the registry and
///   change in it through MLflow. Versions record their MLflow run and when they were described, and
///   their tags have MLflow's limits.
/// * Checkpoints record the task's metrics, which a resumed attempt inherits. A trial's result summarizes
///   its curve, and a sweep can score by it, count reports, and record that a user continued it.
/// * Model versions can be removed, and dataset versions erased although others were made from them.
///   Model versions record the data on which gates judged them.
/// * The rows and versions of captured datasets expire, and superseded versions that nothing refers to
///   are dropped.
/// * After a re-bootstrap, the numbers of dataset and model versions skip ahead.
/// * A task's inputs record their patterns that match nothing. A new dataset version can require that
///   the one it was made from is still the latest.
/// * Stages have `args.if-false`.
/// * Stages record the parameters that chose their versions and resources, and their pipeline's imports.
/// * Stages run for several seeds, and a promoted version keeps the models of the further seeds.
/// * Stages have `overlap`, which adds a built-in stage with two inputs.
/// * A pull request's run records its base, and can replace an earlier run of its head or be for a merge
///   queue. A new champion outdates its verdict, and the run that renews it is cancelled before it trains.
///   The outbox holds answers to comments.
/// * Inputs have `rows` and `optional`, which add a built-in stage, and lineage records the selections.
/// * Dataset triggers have conditions, for which the leader proposes `CountNewRows`.
/// * Inputs have a `connection`.
/// * A user can start a run at a ref or as a repeat. It acts for that user, and has no commit status.
/// * Data checks have `unique`, `values` and `drift`. A run pins the references of its `drift` checks,
///   which cannot be removed until it ends.
/// * Repositories record each branch's last run and the last valid `notify:` of each file. A trigger
///   that cannot start its run is recorded, and notifies.
/// * A gate records that its pull request changes the test, which then needs an operator's approval.
/// * A rollout can wait for a replay of captured requests, whose result its revision records.
/// * Deployments capture their traffic: uploaded segments are pending until they become versions of a
///   captured dataset, to which users and runs cannot add.
/// * Deployments record the leader's looks at their captured traffic, which raise alarms for a fall in
///   quality and for drift. `watch` has settings for both.
/// * Single sign-on. Its users get their roles and tokens only from logins, and do not count as the last
///   admin. A login cannot create user tokens.
/// * Plain wording of the reasons, events and errors that `wording.rs` lists. Texts that are already
///   stored stay as they are.
pub(crate) const V5: u32 = 5;
/// The state version of release 0.4.0. It adds:
///
/// * Pipeline files can have version 3, an evaluation's `test` and a gate's `against.results`.
/// * Releases record their evaluation and their gated metrics. The champion is the release that holds
///   the alias: one with the same weights can replace it, outdate verdicts, and be rolled back.
/// * A reference task can run the evaluation of an earlier release, whose run is kept for that.
/// * An evaluation can have a `server`, also that of an earlier release. Its result names its kinds of device.
/// * A gate waits for an operator if the champion scores worse than at its release.
/// * An admin can override a gate's rejection.
/// * Single sign-on can map verified addresses and hosted domains.
/// * A repository can log in as a GitHub App.
/// * Users can create tokens that only the MLflow API accepts.
/// * Deployments and aliases can be pinned, by a person, a rollback or a restore.
/// * An alias can be rolled back, alone or with a deployment that reads it. A revision records the
///   releases of such aliases.
/// * The retry of a deploy stage also repeats the gate of an input, or of a release with the same weights.
/// * A partial run records the tests that it leaves out, and waits for one that failed.
/// * Deployments record their outages, which notify, and take the webhooks of a run that creates no revision.
/// * A replica can be replaced while its node is only unreachable.
/// * Deployments record when their API keys were last disabled.
/// * Runs have a title and tags, which the retry of an archived run takes over.
/// * A shell does not inherit the metrics of its checkpoint.
/// * A stage's image can depend on parameters and on the run's commit.
/// * A run can reuse the results of an earlier one. Versions record that, and their release waits for an operator.
/// * A task's result has its W&B config, and a trial's runs record their TensorBoard directories.
/// * A stage's `checkpoint` can have `own-shards`.
/// * An attempt with GPUs can give up its allocation when its processes have exited. Usage records the
///   time for which GPUs were held without running.
/// * An input can have `fetch: false`. Lineage then records its pin without a copy.
/// * A deployment's drift can have a window.
/// * A replay can fail for `max-changed`, and a watch's feedback can be optional.
/// * A deployment can have `publish`: each revision runs one exclusive command instead of replicas.
/// * A capture can have `labels`, and `rows` can exclude keys or have `min-score`. A run pins
///   the settings for its selections.
/// * Looks are counted across a deployment's models, and the fall of a replaced model notifies.
/// * Captured datasets take tables of predictions, also from an output with `predictions`.
pub(crate) const V6: u32 = 6;
/// The state version of release 0.5.0. It adds:
///
/// * Stages have `code-exclude`. Evaluations and revisions have places for their models among the code.
///   A model version records the path of its output.
/// * A server's `ready` can accept any status.
/// * Stages and revisions have `entrypoint`.
/// * A run that reuses the champion's weights is a hotfix: it waits once, at its gate, and keeps every pin.
/// * A run that deploys without its gate records the whole pipeline, and waits for an operator if it
///   changes a file that the server shares with the training.
/// * A failed rollback returns its aliases to the serving revision, and a rollback leaves an input's alias
///   that another deployment serves. A run without a gate on an alias pins its settled version.
/// * Verdicts record their basis. Repositories keep each branch's last verdict and their pull requests'
///   accepted ones, which settle equal verdicts. A waiting gate's reason includes its verdict.
/// * A retry repeats the evaluations that had error rows.
/// * A task's result records that its inputs may have been misread.
/// * A release's evaluation has the automatic anchor. An approved run with the champion's weights replaces it.
/// * A pipeline has `ignore-warnings`, and the warnings about its gates and evaluations.
/// * Workers keep TensorBoard's event files that hold images or audio.
/// * A check's margin can be relative, and a pipeline lists the checks whose goal is assumed.
/// * A capture has `labels.within`, and records when labels last came. With a default label, that makes a look due.
/// * Findings and alarms record the metric that has fallen.
/// * A table of predictions can replace rows. Removing all rows keeps out only the gateways' earlier records.
/// * Parameters can choose an input's files. A run can have a date, which orders releases: one with an
///   earlier date than the champion's waits for an operator. One without a date keeps the champion's.
/// * A revision records that it follows an alias, and so never counts as a restart.
/// * When staging returns an alias, it takes rollbacks in production into account.
pub(crate) const V7: u32 = 7;
/// The state version of release 0.6.0. It adds:
///
/// * An evaluation can have `examples`.
/// * An evaluation's result records that its server opened no file of the model.
/// * A verdict records its model and a sketch of its examples. A gate can have `holdout`, and a release
///   then has that gate's scores too. Its promoting gate objects if the champion has changed since.
/// * A stage can have `from-run`. A version that is made from that run's result records it.
/// * A stage records that `args: hydra` passes `a,b` as a string.
/// * A deploy stage's own `priority` is its deployment's, and applies to the replicas.
/// * A captured record may lack its request, or have uploaded files.
/// * A project has API keys, and a deployment can require a key without having one.
/// * Requests and tokens are counted by day, key and model.
/// * The event of a scaling names the work to which replicas yield.
/// * A watch records that its `feedback` states no tolerance.
/// * A deploy stage's `approval:` is waived if neither it nor a later stage changes anything.
/// * A pipeline has `experiments`. Repositories record what they release, and runs and releases that they
///   are experiments.
/// * A verdict records the other releases that production serves. A deploy stage waits unless its model
///   has passed against the release that it replaces.
/// * A deploy stage has a `tier`, which otherwise follows from the whole file. A run that reaches only
///   staging moves no alias, and a later run of its code deploys its model.
/// * A node records that its host shuts down, and its liveness events that it is gone.
/// * A release's evaluation has an automatic anchor for each check.
/// * The weights of a canary that a person cancels need an approval.
/// * A rollback shortly after another user's, or after an automatic one, must name its target. One that
///   keeps the weights can be given another target while it starts.
/// * A gate leaves a deployment's pin to that stage's `approval:`. A stage that waits for its approval
///   fails when its staging revision is rolled back.
/// * A table of predictions can prune the other rows of its time, also from an output with `prune`.
/// * A day whose run has failed is recorded until it has run. A run with a date parameter records its file.
pub(crate) const V8: u32 = 8;
/// The state version of release 0.7.0. It adds:
///
/// * A reference task can follow the rules of another pipeline file version than its run's.
/// * A person's move of an alias to an earlier release holds like a rollback. No rollback's pin fails the rollout that follows it.
/// * An outage records that it began with a wait for a turn.
/// * A hotfix leaves its questions to a deploy stage's `approval:`.
/// * An approval accepts the setups about which a gate has asked, for all later runs.
/// * A deploy stage waits for the leader's questions about a lower `keep` and about skipped steps.
/// * A gate can block the inconclusive verdicts in which only margins of 0 are undecided.
/// * A pipeline records which needs are implied, so that a gate which `if:` skips stops no release.
/// * A stage has `allow`, and a sweep can refuse a trial with several runs.
/// * An output has `with-folder`.
/// * A task with checkpoints is neither retried nor requeued after it has misread an input.
/// * A task's result records what it has read, which a retry keeps.
/// * Messages name `runyard approve` for a gate and for a step of a run's rollout; see `wording.rs`.
/// * A successful worker's undeclared files are kept as long as outputs.
/// * A gang's output can be merged from all workers, the first of which wins equal paths.
/// * A user token has the sessions of the browsers that logged in with it.
/// * A replica's attempt records that it listens only on loopback.
/// * A deploy stage makes its deployment private or `public`. Disabling its keys does not open a private one.
/// * A range of replicas can have `scale-down-after: never`. They may preempt tasks of their class that have saved a checkpoint.
/// * A revision has its declared `adapters`, and its server's `served-name`.
/// * A token can be a pool's, and its revocation revokes the pool's join tokens. A pool's node that has announced its shutdown is gone.
/// * A promoted version records the data of its gate's holdouts.
pub(crate) const V9: u32 = 9;

/// The state version to which a leader raises an older state before it serves or runs controllers.
pub const OLDEST_SERVED_VERSION: u32 = V8;
pub(crate) const NEWEST: u32 = V9;
/// The newest state version that this binary supports. With the `next-version` feature, the binary
/// claims to support one more.
pub const STATE_VERSION: u32 = if cfg!(feature = "next-version") { NEWEST + 1 } else { NEWEST };
