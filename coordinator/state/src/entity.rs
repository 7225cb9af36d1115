//! The entities of the replicated state, one per file. They are plain data that only `apply`
//! changes.

mod alias_view;
mod api_key;
mod archive;
mod attempt;
mod binding;
mod blocked_trigger;
mod ca;
mod capture;
mod checkpoint;
mod ci;
mod data_trigger;
mod dataset;
mod deployment;
mod diagnosis;
mod drift_reference;
mod evaluation;
mod experiment;
mod failed_day;
mod gate;
mod kept_files;
mod live;
mod maintenance;
mod manual_start;
mod metric_summary;
mod model;
mod model_rollback;
mod node;
mod outage;
mod outbox;
mod peer;
mod precedent;
mod provenance;
mod pull_verdict;
mod quota;
mod release;
mod release_pin;
mod release_plan;
mod release_sources;
mod replay;
mod replica_set;
mod repository;
mod reproduction;
mod request_usage;
mod reservation;
mod resume;
mod retention;
mod reuse;
mod rollout;
mod run;
mod run_env;
mod run_labels;
mod run_origin;
mod secret;
mod selection;
mod settings;
mod shell;
mod sso;
mod stage_approval;
mod sweep;
mod task;
mod task_input;
mod task_mlflow;
mod test_wear;
mod token;
mod trigger;
mod trigger_kind;
mod upgrade;
mod usage;
mod user;
mod version_numbers;

