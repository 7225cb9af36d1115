//! The `Sweeps` service: reading, extending and stopping hyperparameter sweeps.
//!
//! A sweep has a `task` of its own besides its trials, whose key identifies it in commands.

pub(crate) mod view;

use runyard_leader::sweep::{SweepSummary, summarize_sweep};
use runyard_proto::v1::sweeps_server::Sweeps;
use runyard_proto::v1::{
    ExtendSweepRequest, ExtendSweepResponse, GetSweepRequest, StopSweepRequest, StopSweepResponse,
    Sweep, SweepProgress,
};
use runyard_requests::auth::{authentication, authorization};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_requests::names;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::Run;
use runyard_state::{Command, ExtendSweep, State, StopSweep};
use runyard_transport::task::blocking;
use runyard_types::{DurationMs, TaskKey};
use tonic::{Request, Response, Status};

use crate::context::ServerContext;

/// Implements the `Sweeps` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct SweepsService {
    ctx: ServerContext,
}

impl SweepsService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx }
    }

    /// Calls `read` with the sweep that a request names, even if its run is archived.
    async fn read_sweep<T: Send + 'static>(
        &self,
        project: String,
        run: String,
        stage: String,
        read: impl FnOnce(&State, &Run, &SweepSummary<'_>) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let ctx = self.ctx.with_archived(&project, &run).await?;
        let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

        // Computing parameter importance over thousands of trials takes too long for an async task.
        let read_task = blocking(move || {
            let run = names::resolve_run(&view.state, &names::parse_project(&project)?, &run)?;
            read(&view.state, run, &find(&view.state, run, &stage)?)
        });
        read_task.await.map_err(grpc_status::task_failed("read the sweep"))?
    }

    /// Returns a sweep's progress after a command. The command stands even if that cannot be read.
    async fn progress(&self, sweep: &TaskKey) -> Option<SweepProgress> {
        let name = sweep.to_string();
        let (run, stage) = name.split_once('/')?;
        let project = sweep.project.to_string();
        self.read_sweep(project, run.to_owned(), stage.to_owned(), |_, _, summary| {
            Ok(view::progress(summary))
        })
        .await
        .ok()
    }
}

runyard_requests::grpc_service!(
    impl Sweeps for SweepsService {
        async fn get_sweep(
            &self,
            request: Request<GetSweepRequest>,
        ) -> Result<Response<Sweep>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let GetSweepRequest { project, run, stage } = request.into_inner();
            let sweep = self.read_sweep(project, run, stage, |_, _, summary| Ok(view::sweep(summary)));
            sweep.await.map(Response::new)
        }

        async fn extend_sweep(
            &self,
            request: Request<ExtendSweepRequest>,
        ) -> Result<Response<ExtendSweepResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let ExtendSweepRequest { project, run, stage, trials, gpu_ms } = request.into_inner();

            let caller = principal.clone();
            let task = self.read_sweep(project, run, stage, move |state, run, summary| {
                // Reopening a sweep also restarts the stages after it, as a retry does.
                if summary.task.state.is_final() && run.policy.no_promote.is_none() {
                    authorization::authorize_pipeline_run(state, &caller, &run.project, &run.pipeline)?;
                }
                Ok(summary.task.key.clone())
            });
            let task = task.await?;

            let gpu_time = DurationMs(gpu_ms);
            let command =
                ExtendSweep { task: task.clone(), trials, gpu_time, principal: principal.name };
            propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::ExtendSweep(command),
            )
            .await?;

            let progress = self.progress(&task).await;
            Ok(Response::new(ExtendSweepResponse { sweep: task.to_string(), progress }))
        }

        async fn stop_sweep(
            &self,
            request: Request<StopSweepRequest>,
        ) -> Result<Response<StopSweepResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let StopSweepRequest { project, run, stage, now: immediately } = request.into_inner();
            let task =
                self.read_sweep(project, run, stage, |_, _, summary| Ok(summary.task.key.clone()));
            let task = task.await?;

            let command =
                StopSweep { task: task.clone(), is_immediate: immediately, principal: principal.name };
            propose_idempotent(
                &self.ctx.replicated,
                principal.idempotency_key,
                Command::StopSweep(command),
            )
            .await?;

            let progress = self.progress(&task).await;
            Ok(Response::new(StopSweepResponse { sweep: task.to_string(), progress }))
        }
    }
);

/// Summarizes the sweep in `stage`, or the run's only sweep if `stage` is empty.
fn find<'a>(state: &'a State, run: &'a Run, stage: &str) -> Result<SweepSummary<'a>, Status> {
    let sweeps: Vec<_> = run.pipeline.sweeps().collect();
    let choices: Vec<_> =
        sweeps.iter().map(|sweep| format!("{}/{}", run.name, sweep.name)).collect();
    let choices = choices.join(" or ");
    let name = &run.name;

    let selected = match (stage, sweeps.as_slice()) {
        (_, []) => {
            return Err(Status::not_found(format!(
                "run {name} has no sweep: none of its stages has `tune:`"
            )));
        }
        ("", [only_sweep]) => Some(only_sweep),
        ("", _) => {
            return Err(Status::invalid_argument(format!(
                "run {name} has several sweeps; name one: {choices}"
            )));
        }
        _ => sweeps.iter().find(|sweep| sweep.name.as_str() == stage),
    };

    selected
        .and_then(|sweep| summarize_sweep(state, run, &sweep.name, state.clock.wall))
        .ok_or_else(|| Status::not_found(format!("`{name}/{stage}` is not a sweep; use {choices}")))
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;
    use tonic::Code;

    use super::*;

    #[test]
    fn stage_may_be_left_out_only_if_the_run_has_one_sweep() {
        const SWEEP: &str = "{ run: x, tune: { metric: { name: m, goal: min }, trials: 2, \
                             parameters: { x: { values: [1, 2] } } } }";
        let found = |stages: &str, stage: &str| {
            let mut env = StateFixture::new();
            env.state.version = runyard_state::STATE_VERSION;
            let stages = stages.replace("SWEEP", SWEEP);
            env.submit(&format!("version: 3\nname: t\nstages: {{ {stages} }}\n"));
            let run = env.state.runs.values().next().expect("a run");
            let found = find(&env.state, run, stage).map(|summary| view::sweep(&summary).name);
            found.map_err(|error| (error.code(), error.message().to_owned()))
        };
        assert_eq!(found("a: { run: x }, b: SWEEP", "").as_deref(), Ok("t-1/b"));
        assert_eq!(found("a: SWEEP, b: SWEEP", "b").as_deref(), Ok("t-1/b"));
        for (stages, stage, code, part) in [
            ("a: SWEEP, b: SWEEP", "", Code::InvalidArgument, "name one: t-1/a or t-1/b"),
            ("a: { run: x }, b: SWEEP", "a", Code::NotFound, "not a sweep; use t-1/b"),
            ("b: SWEEP", "b[0]", Code::NotFound, "not a sweep; use t-1/b"),
            ("a: { run: x }", "", Code::NotFound, "has no sweep"),
        ] {
            let refused = found(stages, stage).expect_err(part);
            assert!(refused.0 == code && refused.1.contains(part), "{refused:?}");
        }
    }
}
