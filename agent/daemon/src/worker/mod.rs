//! The workers on this node: their registry, and each step of their lifecycle (prepare, start,
//! supervise, stop, publish, clean up), including adoption after a restart of the agent.

mod adoption;
mod cache_scope;
mod checkpoints;
mod command_line;
mod container;
mod container_defaults;
mod context;
mod device_release;
mod device_usage;
mod directory;
mod directory_pool;
mod env_vars;
mod framework_caches;
mod gpu_numbers;
mod gpu_share;
mod handle;
mod hub_cache;
mod inputs;
mod lease;
mod library_setup;
mod merged_metrics;
mod metrics;
mod mlflow_access;
mod operator_settings;
mod outcome;
mod output_values;
mod prepare;
mod publish;
mod python;
mod ranks;
mod registry;
mod result_files;
mod rungs;
mod secrets;
mod shell_words;
mod snapshot;
mod stage_files;
mod start;
mod stop;
mod stray_containers;
mod supervise;
mod sync_batcher;
mod watcher;

pub(crate) use adoption::{is_expired, scan};
pub(crate) use checkpoints::{checkpoint_before_time_limit, watch_checkpoints};
pub(crate) use container::{client_environment, exec_env_dir, worker_container_engine};
pub(crate) use context::{ProcessHost, WorkerContext};
pub(crate) use device_usage::DeviceUsageRecorder;
pub(crate) use directory::clean_up_directories;
pub(crate) use directory_pool::WorkspacePool;
pub(crate) use framework_caches::{FrameworkCache, FrameworkCaches};
pub(crate) use gpu_share::watch_gpu_shares;
pub(crate) use handle::{CompletionAction, WorkerHandle};
pub(crate) use lease::renew_lease;
pub(crate) use merged_metrics::{
    MERGED_POINTS_FILE, MergedSummary, MlflowPoint, MlflowRecord, merge_all_metrics,
    merge_new_metrics, write_gpu_line,
};
pub(crate) use metrics::{MetricsTracker, SERIES_BYTES_MAX, read_metrics_chunk};
pub(crate) use mlflow_access::MlflowAccess;
pub(crate) use outcome::duration;
pub(crate) use prepare::{prepare, try_prepare_inline};
pub(crate) use publish::{publish, try_publish_inline};
pub(crate) use registry::WorkerRegistry;
pub(crate) use stage_files::open_stage_file;
pub(crate) use start::start;
pub(crate) use stop::stop;
pub(crate) use stray_containers::remove_stray_containers;
pub(crate) use supervise::supervise;
pub(crate) use sync_batcher::SyncBatcher;
