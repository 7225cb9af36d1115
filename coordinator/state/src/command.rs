//! The commands that change the replicated state, and the log entries that carry them.

mod access;
mod archive;
mod attempt;
mod capture;
mod cluster;
mod collection;
mod gate_override;
mod idempotency;
mod kept_files;
mod model;
mod node;
mod registry;
mod release_pin;
mod repository;
mod retention;
mod run;
mod serving;
mod sso;
mod sweep;
mod tracking;
mod upgrade;

use runyard_types::AttemptKey;
use serde::{Deserialize, Serialize};

use crate::clock::EntryTimestamp;
use crate::error::CommandError;
use crate::state::{ApplyContext, CommandReply, State};
use crate::version::{V1, V2, V3, V4, V5, V6, V8, V9};

pub use access::*;
pub use archive::*;
pub use attempt::*;
pub use capture::*;
pub use cluster::*;
pub use collection::*;
pub use gate_override::*;
pub use idempotency::*;
pub use kept_files::*;
pub use model::*;
pub use node::*;
pub use registry::*;
pub use release_pin::*;
pub use repository::*;
pub use retention::*;
pub use run::*;
pub use serving::*;
pub use sso::*;
pub use sweep::*;
pub use tracking::*;
pub use upgrade::*;

/// A log entry: a batch of commands that are applied together, each with its own reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The oldest state version that can apply the entry. A peer that does not support it stops
    /// before the entry.
    pub min_version: u32,
    pub at: EntryTimestamp,
    pub commands: Vec<Command>,
}

/// Generates [`Command`], its state versions and its dispatch from one row per command.
macro_rules! commands {
    (
        |$state:ident, $ctx:ident, $command:ident|
        $($variant:ident($payload:ty) since $version:ident, reserve($reserve:expr) => $apply:expr;)*
    ) => {
        /// A change to the replicated state.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        pub enum Command {
            $($variant($payload),)*
        }

        impl Command {
            /// Returns the state version that introduced this variant.
            pub(crate) fn variant_version(&self) -> u32 {
                match self {
                    $(Self::$variant(_) => $version,)*
                }
            }

            /// Returns whether the command may use the WAL's reserve when the disk is full: it
            /// ends work, releases resources or records what happened, and starts nothing.
            #[expect(unused_variables, reason = "most rows do not look at the payload")]
            pub fn may_use_wal_reserve(&self) -> bool {
                match self {
                    $(Self::$variant($command) => $reserve,)*
                }
            }

            /// Calls the command's handler. The caller has checked [`State::check_version_allows`].
            pub(crate) fn apply_to(
                self,
                $state: &mut State,
                $ctx: &mut ApplyContext,
            ) -> Result<CommandReply, CommandError> {
                match self {
                    $(Self::$variant($command) => $apply,)*
                }
            }
        }
    };
}

