//! Decides whether a replica is in the rotation: probes and warms it up until it is ready, and then
//! checks it for as long as it is routed.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::deployment::Deployment;
use crate::health::HealthVerdict;
use crate::health::ProbeFailure;
use crate::probe::Prober;
use crate::replica::ReplicaState;
use crate::revision::Revision;
use crate::server_start::StartProbePacing;
use crate::warm_up::{self, WarmUpRequest};

/// The longest pause between the probes of a starting replica while requests wait.
const AWAITED_PAUSE_MAX: Duration = Duration::from_millis(100);
const BEYOND_LOOPBACK: &str = "the server listens on all addresses, so other hosts could use it \
                               without an API key; make it listen on $HOST";

#[derive(Debug)]
pub(crate) struct ReplicaMonitor {
    pub(crate) deployment: Arc<Deployment>,
    pub(crate) revision: Arc<Revision>,
    pub(crate) replica: Arc<ReplicaState>,
}

impl ReplicaMonitor {
    /// Runs until the replica leaves the route.
    pub(crate) async fn run(self) {
        let monitoring = async {
            self.wait_until_ready().await;
            self.deployment.gateway_context.routes.set_warm(&self.replica.spec);
            self.enter_rotation();
            self.keep_checking().await;
        };
        self.replica.stop_probing.run_until_cancelled(monitoring).await;
    }

    async fn wait_until_ready(&self) {
        let is_warm = self.deployment.gateway_context.routes.is_warm(&self.replica.spec);
        let warm_ups = if is_warm {
            Ok(Vec::new())
        } else {
            warm_up::parse(&self.revision.spec().readiness_probe.warm_up)
        };

        let mut pacing = StartProbePacing::default();
        loop {
            let result = match &warm_ups {
                Err(error) => Err(ProbeFailure::definite(error.to_string())),
                Ok(warm_ups) => self.probe_and_warm_up(warm_ups).await,
            };
            self.replica.health(Instant::now()).record_contact(&result, !is_warm);
            let Err(failure) = result else { return };
            let pause = pacing.pause_after(&failure, Instant::now());
            // The settings of a revision that has been ready need no remedy.
            let has_been_ready = self.revision.spec().is_past_startup;
            let problem = if has_been_ready { failure.problem } else { failure.with_remedy() };
            self.explain_unready(&problem);
            self.replica.health(Instant::now()).problem = problem;

            let is_awaited = self.revision.slots().queue_len() > 0;
            let pause = if is_awaited { pause.min(AWAITED_PAUSE_MAX) } else { pause };
            sleep(self.time_left().map_or(pause, |remaining| pause.min(remaining))).await;
        }
    }

    async fn probe_and_warm_up(&self, warm_ups: &[WarmUpRequest]) -> Result<(), ProbeFailure> {
        let spec = Arc::clone(&self.revision.spec());
        let prober = Prober::new(&spec, &self.replica.dialer);
        let probe_timeout = self.deployment.gateway_context.health_timing.probe_timeout;
        prober.probe_and_warm_up(warm_ups, probe_timeout, self.time_left()).await?;

        if spec.requires_loopback && self.replica.dialer.listens_beyond_loopback().await {
            // Waiting for the readiness timeout would change nothing.
            let mut status = self.revision.readiness();
            status.failed = true;
            status.detail = format!("{}: {BEYOND_LOOPBACK}", self.replica.spec.task);
            drop(status);
            self.deployment.on_readiness_changed();
            return Err(ProbeFailure::definite(BEYOND_LOOPBACK.into()));
        }
        Ok(())
    }

    /// Returns the time until the readiness deadline, unless there is none or it has passed. A
    /// serving revision is still probed after its deadline.
    fn time_left(&self) -> Option<Duration> {
        let limit = self.revision.readiness_timeout()?;
        let since = self.revision.readiness().unready_since;
        let remaining = since.map_or(limit, |start| limit.saturating_sub(start.elapsed()));
        (!remaining.is_zero()).then_some(remaining)
    }

    async fn keep_checking(&self) {
        let timing = self.deployment.gateway_context.health_timing;
        let mut is_healthy = true;
        loop {
            sleep(timing.retry_interval).await;
            if is_healthy {
                let rest = timing.interval.saturating_sub(timing.retry_interval);
                let _ = timeout(rest, self.replica.reprobe.notified()).await;
            }
            is_healthy = self.check(timing.probe_timeout).await == HealthVerdict::Healthy;
        }
    }

    async fn check(&self, probe_timeout: Duration) -> HealthVerdict {
        if self.replica.is_ready() && self.replica.health(Instant::now()).is_serving_well() {
            return self.conclude(Ok(()));
        }

        let spec = Arc::clone(&self.revision.spec());
        let prober = Prober::new(&spec, &self.replica.dialer);
        let mut probe = pin!(prober.probe());
        loop {
            if let Ok(result) = timeout(probe_timeout, &mut probe).await {
                return self.conclude(result);
            }

            // An occupied server keeps the same probe, because more would fill its accept queue.
            let late = ProbeFailure::late(&prober.operation(), probe_timeout);
            match self.conclude(Err(late)) {
                HealthVerdict::Occupied => {}
                verdict => return verdict,
            }
        }
    }

    fn conclude(&self, result: Result<(), ProbeFailure>) -> HealthVerdict {
        let now = Instant::now();
        if result.as_ref().is_err_and(|failure| failure.is_unreachable) {
            let (watch, replica) = (&self.deployment.watch, &self.replica.spec);
            for crossed in watch.record_unreachable(self.revision.number, replica, now) {
                self.deployment.roll_back_or_alarm(crossed);
            }
        }

        let (verdict, problem) = {
            let mut health = self.replica.health(now);
            (health.record_check(result, now), health.problem.clone())
        };

        match verdict {
            HealthVerdict::Healthy if !self.replica.is_ready() => self.enter_rotation(),
            HealthVerdict::Failing => {
                self.explain_unready(&problem);
                self.leave_rotation(&problem);
            }
            HealthVerdict::Healthy | HealthVerdict::Occupied | HealthVerdict::Suspect => {}
        }
        verdict
    }

    fn enter_rotation(&self) {
        self.replica.set_ready();
        tracing::info!(
            deployment = %self.deployment.name, revision = self.revision.number,
            replica = %self.replica.spec.task, "replica is ready"
        );
        self.deployment.on_readiness_changed();
    }

    fn leave_rotation(&self, problem: &str) {
        if self.replica.mark_failing() {
            tracing::warn!(
                deployment = %self.deployment.name, revision = self.revision.number,
                replica = %self.replica.spec.task, problem, "replica fails its health check"
            );
            self.deployment.on_readiness_changed();
        }
    }

    /// Records why the replica is not ready, and fails the revision if its deadline has passed.
    fn explain_unready(&self, problem: &str) {
        let mut status = self.revision.readiness();
        // A failed revision keeps its original failure reason.
        if !status.failed {
            status.detail = format!("{}: {problem}", self.replica.spec.task);
        }
        drop(status);

        if self.revision.fail_if_readiness_timed_out(Instant::now()) {
            tracing::warn!(
                deployment = %self.deployment.name, revision = self.revision.number,
                detail = self.revision.readiness().detail, "revision did not become ready"
            );
            self.deployment.on_readiness_changed();
        }
    }
}
