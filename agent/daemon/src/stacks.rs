//! Collects the Python stack and the process state of each rank of a stalled worker.

mod py_spy;
mod ranks;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{CheckReport, ProcessState, RankStack, StacksRequest, WorkerStacks};
use runyard_runtime::StageProcess;
use runyard_transport::task::blocking;
use runyard_types::{ProjectName, WorkerKey};

use self::ranks::{ProcessTree, RANK_VARIABLES, Rank};
use crate::exec::ExecContext;
use crate::fault::WorkerFailure;
use crate::worker::WorkerHandle;

/// Maximum number of a worker's ranks that are examined.
const RANKS_MAX: usize = 64;
/// Reading `/proc` blocks if a process is stuck in a page fault.
const PROC_TIMEOUT: Duration = Duration::from_secs(5);
/// A process state counts only if two samples this far apart show it.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Sends the worker's stacks to the coordinator, or no stacks if the worker is gone.
pub(crate) async fn handle_stacks_request(ctx: &Arc<ExecContext>, request: StacksRequest) {
    let project = ProjectName::new(&request.project).ok();
    let key = project.and_then(|project| WorkerKey::parse(&project, &request.worker).ok());
    // The ticket pairs the report, which the `checked` RPC delivers, with its request.
    let mut report = CheckReport { ticket: request.ticket, ..CheckReport::default() };
    if let Some(worker) = key.and_then(|key| ctx.registry.get(&key)) {
        report.stacks = Some(collect(ctx, &worker).await.unwrap_or_else(|partial| partial));
    }
    if let Err(status) = AgentClient::new(ctx.client.channels.unary()).checked(report).await {
        tracing::info!(%status, "failed to report a worker's stacks");
    }
}

async fn collect(
    ctx: &Arc<ExecContext>,
    worker: &Arc<WorkerHandle>,
) -> Result<WorkerStacks, WorkerStacks> {
    let earlier = processes(ctx, worker).await?;
    tokio::time::sleep(SAMPLE_INTERVAL).await;
    let processes = processes(ctx, worker).await?;

    let tree = ProcessTree::new(&processes);
    let node_rank = worker.spec().rank;
    let mut ranks = tree.ranks(node_rank);
    let mut dumps = dump_all(ctx, worker, &ranks).await;
    // Only the parent's stack tells the children of `torch.multiprocessing.spawn` from data loaders.
    if let ([parent], [Ok(frames)]) = (ranks.as_slice(), dumps.as_slice())
        && frames.iter().any(|frame| frame.contains("torch/multiprocessing/spawn.py"))
    {
        ranks = tree.spawned_ranks(parent.process, node_rank);
        dumps = dump_all(ctx, worker, &ranks).await;
    }

    let problem = dumps.iter().find_map(|dump| dump.as_ref().err()).cloned().unwrap_or_default();
    let stacks = ranks.iter().zip(dumps).map(|(rank, dump)| {
        let rank_processes = tree.processes_of_rank(rank, &ranks);
        let has_state = |letters: &str| {
            let matched_earlier = earlier.iter().filter(|process| letters.contains(process.state));
            let mut still_present = matched_earlier.filter_map(|process| {
                rank_processes.iter().find(|current| current.pid == process.pid)
            });
            still_present.any(|current| letters.contains(current.state))
        };
        // The state letters of `/proc/PID/stat`.
        let state = match (has_state("Tt"), has_state("D")) {
            (true, _) => ProcessState::Stopped,
            (false, true) => ProcessState::DiskWait,
            (false, false) => ProcessState::Unspecified,
        };
        RankStack { rank: rank.number, frames: dump.unwrap_or_default(), state: state.into() }
    });
    Ok(WorkerStacks { ranks: stacks.collect(), problem })
}

async fn dump_all(
    ctx: &Arc<ExecContext>,
    worker: &Arc<WorkerHandle>,
    ranks: &[Rank<'_>],
) -> Vec<Result<Vec<String>, String>> {
    join_all(ranks.iter().take(RANKS_MAX).map(|rank| py_spy::dump(ctx, worker, rank.process))).await
}

/// Lists the worker's processes. The error is what can be reported without them.
async fn processes(
    ctx: &ExecContext,
    worker: &Arc<WorkerHandle>,
) -> Result<Vec<StageProcess>, WorkerStacks> {
    let first_rank = worker.spec().rank.saturating_mul(worker.spec().devices.len().max(1) as u32);
    let (paths, worker) = (ctx.paths.clone(), worker.clone());
    let read = blocking(move || {
        let listed = worker.open_shim_dir(&paths).and_then(|shim| match shim {
            Some(shim) => shim.stage_processes(&RANK_VARIABLES),
            None => Ok(Vec::new()),
        });
        listed.map_err(|error| WorkerFailure::system_error_from(&error))
    });

    match tokio::time::timeout(PROC_TIMEOUT, read).await {
        Ok(joined) => WorkerFailure::flatten(joined).map_err(|fault| WorkerStacks {
            ranks: Vec::new(),
            problem: format!("failed to list processes: {}", fault.reason),
        }),
        Err(_) => Err(WorkerStacks {
            ranks: vec![RankStack {
                rank: first_rank,
                frames: Vec::new(),
                state: ProcessState::DiskWait.into(),
            }],
            problem: "a process of this or another rank is stuck in the kernel; check `dmesg`"
                .into(),
        }),
    }
}
