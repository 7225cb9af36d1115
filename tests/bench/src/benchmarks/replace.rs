//! Benchmarks replacing a coordinator when the state is large, from `server join` until the new
//! member is a voter.

use std::time::Instant;

use futures::{StreamExt as _, TryStreamExt as _};
use runyard_harness::HaCluster;
use runyard_proto::v1::SubmitRequest;

use crate::BenchError;
use crate::admin_access::AdminAccess;
use crate::args::Args;
use crate::client::{BenchClient, PROJECT};
use crate::cluster::program;
use crate::stats::{Threshold, goal, heading, line};

/// Size in bytes of each stage's command. The resulting pipeline is just below the size limit.
const COMMANDS: [usize; 4] = [190_000; 4];
/// Delay before retrying an overloaded coordinator.
const BUSY: std::time::Duration = std::time::Duration::from_millis(500);
/// Number of concurrent submissions.
const AT_ONCE: usize = 4;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let runs = (args.state_mib << 20) / COMMANDS.iter().sum::<usize>();
    heading(&format!("a coordinator of two replaced, a state of {} MiB", args.state_mib));
    let runyard = program(args)?;
    let mut group = tokio::task::block_in_place(|| HaCluster::start(runyard, 2, 0));
    let client = AdminAccess::of(&group)?.any().await?;
    let submitted = (0..runs).map(|number| submit(&client, number));
    futures::stream::iter(submitted).buffer_unordered(AT_ONCE).try_collect::<Vec<()>>().await?;
    tokio::task::block_in_place(|| {
        group.wait_in_step();
        let leader = group.leader();
        let old = group.names().into_iter().find(|name| *name != leader).ok_or("it is alone")?;
        let id = group.id(&old);
        let replace = ["cluster", "replace", id.as_str(), "127.0.0.1", "--yes", "-o", "json"];
        let made = group.cli(group.root(), &replace).exits(0).json();
        let begun = Instant::now();
        group.add_by("c3", &made);
        // The old member leaves once the new one is a voter.
        while group.roles()?.get("c3").is_none_or(|role| role != "voter") {
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        let seconds = begun.elapsed().as_secs_f64();
        line("runyard", &format!("{seconds:.1} s"));
        goal("from `server join` to its vote, s", seconds, Threshold::Below(60.0), 0);
        Ok(())
    })
}

/// Submits a unique run, which stays pending because there are no nodes.
async fn submit(client: &BenchClient, number: usize) -> Result<(), BenchError> {
    let mut pipeline = "version: 3\nname: large\nstages:\n".to_owned();
    for (stage, bytes) in COMMANDS.into_iter().enumerate() {
        let text = format!("{number} {stage} ").repeat(bytes / 4);
        pipeline.push_str(&format!("  s{stage}: {{ run: 'true # {}' }}\n", &text[..bytes]));
    }
    let request = SubmitRequest {
        project: PROJECT.into(),
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline,
        file_name: "bench.yaml".into(),
        ..Default::default()
    };
    // These runs arrive faster than the disk can write them, which may cost the coordinator its
    // leadership. Retries are idempotent.
    let passes = [tonic::Code::ResourceExhausted, tonic::Code::Unavailable];
    loop {
        match client.runs().submit(request.clone()).await {
            Err(status) if passes.contains(&status.code()) => tokio::time::sleep(BUSY).await,
            done => return Ok(done.map(drop)?),
        }
    }
}