pub use alias_view::AliasView;
pub use api_key::{ApiKey, RateLimit};
pub use archive::{Archive, DeletedRuns, PipelineArchive};
pub use attempt::{Attempt, DeviceUse, SealProgress, StopRequest, Worker, WorkerPhase};
pub use binding::JoinBinding;
pub use blocked_trigger::{BlockKind, BlockedTrigger, TriggerSource};
pub use ca::{CaBundle, StoredCa};
pub use capture::{
    Capture, CaptureSkips, CapturedRows, CapturedVersion, LabelDelivery, PendingSegment,
    RowRemoval, SpoolCursor, WaitingLabels,
};
pub use checkpoint::{Checkpoint, CheckpointPart, CheckpointProgress, CheckpointRef};
pub use ci::{CiState, RunHold, SecretReservation};
pub use data_trigger::{
    DataFiring, DataTrigger, DataTriggerKey, DataTriggers, DatasetProgress, FiringRecord,
    RunTemplate, SubmittedFile, TriggerDeclaration, TriggerOwner, WatchedData,
};
pub use dataset::{Dataset, DatasetAlias, DatasetVersion, VersionRemoval};
pub use deployment::{
    Deployment, DeploymentAccess, HubSnapshot, PythonEnvironment, Revision, RevisionSpec,
    WorkerInput,
};
pub use diagnosis::{HangDiagnosis, HangRecord, HangStatus, RankError, StackGroup};
pub use drift_reference::DriftReference;
pub use evaluation::{
    AnchoredCheck, AutomaticAnchor, CheckAnchor, JudgedEvaluation, ReleaseEvaluation,
    ReleaseMetric, ReleasedStage,
};
pub use experiment::{Experiment, ReleaseScope};
pub use failed_day::FailedDay;
pub use gate::{GateDecision, GateOutcome, GateOverride, ServedResult, ServedVerdict};
pub use kept_files::{KeptFiles, KeptKind};
pub use live::{AlarmCause, LiveBasis, LiveFinding, LiveLook, PastLiveAlarms, ReplacedFall};
pub use maintenance::{Maintenance, NodeSelector};
pub use manual_start::ManualStart;
pub use metric_summary::{MetricSummary, ObjectiveRun, ObjectiveSummary};
pub use model::{
    Alias, AliasMove, Model, ModelNotes, ModelVersion, RemovedModelVersion, SiblingModel,
};
pub(crate) use model_rollback::RecentRollback;
pub use model_rollback::{ModelRollback, RevisionRef};
pub use node::{AllocatedResources, Eligibility, Node, NodeDevice, NodeReachability};
pub use outage::Outage;
pub use outbox::{OutboxItem, OutboxKey, OutboxMessage};
pub use peer::{Peer, PendingReplacement};
pub(crate) use precedent::BranchVerdict;
pub use precedent::{AcceptedPull, AnswerKind, Precedent, Precedents, VerdictAnswer, VerdictBasis};
pub use provenance::{Ancestor, PinnedVersion, Registration, RegistrationOutcome};
pub use pull_verdict::{BasePosition, ComparedChampion, Rerun, RerunCause, UnreleasedChanges};
pub use quota::{PROJECT_WEIGHT_MAX, Quota};
pub(crate) use release::RollbackHold;
pub use release::{
    AliasTarget, AliasTargets, FollowRequest, Objection, ObjectionKind, Release, ReleaseIdentity,
    ReleaseKey, ReleaseOutcome, ReleaseState, RequiredApproval, RevisionRelease, StageAliasMove,
};
pub use release_pin::{PinTarget, ReleasePin};
pub use release_plan::promoted_alias;
pub use release_sources::{
    Fingerprint, Overrides, ReleaseSource, ReleaseSources, ServerSources, SourceKind, SourceSet,
    SuspectSources,
};
pub use replay::{Replay, ReplayCounts, ReplayDetailsBlob};
pub use replica_set::{REPLICAS_MAX, RevisionSize};
pub use repository::{
    CheckOutcome, CommitCheck, ForgeKind, GitHubAppSettings, PullRequest, PullRequestSeen,
    Repository, RepositoryRef, RepositorySettings, TriggerDecision,
};
pub use reproduction::{OriginalTrial, Reproduction};
pub use request_usage::{BatchNumber, RequestAccount, RequestLedger};
pub use reservation::PreemptionReservation;
pub use resume::{ResumePoint, ResumedTrial, Resumption};
pub(crate) use retention::ExpiryClock;
pub use retention::{ClusterRetention, ExpiryMark, RetainedData, RetentionPeriod};
pub use reuse::{Reuse, ReusedStage};
pub use rollout::{Alarm, FULL_WEIGHT, MissingEvidence, RevisionProgress};
pub use run::{GitInfo, ResourceUsage, Run, StageProgress};
pub use run_env::RunEnv;
pub use run_labels::RunLabels;
pub use run_origin::{CommitAncestry, RunDate, RunOrigin};
pub use runyard_types::states::{
    GateVerdict, Liveness, ReplayOutcome, RevisionState, RunState, UpgradeState, VersionStatus,
};
pub use secret::{Ciphertext, EncryptionKeyChain, Secret};
pub use selection::Selection;
pub use settings::{
    BackupSchedule, BackupStatus, BlobMoveStatus, ClusterSettings, CompletedBackup,
};
pub use shell::{RecordedTask, ShellOverlay, ShellSetup};
pub use sso::{Sso, SsoAccount, SsoClientSecret, SsoSettings};
pub use stage_approval::{ApprovalDecision, StageApproval};
pub use sweep::{
    BestTrial, EarlierTrial, MetricRungs, RungValues, Sweep, SweepOrigin, SweepRole, SweepStop,
    Trial,
};
pub use task::{ArchivedAttempts, OutputRoot, Task, TaskResult, TaskState};
pub use task_input::{ResolvedInput, ResolvedSource};
pub use task_mlflow::{DraftChange, LoggedModelFiles, RegistryRead, RegistryUse, TaskMlflow};
pub use test_wear::{ExampleSketch, TestUse};
pub(crate) use test_wear::{TestWear, TestWearKey};
pub use token::{BrowserSession, Token, TokenKind};
pub use trigger::{
    Approval, ConcurrencyGroup, GroupName, PullRequestOrigin, ReleaseLine, RunPolicy, RunTrigger,
    TriggerEvent,
};
pub use trigger_kind::TriggerKind;
pub use upgrade::{AgentBinary, NodeUpgrade, NodeUpgradeOrder, Upgrade};
pub(crate) use usage::DecayingUsage;
pub use usage::{REPLICA_USER, RecentUsage, USAGE_DAY, UsageAccount, UsageLedger, UsageTotals};
pub use user::{Grants, Role, User};

// Events contain these too, and entities contain events, so they are defined below both.
pub use crate::joined_member::JoinedMember;
pub use crate::release_version::ReleaseVersion;
