//! Gets hosts as Slurm jobs. It uses only `sbatch`, `squeue` and `scancel`, and finds its jobs by name.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use runyard_client::files::write_file_atomically;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::Printer;
use runyard_support::wall_ms;
use tokio::process::Command;

use super::phase::HostStatus;
use super::record::{Allocation, Job, PoolFolder, PoolRecord};
use crate::commands::host::full_binary;

const JOB_SCRIPT: &str = include_str!("job.sh");
const AGENT_SCRIPT: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/slurm/runyard-agent.sbatch"));
/// How long before the end of its job `AGENT_SCRIPT` sets a node's end time.
const END_MARGIN_MS: u64 = 180_000;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a job whose `sbatch` has given no ID may still appear in the queue.
const UNCONFIRMED_MS: u64 = 30_000;
/// Intervals between calls of `squeue` while a job ends, while one arrives, and while all run. Without
/// jobs there is no call.
const ENDING_INTERVAL: Duration = Duration::from_secs(5);
const ARRIVING_INTERVAL: Duration = Duration::from_secs(10);
const RUNNING_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Slurm {
    /// The user's program and flags.
    sbatch: (String, Vec<String>),
    binary: PathBuf,
    agent_flags: Vec<String>,
    pub(super) allocation: Allocation,
    listed_at: Option<Instant>,
}

impl Slurm {
    pub(super) async fn new(
        record: &mut PoolRecord,
        pool: &str,
        sbatch: &[String],
        agent_flags: Vec<String>,
    ) -> Result<Self> {
        let binary = full_binary()
            .map_err(|error| error.with_message("Slurm jobs need the full runyard binary"))?;
        let (program, flags) = sbatch.split_first().ok_or_else(invalid_sbatch)?;
        if program.starts_with('-') {
            return Err(invalid_sbatch());
        }
        // After a restart, the pool's jobs may be all that the site lets the user submit.
        let allocation = match record.allocation.take() {
            Some(known) => known,
            None => probe(pool, program, flags).await?,
        };
        record.allocation = Some(allocation.clone());
        let sbatch = (program.clone(), flags.to_vec());
        Ok(Self { sbatch, binary, agent_flags, allocation, listed_at: None })
    }

    pub(super) async fn submit(
        &mut self,
        folder: &PoolFolder,
        job: &mut Job,
        joins: &[String],
    ) -> Result<()> {
        let dir = folder.job_dir(job);
        write_file_atomically(&dir.join("job.sh"), JOB_SCRIPT, 0o600)?;
        write_file_atomically(&dir.join("agent.sh"), AGENT_SCRIPT, 0o600)?;
        for (rank, join) in joins.iter().enumerate() {
            write_file_atomically(&dir.join(format!("{rank}.join")), join, 0o600)?;
        }

        // Of two equal flags, the later one counts. A requeued job would present a used token.
        let (program, flags) = &self.sbatch;
        let mut submit = command(program);
        let Allocation { tasks, gpus, .. } = &self.allocation;
        submit.args(flags).args(size_flags(joins.len(), *tasks, gpus.as_deref()));
        submit.args(["--parsable", "--no-requeue", "--signal=B:TERM@120", "--open-mode=append"]);
        submit.arg(format!("--job-name={}", slurm_name(job))).arg("--chdir").arg(&dir);
        submit.args(["--output=output", "--error=output"]);
        submit.arg(dir.join("job.sh")).arg("batch").arg(&dir).arg(&self.binary);
        submit.args(&self.agent_flags);

        self.listed_at = None;
        job.slurm_id = Some(job_id(&output_of(submit).await?)?);
        Ok(())
    }

