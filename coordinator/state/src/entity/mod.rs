//! The entities of the replicated state, one per file. They are plain data that only `apply`
//! changes.

mod archive;
mod binding;
mod ca;
mod checkpoint;
mod ci;
mod deployment;
mod maintenance;
mod model;
mod model_rollback;
mod node;
mod outbox;
mod peer;
mod quota;
mod repository;
mod reservation;
mod run;
mod secret;
mod settings;
mod sweep;
mod task;
mod token;
mod trigger;
mod upgrade;
mod usage;
mod user;

pub use archive::{Archive, DeletedRuns, PipelineArchive};
pub use binding::JoinBinding;
pub use ca::{CaBundle, StoredCa};
pub use checkpoint::{Checkpoint, CheckpointPart, CheckpointProgress, CheckpointRef};
pub use ci::{CiState, RunHold, SecretReservation};
pub use deployment::{Deployment, PythonEnvironment, Revision, RevisionSpec, RevisionState};
pub use maintenance::{Maintenance, NodeSelector};
pub use model::{Alias, AliasMove, Model, ModelVersion, VersionStatus};
pub use model_rollback::{ModelRollback, RevisionRef};
pub use node::{AllocatedResources, Eligibility, Liveness, Node, NodeDevice, NodeReachability};
pub use outbox::{OutboxItem, OutboxKey, OutboxMessage};
pub use peer::{Peer, PendingReplacement};
pub use quota::{PROJECT_WEIGHT_MAX, Quota};
pub use repository::{
    CheckOutcome, CommitCheck, ForgeKind, PullRequest, PullRequestSeen, Repository, RepositoryRef,
    RepositorySettings, TriggerDecision,
};
pub use reservation::PreemptionReservation;
pub use run::{GitInfo, ResourceUsage, Run, RunState, StageProgress};
pub use secret::{Ciphertext, EncryptionKeyChain, Secret};
pub use settings::{
    BackupSchedule, BackupStatus, ClusterSettings, CompletedBackup, ReleaseVersion,
};
pub use sweep::{
    BestTrial, EarlierTrial, MetricRungs, RungValues, Sweep, SweepOrigin, SweepRole, SweepStop,
    Trial,
};
pub use task::{
    ArchivedAttempts, Attempt, DeviceUse, GateDecision, GateOutcome, GateVerdict, OutputRoot,
    ResolvedInput, ResolvedSource, SealProgress, StopRequest, Task, TaskResult, TaskState, Worker,
    WorkerPhase,
};
pub use token::{JoinedMember, Token, TokenKind};
pub use trigger::{
    Approval, ConcurrencyGroup, GroupName, PullRequestOrigin, ReleaseLine, RunPolicy, RunTrigger,
    TriggerEvent,
};
pub use upgrade::{AgentBinary, NodeUpgrade, NodeUpgradeOrder, Upgrade, UpgradeState};
pub(crate) use usage::DecayingUsage;
pub use usage::{REPLICA_USER, RecentUsage, USAGE_DAY, UsageAccount, UsageLedger, UsageTotals};
pub use user::{Grants, Role, User};
