//! The two ways to get hosts.

use std::collections::BTreeMap;

use runyard_errors::Result;
use runyard_output::Printer;

use super::host_commands::HostCommands;
use super::phase::HostStatus;
use super::record::{Job, PoolFolder, create_private_dir};
use super::slurm::Slurm;

pub(super) enum Provider {
    Slurm(Slurm),
    Commands(HostCommands),
}

impl Provider {
    /// Returns the time from a node's start to its end time, if it is known to have one.
    pub(super) fn lifetime_ms(&self) -> Option<u64> {
        match self {
            Self::Slurm(slurm) => slurm.allocation.lifetime_ms,
            Self::Commands(_) => None,
        }
    }

    /// Requests the job's hosts. `joins` has the value of `RUNYARD_JOIN` for each.
    pub(super) async fn start(
        &mut self,
        folder: &PoolFolder,
        job: &mut Job,
        joins: &[String],
    ) -> Result<()> {
        create_private_dir(&folder.job_dir(job))?;
        match self {
            Self::Slurm(slurm) => slurm.submit(folder, job, joins).await,
            Self::Commands(commands) => commands.start(folder, job, joins),
        }
    }

    /// Goes on stopping the hosts that are stopping, and returns what is known of each host, by name.
    pub(super) async fn poll(
        &mut self,
        printer: &Printer,
        folder: &PoolFolder,
        jobs: &mut [Job],
    ) -> BTreeMap<String, HostStatus> {
        match self {
            Self::Slurm(slurm) => slurm.poll(printer, jobs).await,
            Self::Commands(commands) => commands.poll(printer, folder, jobs),
        }
    }
}