    /// Lists the jobs if that is due, and cancels those that have no host left.
    pub(super) async fn poll(
        &mut self,
        printer: &Printer,
        jobs: &mut [Job],
    ) -> BTreeMap<String, HostStatus> {
        let mut statuses = BTreeMap::new();
        let Some(interval) = jobs.iter().map(poll_interval).min() else { return statuses };
        if self.listed_at.is_some_and(|at| at.elapsed() < interval) {
            return statuses;
        }

        let names: Vec<String> = jobs.iter().map(slurm_name).collect();
        let mut list = command("squeue");
        list.args(["--noheader", "--all", "--format=%j|%i|%T|%r"]).arg(own_jobs_flag());
        list.arg(format!("--name={}", names.join(",")));
        let listed = output_of(list).await.inspect_err(|it| printer.warn(&it.to_single_line()));
        self.listed_at = Some(Instant::now());
        let Ok(listed) = listed else { return statuses };

        for (job, name) in jobs.iter_mut().zip(&names) {
            let status = if let Some([id, state, reason]) = find_job(&listed, name) {
                let is_queued = matches!(state, "PENDING" | "CONFIGURING");
                job.slurm_id = Some(id.to_owned());
                job.reason = if reason == "None" { state.to_lowercase() } else { reason.into() };
                if is_ending(job)
                    && state != "COMPLETING"
                    && let Err(error) = cancel(name).await
                {
                    printer.warn(&error.to_single_line());
                }
                if is_queued { HostStatus::Queued } else { HostStatus::Running }
            } else if job.slurm_id.is_none()
                && wall_ms().saturating_sub(job.requested_ms) < UNCONFIRMED_MS
            {
                HostStatus::Unknown
            } else {
                HostStatus::Ended
            };
            statuses.extend(job.hosts.iter().map(|host| (host.name.clone(), status)));
        }
        statuses
    }
}

/// Submits a held job and cancels it. That checks the flags, and shows what Slurm makes of them.
async fn probe(pool: &str, program: &str, flags: &[String]) -> Result<Allocation> {
    let name = format!("runyard-{pool}-probe");
    // An earlier start may have been killed here.
    let _ = cancel(&name).await;
    let mut submit = command(program);
    submit.args(["--parsable", "--hold"]).args(flags).arg(format!("--job-name={name}"));
    submit.args(["--nodes=1", "--output=/dev/null", "--wrap=true"]);
    let id = job_id(&output_of(submit).await?)?;

    let mut show = command("squeue");
    show.args(["--noheader", "--all"]).arg(format!("--jobs={id}"));
    show.arg("--Format=Name:80,TimeLimit:40,NumTasks:20,tres-per-job:200");
    let shown = output_of(show).await;
    let mut remove = command("scancel");
    remove.arg(&id);
    output_of(remove).await?;

    let shown = shown?;
    let mut fields = shown.split_whitespace().skip_while(|field| *field != name);
    fields.next().ok_or_else(invalid_sbatch)?;
    let limit_ms = fields.next().and_then(parse_time_limit);
    let tasks = fields.next().and_then(|count| count.parse().ok()).unwrap_or(1);
    let gpus = fields.next().and_then(parse_gpus);
    Ok(Allocation { lifetime_ms: limit_ms.map(|ms| ms.saturating_sub(END_MARGIN_MS)), tasks, gpus })
}

fn invalid_sbatch() -> CliError {
    CliError::usage("after `--`, give only `sbatch` and its flags, and no script")
}

fn slurm_name(job: &Job) -> String {
    format!("runyard-{}", job.name)
}

fn is_ending(job: &Job) -> bool {
    job.hosts.iter().all(|host| host.phase.is_ending())
}

fn poll_interval(job: &Job) -> Duration {
    if is_ending(job) {
        ENDING_INTERVAL
    } else if job.is_arriving() {
        ARRIVING_INTERVAL
    } else {
        RUNNING_INTERVAL
    }
}

/// Returns the ID, state and reason of the job `name` in the output of `squeue`.
fn find_job<'a>(listed: &'a str, name: &str) -> Option<[&'a str; 3]> {
    let line = listed.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('|'))?;
    let mut fields = line.splitn(3, '|');
    Some([fields.next()?, fields.next()?, fields.next()?])
}

/// Returns the flags that give each of `nodes` what the user's flags request for one.
fn size_flags(nodes: usize, tasks: usize, gpus: Option<&str>) -> Vec<String> {
    let mut flags = vec![format!("--nodes={nodes}")];
    if nodes == 1 {
        return flags;
    }

    let tasks = tasks.max(1);
    flags.push(format!("--ntasks={}", tasks.saturating_mul(nodes)));
    flags.push(format!("--ntasks-per-node={tasks}"));
    if let Some(gpus) = gpus {
        let model = gpus.trim_end_matches(|c: char| c.is_ascii_digit());
        let count: usize = gpus[model.len()..].parse().unwrap_or(1);
        flags.push(format!("--gpus={model}{}", count.saturating_mul(nodes)));
        flags.push(format!("--gpus-per-node={gpus}"));
    }
    flags
}

