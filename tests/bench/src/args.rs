//! Command-line arguments of the benchmark runner.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::ValueEnum;

/// Benchmarks Runyard against comparable systems and hardware limits
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "runyard-bench")]
pub(crate) struct Args {
    /// Benchmarks to run
    #[arg(value_enum, default_value = "all")]
    pub(crate) rows: Vec<Benchmark>,
    /// The binary to measure, built with --release
    #[arg(long, value_name = "PATH", default_value = "target/release/runyard")]
    pub(crate) runyard: PathBuf,
    /// The binary of an earlier release, for `tasks`, `reads`, `gpu-busy`, `openai-address` and `wake`
    #[arg(long, value_name = "PATH")]
    pub(crate) earlier: Option<PathBuf>,
    /// A Python interpreter with `hyperqueue` installed
    #[arg(long, value_name = "PATH", default_value = "python3", env = "RUNYARD_BENCH_HQ")]
    pub(crate) hq: PathBuf,
    /// Directory for clusters and files, not under /tmp or /var/tmp [default: beside the measured
    /// binary]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Repetitions of each comparison
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(crate) rounds: usize,
    /// Tasks in one matrix, for `tasks`; may be repeated
    #[arg(long = "tasks", value_name = "N", default_values_t = [2_000])]
    pub(crate) tasks: Vec<usize>,
    /// Repetitions of one task on an idle cluster, for `latency`
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub(crate) submissions: usize,
    /// Bytes written to a log, in MiB, for `logs`
    #[arg(long, value_name = "MIB", default_value_t = 1_024)]
    pub(crate) log_mib: u64,
    /// Bytes published and fetched, in MiB, for `blobs`, `s3` and `datasets`
    #[arg(long, value_name = "MIB", default_value_t = 4_096)]
    pub(crate) blob_mib: u64,
    /// Number of small files, for `datasets` and `crowded`
    #[arg(long, value_name = "N", default_value_t = 20_000)]
    pub(crate) small_files: u64,
    /// Number of files, for `many-files`
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    pub(crate) many_files: u64,
    /// Number of files, for `cached-start`
    #[arg(long, value_name = "N", default_value_t = 200_000)]
    pub(crate) input_files: u64,
    /// Number of files, for `reads`
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    pub(crate) read_files: u64,
    /// The path of a Python interpreter with `torch` installed, for a DataLoader in `reads`
    #[arg(long, value_name = "PATH")]
    pub(crate) torch: Option<PathBuf>,
    /// Number of shards in the comparison with DVC, for `shards`, and for `crowded`
    #[arg(long, value_name = "N", default_value = "1000")]
    pub(crate) shards: NonZeroU32,
    /// Number of shards from which to grow tenfold, for `shards`
    #[arg(long, value_name = "N", default_value = "400")]
    pub(crate) growth_from: NonZeroU32,
    /// Size of the data, for `selection`, `texts` and `large-model`, and of the larger project, for `verbs`,
    /// where 1 is 20,000 files, 2,000 runs, 200 model versions and 4,000 shards
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0)]
    pub(crate) scale: f64,
    /// Stored terabytes, for `large-store`; may be a fraction, and may be repeated
    #[arg(long, value_name = "TB", default_values_t = [1.0, 10.0])]
    pub(crate) terabytes: Vec<f64>,
    /// Number of runs, for `compare`
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) compared_runs: usize,
    /// Points of each run's curve, for `compare`
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    pub(crate) curve_points: usize,
    /// Number of pipeline runs, for `search`
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    pub(crate) searched_runs: usize,
    /// The DVC program, for `datasets` and `shards`: a name on the PATH, or an absolute path
    #[arg(long, value_name = "PATH", default_value = "dvc")]
    pub(crate) dvc: PathBuf,
    /// A Python interpreter with `mlflow` installed, for `tracking` and `compare`
    #[arg(long, value_name = "PATH", default_value = "python3")]
    pub(crate) mlflow: PathBuf,
    /// Number of MLflow runs to search, for `tracking`
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    pub(crate) tracked_runs: usize,
    /// Seconds to stay idle for `idle`, and to work for `overhead`
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub(crate) idle: u64,
    /// Number of finished tasks after which to measure memory, for `memory`; may be repeated
    #[arg(long, value_name = "N", default_values_t = [5_000, 500_000])]
    pub(crate) finished: Vec<usize>,
    /// Leader failures of each kind, for `failover` and `stall`
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) losses: usize,
    /// Pending tasks when a coordinator restarts, for `restart`
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    pub(crate) waiting: usize,
    /// The size of the state, in MiB, for `replace`
    #[arg(long, value_name = "MIB", default_value_t = 1_100)]
    pub(crate) state_mib: usize,
    /// Events per second, for `watch`
    #[arg(long, value_name = "N", default_value_t = 2_000)]
    pub(crate) events: usize,
    /// The etcd server binary, for `group`, `restart` and `failover`
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    pub(crate) etcd: PathBuf,
    /// Use TLS for etcd and its clients in `group`, as coordinators always do
    #[arg(long)]
    pub(crate) etcd_tls: bool,
    /// Number of agents, for `fleet`
    #[arg(long, value_name = "N", default_value_t = 500)]
    pub(crate) agents: usize,
    /// An image with /bin/sh, for `container`
    #[arg(long, value_name = "NAME", default_value = "localhost/busy:latest")]
    pub(crate) image: String,
    /// The nginx binary, for `gateway`
    #[arg(long, value_name = "PATH", default_value = "/usr/sbin/nginx")]
    pub(crate) nginx: PathBuf,
    /// The `litellm` program of an environment with `litellm[proxy]`, for `openai-address`
    #[arg(long, value_name = "PATH")]
    pub(crate) litellm: Option<PathBuf>,
    /// Duration of each proxy's load in a round, for `gateway`
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    pub(crate) load_seconds: u64,
    /// Cycles of deploy and rollback, for `rollouts`
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) cycles: usize,
    /// Requests per second, for `rollouts`
    #[arg(long, value_name = "N", default_value = "1000")]
    pub(crate) request_rate: NonZeroU32,
    /// Rows of the table, for `predictions`
    #[arg(long, value_name = "N", default_value = "500000")]
    pub(crate) predictions: NonZeroU32,
    /// A Python interpreter with `pandas` and `pyarrow` installed, for `predictions`
    #[arg(long, value_name = "PATH", default_value = "python3")]
    pub(crate) pandas: PathBuf,
    /// Keep the cluster's directory for inspection
    #[arg(long)]
    pub(crate) keep: bool,
}

