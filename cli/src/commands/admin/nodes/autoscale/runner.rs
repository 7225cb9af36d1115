//! The autoscaler's loop: reports to the leader, advances each host, and starts and removes hosts.

use std::time::Duration;

use runyard_client::{Client, CommandContext, request_once};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{Printer, count};
use runyard_proto::v1;
use runyard_support::wall_ms;
use runyard_transport::retry::Backoff;
use runyard_transport::task::blocking;
use ulid::Ulid;

use super::credential::with_token_help;
use super::phase::{HostStatus, NodeStatus, Phase};
use super::provider::Provider;
use super::record::{Failures, Host, Job, PoolFolder, PoolRecord};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a job that has failed before it joined.
const START_BACKOFF: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(1_800));
/// Removes a job's directory, in which an agent's caches may be read-only.
const REMOVE_SCRIPT: &str = r#"chmod -R u+rwX "$0"; rm -rf "$0""#;

pub(super) struct Autoscaler<'a> {
    printer: &'a Printer,
    name: &'a str,
    max_nodes: u32,
    join_timeout_ms: u64,
    idle_s: u64,
    folder: PoolFolder,
    record: PoolRecord,
    /// What was last written to the folder.
    saved: PoolRecord,
    provider: Provider,
    client: Option<Client>,
}

impl<'a> Autoscaler<'a> {
    pub(super) fn new(
        env: &'a CommandContext,
        name: &'a str,
        max_nodes: u32,
        join_timeout: Duration,
        idle_s: u64,
        (folder, record): (PoolFolder, PoolRecord),
        provider: Provider,
    ) -> Self {
        let (printer, saved) = (&env.printer, PoolRecord::default());
        let join_timeout_ms = u64::try_from(join_timeout.as_millis()).unwrap_or(u64::MAX);
        Self {
            printer,
            name,
            max_nodes,
            join_timeout_ms,
            idle_s,
            folder,
            record,
            saved,
            provider,
            client: None,
        }
    }

    pub(super) fn has_jobs(&self) -> bool {
        !self.record.jobs.is_empty()
    }