/// Returns the `[TYPE:]COUNT` in a job's `gres:gpu:a100:4`, which later versions print as `gres/gpu:a100=4`.
fn parse_gpus(resources: &str) -> Option<String> {
    let resources = resources.replace(['/', '='], ":");
    let gpus = resources.split(',').find_map(|it| it.split_once("gpu:"))?.1;
    Some(gpus.to_owned())
}

/// Parses `[[DAYS-]HOURS:]MINUTES:SECONDS` into ms. Returns `None` for a word such as `UNLIMITED`.
fn parse_time_limit(text: &str) -> Option<u64> {
    let parts = text.rsplit([':', '-']).zip([1_000, 60_000, 3_600_000, 86_400_000]);
    parts.map(|(count, unit_ms)| Some(u64::from(count.parse::<u32>().ok()?) * unit_ms)).sum()
}

/// Finds the `ID[;CLUSTER]` that `sbatch --parsable` prints, after any notices of the site.
fn job_id(output: &str) -> Result<String> {
    let mut ids = output.lines().rev().filter_map(|line| line.split(';').next());
    let id = ids.find(|id| id.parse::<u64>().is_ok()).map(str::to_owned);
    id.ok_or_else(|| CliError::failed(format!("`sbatch` printed no job ID: {output}")))
}

fn own_jobs_flag() -> String {
    format!("--user={}", nix::unistd::getuid())
}

async fn cancel(name: &str) -> Result<String> {
    let mut cancel = command("scancel");
    cancel.arg(own_jobs_flag()).arg(format!("--name={name}"));
    output_of(cancel).await
}

fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    // A job inherits this environment.
    command.env_remove("RUNYARD_TOKEN").env_remove("RUNYARD_JOIN");
    // A filter such as SQUEUE_PARTITION would make a running job look ended.
    for (name, _) in std::env::vars_os() {
        if ["SQUEUE_", "SCANCEL_"].iter().any(|it| name.to_string_lossy().starts_with(it)) {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

async fn output_of(mut command: Command) -> Result<String> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let failure = || format!("failed to run `{program}`");
    let output = tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await;
    let output =
        output.context(CliErrorKind::Failed, failure)?.context(CliErrorKind::Failed, failure)?;
    if !output.status.success() {
        let message: String = String::from_utf8_lossy(&output.stderr).chars().take(1_000).collect();
        return Err(CliError::failed(format!("`{program}` failed: {}", message.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slurm_output_is_read_in_each_of_its_forms() {
        for (text, minutes) in [("5:00", 5), ("8:00:00", 480), ("1-02:00:00", 1_560)] {
            assert_eq!(parse_time_limit(text), Some(minutes * 60_000), "{text}");
        }
        assert_eq!(parse_time_limit("UNLIMITED"), None);
        assert_eq!(job_id("sbatch: welcome\n17;north\n").ok().as_deref(), Some("17"));

        let listed = "runyard-ab|7|RUNNING|None\nrunyard-a|8|PENDING|Resources\n";
        assert_eq!(find_job(listed, "runyard-a"), Some(["8", "PENDING", "Resources"]));
        assert_eq!(find_job(listed, "runyard-c"), None);
    }

    #[test]
    fn each_node_of_a_gang_gets_what_the_flags_request_for_one() {
        let flags = |nodes, shown| size_flags(nodes, 1, parse_gpus(shown).as_deref()).join(" ");
        assert_eq!(flags(1, "gres:gpu:4"), "--nodes=1");
        assert_eq!(flags(2, "N/A"), "--nodes=2 --ntasks=2 --ntasks-per-node=1");
        assert!(flags(2, "gres:gpu:4").ends_with(" --gpus=8 --gpus-per-node=4"));
        assert!(flags(3, "gres/gpu:a100=2").ends_with(" --gpus=a100:6 --gpus-per-node=a100:2"));
    }
}
