//! What is measured, with what.

use std::path::PathBuf;

use clap::ValueEnum;

/// Figures of Runyard beside those of peers and limits.
#[derive(Debug, clap::Parser)]
#[command(name = "runyard-bench")]
pub(crate) struct Args {
    /// What to measure
    #[arg(value_enum, default_value = "all")]
    pub(crate) rows: Vec<Benchmark>,
    /// The program to measure, built with --release
    #[arg(long, value_name = "PATH", default_value = "target/release/runyard")]
    pub(crate) runyard: PathBuf,
    /// A Python that has `hyperqueue`
    #[arg(long, value_name = "PATH", default_value = "python3", env = "RUNYARD_BENCH_HQ")]
    pub(crate) hq: PathBuf,
    /// Where clusters and files lie, not below /tmp or /var/tmp [default: beside the measured program]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Repetitions of each pair
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub(crate) rounds: usize,
    /// Tasks in one matrix, for `tasks`; may be repeated
    #[arg(long = "tasks", value_name = "N", default_values_t = [1_000, 4_000])]
    pub(crate) tasks: Vec<usize>,
    /// Repetitions of one task on an idle cluster, for `latency`
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub(crate) submissions: usize,
    /// Bytes written to a log, in MiB, for `logs`
    #[arg(long, value_name = "MIB", default_value_t = 1_024)]
    pub(crate) log_mib: u64,
    /// Bytes published and fetched, in MiB, for `blobs`
    #[arg(long, value_name = "MIB", default_value_t = 4_096)]
    pub(crate) blob_mib: u64,
    /// Seconds of idleness for `idle`, and of work for `overhead`
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub(crate) idle: u64,
    /// Finished tasks after which memory is looked at, for `memory`; may be repeated
    #[arg(long, value_name = "N", default_values_t = [5_000, 500_000])]
    pub(crate) finished: Vec<usize>,
    /// Losses of each kind, for `failover` and `stall`
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) losses: usize,
    /// Tasks that wait when a coordinator starts again, for `restart`
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    pub(crate) waiting: usize,
    /// The size of the state, in MiB, for `replace`
    #[arg(long, value_name = "MIB", default_value_t = 1_100)]
    pub(crate) state_mib: usize,
    /// Events a second, for `watch`
    #[arg(long, value_name = "N", default_value_t = 2_000)]
    pub(crate) events: usize,
    /// The server of etcd, for `group`, `restart` and `failover`
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    pub(crate) etcd: PathBuf,
    /// Let etcd and its clients speak TLS in `group`, as coordinators always do
    #[arg(long)]
    pub(crate) etcd_tls: bool,
    /// Agents, for `fleet`
    #[arg(long, value_name = "N", default_value_t = 500)]
    pub(crate) agents: usize,
    /// An image with /bin/sh, for `container`
    #[arg(long, value_name = "NAME", default_value = "localhost/busy:latest")]
    pub(crate) image: String,
    /// Keep the cluster's directory, for looking at it
    #[arg(long)]
    pub(crate) keep: bool,
}

/// One row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Benchmark {
    All,
    /// Many tasks of /bin/true in one matrix
    Tasks,
    /// Submission to process started, on an idle cluster
    Latency,
    /// Where the time of one task goes
    Profile,
    /// 100-byte lines through shim, spool, seal and a following reader
    Logs,
    /// A line written to the same line read
    Line,
    /// Publish and fetch
    Blobs,
    /// Memory and CPU with nothing to do
    Idle,
    /// Memory of a coordinator after few and after many finished tasks
    Memory,
    /// Started to serving
    Start,
    /// Commits of a group of one
    Commit,
    /// Changes that clients of a group of three make
    Group,
    /// Started to serving, of one of three, with many tasks that wait
    Restart,
    /// One of two coordinators replaced while the state is large
    Replace,
    /// Events to those who watch
    Watch,
    /// A stage in a container beside the engine's own run of it
    Container,
    /// Write outage when the leader of three is lost
    Failover,
    /// Write outage when the disk of the leader of three stands still
    Stall,
    /// Changes while the disk of one who follows stands still
    Follower,
    /// A calm project's transfers beside two that flood
    Fair,
    /// Many agents: what each takes in a coordinator, and how soon a dead one is noticed
    Fleet,
    /// Processor time of agent and shim beside that of their stage
    Overhead,
}