/// A benchmark; each is one row of the results table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Benchmark {
    All,
    /// `runyard run` with many tasks of /bin/true, compared with HyperQueue and with --earlier
    Tasks,
    /// A stage that reads many small files, in its snapshot and on the host, compared with --earlier
    Reads,
    /// Latency from submission to process start, on an idle cluster
    Latency,
    /// Delay from a webhook to its run, and CPU usage of polling
    Repositories,
    /// Time breakdown of one task
    Profile,
    /// 100-byte lines through shim, spool, seal and a following reader
    Logs,
    /// Latency from writing a log line to reading it
    Line,
    /// Blob upload and download
    Blobs,
    /// Upload to and download from MinIO, compared with rclone; both must be on the PATH
    S3,
    /// `runyard datasets add` and `pull`, compared with DVC
    Datasets,
    /// Memory of `runyard datasets` with a million files
    ManyFiles,
    /// `for-each` with one changed shard, compared with DVC, and its growth with the number of shards
    Shards,
    /// Shards beside many files of code, beside another project's run, and in two runs at once
    Crowded,
    /// Bytes that a node writes when `rows:` selects a few of many captured uploads
    Selection,
    /// Peak memory of `examples:` and its gate on a million texts
    Texts,
    /// Disk space and CPU time of a 2 GB model from its training to its replica
    LargeModel,
    /// The verbs for runs, data and models, on a large project and on one of a tenth its size
    Verbs,
    /// Memory and restart time of a coordinator with terabytes in its store
    LargeStore,
    /// An agent's CPU time to start a task on many cached files
    CachedStart,
    /// `runyard lineage` over 10,000 versions
    Lineage,
    /// Drawing the curves of 100 long runs, compared with reading them from `mlflow server`
    Compare,
    /// `runyard ps --where` over 10,000 runs
    Search,
    /// MLflow's `log_metric` and run search, compared with `mlflow server`
    Tracking,
    /// Memory and CPU usage when idle
    Idle,
    /// Memory of a coordinator after few and after many finished tasks
    Memory,
    /// Time from start to serving
    Start,
    /// Commit throughput of a single-node cluster
    Commit,
    /// Write throughput of a three-node cluster
    Group,
    /// Restart time of one of three coordinators, with many pending tasks
    Restart,
    /// Replacing one of two coordinators while the state is large
    Replace,
    /// Event delivery to watchers
    Watch,
    /// A stage in a container, compared with running the engine directly
    Container,
    /// Write outage when the leader of three is lost
    Failover,
    /// Write outage when the disk of the leader of three stalls
    Stall,
    /// Write latency while a follower's disk stalls
    Follower,
    /// A quiet project's transfers while other projects flood the coordinator
    Fair,
    /// Many agents: coordinator resources per agent, and time to detect a dead one
    Fleet,
    /// CPU time of the agent and shim, compared with that of their stage
    Overhead,
    /// The part of the time in which a GPU behind a slow link runs commands, compared with --earlier
    GpuBusy,
    /// Throughput and latency of the gateway, compared with nginx; wrk must be on the PATH
    Gateway,
    /// Routing by `model`, compared with the path route, --earlier and --litellm; needs the same tools
    OpenaiAddress,
    /// Time that a replica's relay adds to the median request; needs nginx
    Relay,
    /// Time added to the first request of a model that is scaled to zero, compared with --earlier
    Wake,
    /// Failed requests during cycles of deploy and rollback
    Rollouts,
    /// CPU time to store and watch a table of predictions, compared with converting it in pandas
    Predictions,
}