    /// Runs until the cluster refuses the credential, or a pool with a limit of 0 has no job left.
    pub(super) async fn run(&mut self) -> Result<()> {
        self.printer.note(&format!(
            "starting up to {} while work waits in the cluster at {}; the record is in {}",
            count(self.max_nodes.into(), "node"),
            self.record.credential.addresses.join(", "),
            self.folder.record_file().display()
        ));

        let mut last_warning = None;
        while self.max_nodes > 0 || self.has_jobs() {
            let warning = match Box::pin(self.step()).await {
                Ok(()) => None,
                Err(error) if error.kind == CliErrorKind::Auth => {
                    return Err(with_token_help(error));
                }
                Err(error) => Some(error.to_single_line()),
            };
            if let Some(text) = &warning
                && warning != last_warning
            {
                self.printer.warn(&format!("{text}; retrying"));
            }
            last_warning = warning;
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<()> {
        let report = match Box::pin(self.report()).await {
            // A token that is refused must not replace the saved one.
            Err(error) if error.kind == CliErrorKind::Auth => return Err(error),
            report => report,
        };
        self.advance_hosts(report.as_ref().ok()).await;
        self.save()?;

        let report = report?;
        for nodes in report.start {
            if wall_ms() >= self.record.failures.retry_at_ms {
                Box::pin(self.start_job(nodes)).await?;
            }
        }
        Box::pin(self.remove_stopped_hosts()).await
    }

    async fn report(&mut self) -> Result<v1::ReportPoolResponse> {
        let record = &mut self.record;
        // After a failure, the next report connects again.
        let client = match self.client.take() {
            Some(client) => client,
            None => record.credential.connect().await?,
        };
        let request = v1::ReportPoolRequest {
            token: record.credential.to_message(),
            max_nodes: self.max_nodes,
            jobs: record.jobs.iter().map(job_message).collect(),
            shape: record.shape.clone(),
            lifetime_ms: self.provider.lifetime_ms(),
            problem: record.failures.last.clone(),
        };
        let report = request_once(client.fleet().report_pool(request)).await?;
        // The leader shows this token none of the other pool's nodes, so they would all be stopped.
        if !record.jobs.is_empty() && !record.pool.is_empty() && record.pool != report.pool {
            let message = format!(
                "the token is for pool {}, but hosts of pool {} remain; give each pool its own --name",
                report.pool, record.pool
            );
            return Err(CliError::new(CliErrorKind::Auth, message));
        }

        self.client = Some(client);
        record.pool.clone_from(&report.pool);
        record.credential.update(&report);
        record.shape.clone_from(&report.shape);
        Ok(report)
    }

    /// `report` is `None` if no coordinator has answered.
    async fn advance_hosts(&mut self, report: Option<&v1::ReportPoolResponse>) {
        let PoolRecord { jobs, failures, .. } = &mut self.record;
        let statuses = self.provider.poll(self.printer, &self.folder, jobs).await;

        let now_ms = wall_ms();
        for job in jobs {
            let mut failure = None;
            let nodes = Vec::from_iter(job.hosts.iter().map(|host| node_status(report, job, host)));
            for (host, node) in job.hosts.iter_mut().zip(nodes) {
                let status = statuses.get(&host.name).copied().unwrap_or(HostStatus::Unknown);
                let (phase, failed) = host.phase.next(status, node, now_ms, self.join_timeout_ms);
                if host.phase.is_arriving() && phase == Phase::Joined {
                    self.printer.note(&format!("{} has joined", host.name));
                    *failures = Failures::default();
                }
                host.phase = phase;
                failure = failure.or(failed);
            }
            if let Some(failure) = failure {
                let problem = format!("{} {failure}{}", job.title(), self.folder.output_tail(job));
                record_failure(self.printer, failures, problem);
            }
        }
    }

    async fn start_job(&mut self, nodes: u32) -> Result<()> {
        // The end of a ULID is random.
        let id = Ulid::generate().to_string().to_lowercase();
        let name = format!("{}-{}", self.name, &id[id.len() - 6..]);
        let names: Vec<String> = (0..nodes).map(|rank| format!("{name}-{rank}")).collect();
        let tokens = self.change(names.clone(), Vec::new()).await?.join_tokens;
        let addresses = self.record.credential.addresses.join(",");
        let joins: Vec<String> = tokens.iter().map(|it| format!("{it}@{addresses}")).collect();

        // Record the job before it can exist, so that a restart neither repeats nor forgets it.
        let mut record = self.record.clone();
        record.jobs.push(Job {
            name,
            requested_ms: wall_ms(),
            slurm_id: None,
            reason: String::new(),
            is_outdated: false,
            hosts: names.into_iter().map(|name| Host { name, phase: Phase::NEW }).collect(),
        });
        self.folder.save(&record)?;
        self.record = record;

        let Some(job) = self.record.jobs.last_mut() else { return Ok(()) };
        match self.provider.start(&self.folder, job, &joins).await {
            Ok(()) => {
                let size = count(nodes.into(), "node");
                self.printer.note(&format!("requested {} with {size}", job.title()));
            }
            Err(error) => {
                // A request that has timed out may still take effect.
                job.hosts.iter_mut().for_each(|host| host.phase = Phase::Stopping);
                record_failure(self.printer, &mut self.record.failures, error.to_single_line());
            }
        }
        self.save()
    }

    async fn remove_stopped_hosts(&mut self) -> Result<()> {
        let hosts = self.record.jobs.iter().flat_map(|job| &job.hosts);
        let stopped: Vec<String> =
            hosts.filter(|it| it.phase == Phase::Stopped).map(|it| it.name.clone()).collect();
        if stopped.is_empty() {
            return Ok(());
        }

        let removed = self.change(Vec::new(), stopped).await?.removed;
        for job in &mut self.record.jobs {
            job.hosts.retain(|host| !removed.contains(&host.name));
            if job.hosts.is_empty() {
                self.printer.note(&format!("{} has ended", job.title()));
                let mut remove = std::process::Command::new("sh");
                remove.args(["-c", REMOVE_SCRIPT]).arg(self.folder.job_dir(job));
                // That can take minutes on a shared file system.
                drop(blocking(move || remove.output()));
            }
        }
        self.record.jobs.retain(|job| !job.hosts.is_empty());
        self.save()
    }

    async fn change(
        &self,
        enrol: Vec<String>,
        remove: Vec<String>,
    ) -> Result<v1::ChangePoolResponse> {
        let client = self.client.as_ref().ok_or_else(|| CliError::failed("not connected"))?;
        let token = self.record.credential.to_message();
        let mut fleet = client.fleet();
        let request = v1::ChangePoolRequest { token, enrol, remove, idle_s: self.idle_s };
        request_once(fleet.change_pool(request)).await
    }

    fn save(&mut self) -> Result<()> {
        if self.record != self.saved {
            self.folder.save(&self.record)?;
            self.saved = self.record.clone();
        }
        Ok(())
    }
}

fn job_message(job: &Job) -> v1::PoolJob {
    let hosts = job.hosts.iter().filter(|host| host.phase != Phase::Stopped);
    let reason = if job.reason.is_empty() { "starting" } else { job.reason.as_str() };
    v1::PoolJob {
        name: job.name.clone(),
        hosts: hosts.map(|host| host.name.clone()).collect(),
        description: format!("{} ({reason})", job.title()),
        is_arriving: job.is_arriving(),
        is_outdated: job.is_outdated,
    }
}

fn node_status(report: Option<&v1::ReportPoolResponse>, job: &Job, host: &Host) -> NodeStatus {
    let Some(report) = report else { return NodeStatus::NoCoordinator };
    let node_of = |host: &Host| report.hosts.iter().find(|it| it.name == host.name);
    let has_work = job.hosts.iter().filter_map(node_of).any(|node| node.is_busy);
    let is_unneeded = report.unneeded.contains(&job.name);
    match node_of(host) {
        Some(node) if node.has_left => NodeStatus::Left,
        Some(_) if has_work || is_unneeded => NodeStatus::Present,
        Some(_) => NodeStatus::Unused,
        None if is_unneeded => NodeStatus::Unneeded,
        None => NodeStatus::Awaited,
    }
}

fn record_failure(printer: &Printer, failures: &mut Failures, problem: String) {
    let pause = START_BACKOFF.delay_without_jitter(failures.count);
    printer.warn(&format!("{problem}\nstarting nothing for {}", humantime::format_duration(pause)));
    *failures = Failures {
        count: failures.count.saturating_add(1),
        retry_at_ms: wall_ms().saturating_add(pause.as_secs() * 1_000),
        last: problem,
    };
}
