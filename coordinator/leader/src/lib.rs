//! The leader's decisions: the commands that follow from the replicated state, from agents' reports and from the time.
//!
//! The decision functions do no I/O, never wait and read no clock of their own. The controllers and agent sessions
//! call them and propose the result; `tests/simulation` runs the same functions, through the re-exports at the crate root.
//!
//! | Subject | Modules |
//! |---|---|
//! | Starting a run | [`triggers`], [`run_policy`], [`reproduction`], [`resume`], [`reuse`], [`shell`] |
//! | Whether a task runs, and with which inputs | [`resolve`], [`preparation`], [`content_key`], [`changed_files`], [`cache_use`], [`cache_trust`], [`shared_shards`], [`sweep`] |
//! | Where it runs | [`scheduling`], [`input_sizes`] |
//! | What agents receive | [`push`], [`secrets`], [`routes`] |
//! | What agents report | [`reports`], [`logs`], [`hangs`], [`soft_state`] |
//! | Releases and deployments | [`release`], [`released_stage`], [`mod@deploy`] |
//! | Upkeep of the cluster | [`session`], [`liveness`], [`upgrade`], [`membership`], [`retention`] |

pub mod approval_waiver;
pub mod cache_trust;
pub mod cache_use;
mod captured_inputs;
pub mod changed_files;
pub mod content_key;
pub mod context;
pub mod deploy;
pub mod deployment_access;
pub mod deployment_variables;
mod desired_set;
pub mod drain;
pub mod expressions;
pub mod forks;
pub mod from_run;
pub mod gang_network;
pub mod git_requirements;
mod gpu_samples;
pub mod hangs;
mod input_locations;
mod input_overlays;
pub mod input_sizes;
mod launcher;
pub mod liveness;
pub mod logs;
pub mod membership;
pub mod merge_queue;
mod metric_summary;
pub mod model_places;
pub mod node_pool;
pub mod node_timeouts;
pub mod permissions;
pub mod preparation;
mod preparation_timeout;
pub mod private_server;
pub mod publishing_stages;
pub mod push;
pub mod release;
pub mod released_stage;
pub mod repeat;
pub mod replay;
mod replica_drain;
mod replica_path;
pub mod reports;
pub mod reproduction;
pub mod requeue;
mod requirement_files;
pub mod resolve;
pub mod resume;
pub mod retention;
pub mod reuse;
pub mod routes;
mod run_keys;
pub mod run_policy;
mod run_starter;
pub mod scheduling;
pub mod secrets;
mod serving_memory;
pub mod session;
pub mod shared_shards;
pub mod shell;
pub mod soft_state;
pub mod stage_spec;
pub mod stalled_labels;
pub mod stored_pipelines;
pub mod sweep;
#[cfg(test)]
mod tests;
pub mod triggers;
mod turns;
pub mod untrusted_labels;
pub mod upgrade;

pub use context::LeaderContext;
pub use deploy::{ReadText, deployment_commands};
pub use liveness::{liveness_commands, prune_reports, unapplied_reports};
pub use logs::{check_seal_request, closable_lost_logs, workers_with_lost_logs};
pub use membership::{allows_two_voters, replaced_peers};
pub use push::PushState;
pub use release::gate_promotion;
pub use reports::convert::{node_hello, resources_message};
pub use reports::ingest::{
    IngestedReports, gang_release_commands, ingest_reports, record_revision_reports,
};
pub use reports::orphans::{record_orphans, set_orphans_command};
pub use requeue::Requeue;
pub use resolve::{TaskReadiness, task_readiness, task_variables};
pub use retention::{ArchiveBatch, RetentionPolicy, next_archive_batch};
pub use scheduling::placement::place_queued_tasks;
pub use secrets::delivery::secrets_for_worker;
pub use secrets::store::set_secret_command;
pub use session::check_may_open_session;
pub use soft_state::LeaderSoftState;