// Each row: the variant, the state version that introduced it, whether it may use the disk
// reserve, and its handler in `apply`.
// Variants are stored in the log. Add new ones at the end, and never rename or reorder them.
commands! {
    |state, ctx, command|
    SubmitRun(Box<SubmitRun>) since V1, reserve(false) => state.submit_run(ctx, *command);
    CancelRun(CancelRun) since V1, reserve(true) => state.cancel_run_on_request(ctx, &command);
    RetryRun(RetryRun) since V1, reserve(false) => state.retry_run(ctx, &command);
    ResolveTasks(ResolveTasks) since V1, reserve(false) => Ok(state.resolve_tasks(ctx, command));
    AddReferenceTask(AddReferenceTask) since V1, reserve(false) => state.add_reference_task(ctx, command);
    Place(Vec<Placement>) since V1, reserve(false) => Ok(state.place(ctx, command));
    ReportWorkers(ReportWorkers) since V1, reserve(true) => Ok(state.report_workers(ctx, command));
    FinishAttempt(Box<FinishAttempt>) since V1, reserve(true) => state.finish_attempt(ctx, *command);
    LoseAttempt(LoseAttempt) since V1, reserve(true) => state.lose_attempt(ctx, command);
    StopAttempt(StopAttempt) since V1, reserve(true) => state.stop_attempt(ctx, &command);
    FailTask(FailTask) since V1, reserve(true) => state.fail_task(ctx, &command);
    Seal(SealSegment) since V1, reserve(true) => state.seal_segment(&command);
    DecideGate(Box<DecideGate>) since V1, reserve(false) => state.decide_gate(ctx, *command);
    ApproveGate(ApproveGate) since V1, reserve(false) => state.approve_gate(ctx, command);
    SetAlias(SetAlias) since V1, reserve(false) => state.set_alias(ctx, &command);
    Deploy(Box<Deploy>) since V1, reserve(false) => state.deploy(ctx, *command);
    AdvanceRevision(AdvanceRevision) since V1, reserve(command.to == RevisionStep::Retire)
        => state.advance_revision(ctx, &command);
    ReportRevision(ReportRevision) since V1, reserve(true) => state.report_revision(ctx, command);
    Rollback(Rollback) since V1, reserve(true) => state.rollback(ctx, &command);
    RemoveDeployment(RemoveDeployment) since V1, reserve(true) => state.remove_deployment(ctx, &command);
    JoinNode(JoinNode) since V1, reserve(false) => state.join_node(ctx, command);
    NodeHello(Box<NodeHello>) since V1, reserve(true) => state.node_hello(ctx, *command);
    SetLiveness(SetLiveness) since V1, reserve(true) => state.set_liveness(ctx, command);
    SetEligibility(SetEligibility) since V1, reserve(true) => state.set_eligibility(ctx, command);
    SetHealth(SetHealth) since V1, reserve(true) => state.set_health(ctx, command);
    SetOrphans(SetOrphans) since V1, reserve(true) => state.set_orphans(ctx, command);
    StopOrphan(StopOrphan) since V1, reserve(true) => state.stop_orphan(ctx, command);
    RemoveNode(RemoveNode) since V1, reserve(true) => state.remove_node(ctx, &command);
    EnterPeer(JoinPeer) since V1, reserve(false) => state.join_peer(ctx, &command);
    SetPeer(SetPeer) since V1, reserve(true) => state.set_peer(command);
    RemovePeer(RemovePeer) since V1, reserve(true) => state.remove_peer(ctx, &command);
    CreateToken(CreateToken) since V1, reserve(false) => state.create_token(ctx, command);
    RevokeToken(RevokeToken) since V1, reserve(true) => state.revoke_token(ctx, &command);
    // The alarm is also in the process log, and anyone with a token can raise any number of them.
    RaiseTokenAlarm(RaiseTokenAlarm) since V1, reserve(false) => state.raise_token_alarm(ctx, command);
    SetVersion(SetVersion) since V1, reserve(false) => state.set_version(ctx, command);
    ArchiveRuns(ArchiveRuns) since V1, reserve(false) => state.archive_runs(command);
    SetUser(SetUser) since V1, reserve(command.disabled == Some(true))
        => state.set_user(ctx, command);
    RemoveUser(RemoveUser) since V1, reserve(true) => state.remove_user(ctx, command);
    IssueToken(IssueToken) since V1, reserve(false) => state.issue_token(ctx, command);
    SetSecret(SetSecret) since V2, reserve(false) => state.set_secret(ctx, command);
    RemoveSecret(RemoveSecret) since V2, reserve(true) => state.remove_secret(ctx, command);
    SetQuota(SetQuota) since V2, reserve(false) => state.set_quota(ctx, command);
    HaltPeer(HaltPeer) since V3, reserve(true) => state.halt_peer(ctx, &command);
    BindToken(BindToken) since V3, reserve(false) => state.bind_token(command);
    DeleteRun(DeleteRun) since V3, reserve(false) => state.delete_run(ctx, command);
    RewriteArchive(RewriteArchive) since V3, reserve(false) => state.rewrite_archive(command);
    ReplacePeer(ReplacePeer) since V3, reserve(false) => state.replace_peer(command);
    SetSettings(SetSettings) since V3, reserve(false) => state.set_settings(ctx, command);
    NoteBackup(RecordBackup) since V3, reserve(false) => Ok(state.apply_record_backup(ctx, command));
    SetDevices(SetDevices) since V3, reserve(true) => state.set_devices(ctx, command);
    SaveCheckpoint(SaveCheckpoint) since V3, reserve(true) => state.save_checkpoint(command);
    LoseCheckpoint(LoseCheckpoint) since V3, reserve(true) => state.lose_checkpoint(ctx, &command);
    EvictAttempt(EvictAttempt) since V3, reserve(true) => state.evict_attempt(ctx, &command);
    DrainNode(DrainNode) since V3, reserve(true) => state.drain_node(ctx, command);
    TaintNode(TaintNode) since V3, reserve(false) => state.taint_node(ctx, command);
    PlanMaintenance(PlanMaintenance) since V3, reserve(false) => state.plan_maintenance(ctx, command);
    CancelMaintenance(CancelMaintenance) since V3, reserve(true) => state.cancel_maintenance(ctx, command);
    BeginMaintenance(u64) since V3, reserve(true) => state.begin_maintenance(ctx, command);
    EndMaintenance(u64) since V3, reserve(true) => state.end_maintenance(ctx, command);
    Preempt(Preempt) since V3, reserve(false) => state.preempt(ctx, command);
    BeginUpgrade(BeginUpgrade) since V3, reserve(false) => state.begin_upgrade(ctx, command);
    SteerUpgrade(ControlUpgrade) since V3, reserve(true) => state.control_upgrade(ctx, command);
    StepUpgrade(StepUpgrade) since V3, reserve(true) => state.step_upgrade(ctx, command);
    LabelNode(LabelNode) since V3, reserve(false) => state.label_node(ctx, command);
    SetAuthorities(Box<SetCaBundle>) since V3, reserve(false) => state.set_ca_bundle(ctx, *command);
    SetSealingKey(Box<SetEncryptionKey>) since V3, reserve(false) => state.set_encryption_key(ctx, *command);
    SealAnew(ReencryptSecret) since V3, reserve(false) => state.reencrypt_secret(command);
    NoteStored(RecordStorageUsage) since V3, reserve(false) => Ok(state.record_storage_usage(ctx, command));
    Once(Box<IdempotentCommand>) since V3, reserve(command.command.may_use_wal_reserve())
        => state.apply_idempotent(ctx, *command);
    SetApart(SetUnreachableNodes) since V3, reserve(true) => state.set_unreachable_nodes(ctx, command);
    ChangeRepository(Box<ChangeRepository>) since V4, reserve(matches!(command.change, RepositoryChange::Pause | RepositoryChange::Remove))
        => state.change_repository(ctx, *command);
    RecordPoll(RecordPoll) since V4, reserve(false) => state.record_poll(ctx, command);
    ApproveRun(ApproveRun) since V4, reserve(false) => state.approve_run(ctx, command);
    ApproveGateChanges(ApproveGateChanges) since V4, reserve(false) => state.approve_gate_changes(ctx, command);
    DecideStage(DecideStage) since V4, reserve(false) => state.decide_stage(ctx, command);
    ClearOutbox(ClearOutbox) since V4, reserve(true) => Ok(state.clear_outbox(&command));
    AdvanceSweep(Box<AdvanceSweep>) since V4, reserve(false) => state.advance_sweep(ctx, *command);
    ExtendSweep(ExtendSweep) since V4, reserve(false) => state.extend_sweep(ctx, command);
    StopSweep(StopSweep) since V4, reserve(true) => state.stop_sweep(ctx, command);
    LendReservation(LendReservation) since V4, reserve(false) => state.lend_reservation(command);
    CondemnPacks(PackList) since V4, reserve(true) => Ok(state.condemn_packs(command));
    ForgetPacks(PackList) since V4, reserve(true) => Ok(state.forget_packs(command));
    AddDatasetVersion(Box<AddDatasetVersion>) since V4, reserve(false) => state.add_dataset_version(ctx, *command);
    SetDatasetAlias(SetDatasetAlias) since V4, reserve(false) => state.set_dataset_alias(ctx, command);
    RemoveDataset(RemoveDataset) since V4, reserve(true) => state.remove_dataset(ctx, command);
    AddModelVersion(Box<AddModelVersion>) since V4, reserve(false) => state.add_model_version(ctx, *command);
    UpdateModelVersion(UpdateModelVersion) since V4, reserve(false) => state.update_model_version(ctx, command);
    SetRepositoryTriggers(SetRepositoryTriggers) since V4, reserve(false) => state.set_repository_triggers(ctx, command);
    RefuseFiring(RefuseFiring) since V4, reserve(false) => state.refuse_firing(ctx, command);
    CountNewRows(CountNewRows) since V5, reserve(false) => state.count_new_rows(ctx, command);
    RemoveDataTrigger(RemoveDataTrigger) since V4, reserve(true) => state.remove_data_trigger(ctx, command);
    RecordBlobMove(RecordBlobMove) since V4, reserve(true) => state.record_blob_move(command);
    SetRetention(SetRetention) since V4, reserve(true) => state.set_retention(ctx, command);
    ExpireData(ExpireData) since V4, reserve(true) => Ok(state.expire_data(&command));
    SetTrackingRoot(SetTrackingRoot) since V4, reserve(false) => state.set_tracking_root(command);
    UpdateRevision(UpdateRevision) since V4, reserve(!matches!(command.update, RevisionUpdate::FinishStep { .. }))
        => state.update_revision(ctx, command);
    ControlRollout(ControlRollout) since V4, reserve(command.action == RolloutAction::Pause)
        => state.control_rollout(ctx, &command);
    ChangeApiKeys(ChangeApiKeys) since V4, reserve(matches!(command.change, ApiKeyChange::Remove { .. }))
        => state.change_api_keys(ctx, command);
    RecordHang(Box<RecordHang>) since V4, reserve(true) => state.record_hang(ctx, *command);
    ClearHang(AttemptKey) since V4, reserve(true) => state.clear_hang(ctx, &command);
    ControlDeployment(ControlDeployment) since V5, reserve(false) => state.control_deployment(ctx, &command);
    RecordRegistryUse(Box<RecordRegistryUse>) since V5, reserve(true) => state.record_registry_use(*command);
    KeepFiles(KeepFiles) since V5, reserve(true) => state.keep_files(command);
    RemoveModelVersion(RemoveModelVersion) since V5, reserve(true) => state.remove_model_version(ctx, command);
    EraseDataset(RemoveDataset) since V5, reserve(true) => state.erase_dataset(ctx, command);
    AddCaptureSegment(Box<AddCaptureSegment>) since V5, reserve(false) => state.add_capture_segment(*command);
    CommitCapture(Box<CommitCapture>) since V5, reserve(false) => state.commit_capture(ctx, *command);
    ExpireCaptures(ExpireData) since V5, reserve(true) => Ok(state.expire_captures(&command));
    ChangeSso(ChangeSso) since V5, reserve(command.change == SsoChange::Remove) => state.change_sso(ctx, command);
    // Without a login, its user could not free the disk.
    RecordSsoLogin(Box<RecordSsoLogin>) since V5, reserve(true) => state.record_sso_login(ctx, *command);
    OverrideGate(Box<OverrideGate>) since V6, reserve(false) => state.override_gate(ctx, *command);
    LabelRun(LabelRun) since V6, reserve(false) => state.label_run(command);
    AddPredictions(Box<AddPredictions>) since V6, reserve(false) => state.add_predictions(*command);
    IssueMlflowToken(IssueMlflowToken) since V6, reserve(false) => state.issue_mlflow_token(ctx, command);
    SetPin(SetPin) since V6, reserve(true) => state.set_pin(ctx, command);
    RollBackAlias(RollBackAlias) since V6, reserve(true) => state.roll_back_alias(ctx, &command);
    ReportOutage(Box<ReportOutage>) since V6, reserve(true) => state.report_outage(ctx, *command);
    RecordExit(RecordExit) since V6, reserve(true) => state.record_exit(&command);
    ChangeProjectKeys(ChangeProjectKeys) since V8, reserve(matches!(command.change, ApiKeyChange::Remove { .. }))
        => state.change_project_keys(ctx, command);
    RecordRequests(RecordRequests) since V8, reserve(false) => state.record_requests(command);
    OpenBrowserSession(OpenBrowserSession) since V9, reserve(true) => state.open_browser_session(&command);
    EndBrowserSession(EndBrowserSession) since V9, reserve(true) => Ok(state.end_browser_session(&command));
}
