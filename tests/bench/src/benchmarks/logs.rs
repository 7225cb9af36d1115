//! Benchmarks log throughput through the shim, spool, segment sealing and a following reader, and
//! how much log capture slows stages down.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use crate::BenchError;
use crate::args::Args;
use crate::baselines::cat_to_file;
use crate::client::{BenchClient, payload, pipeline};
use crate::cluster::BenchCluster;
use crate::payload::{BLOCK_BYTES, LINE_BYTES};
use crate::processes::{cpu_seconds, memory, shims};
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Number of stages that write concurrently.
const TOGETHER: usize = 8;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let bytes = (args.log_mib << 20) / LINE_BYTES as u64 * LINE_BYTES as u64;
    let mut rates = Vec::new();
    for (how, what, least) in
        [("block", "in blocks of 64 KiB", 200.0), ("line", "one write a line", 100.0)]
    {
        heading(&format!("{} MiB of {LINE_BYTES}-byte lines, {what}, MB/s", args.log_mib));
        let mut sums = LogSamples::default();
        for _ in 0..args.rounds {
            // Use a fresh cluster so that earlier logs leave nothing in caches or on disk.
            let cluster = BenchCluster::start(args, 1, 2, "error").await?;
            let client = cluster.client().await?;
            once(&cluster, &client, bytes, how, &mut sums).await?;
            sums.cat.push(bytes as f64 / 1e6 / cat_to_file(bytes, how, &cluster.marks()?)?);
        }
        line("runyard, written", &sums.written.spread(0));
        line("runyard, read to the last line", &sums.read.spread(0));
        line("pipe, cat, file", &sums.cat.spread(0));
        line("  ratio (written)", &format!("{:.2}", sums.written.median() / sums.cat.median()));
        for (name, values) in [
            ("shim", &sums.shim),
            ("agent", &sums.agent),
            ("coordinator", &sums.server),
            ("reader (this process)", &sums.reader),
        ] {
            line(&format!("CPU-seconds a GB, {name}"), &values.spread(2));
        }
        goal("written, MB/s", sums.written.median(), Threshold::AtLeast(least), 0);
        rates.push(sums.written.median());
    }
    together(args, rates[0]).await
}

/// Measures the slowdown from log capture when several stages together write at half of `rate`, the
/// maximum for one stage in MB/s.
async fn together(args: &Args, rate: f64) -> Result<(), BenchError> {
    heading(&format!("{TOGETHER} stages that write {:.0} MB/s together, seconds", rate / 2.0));
    let one_each = TOGETHER * BLOCK_BYTES;
    let blocks = ((args.log_mib << 20) / one_each as u64).max(1).to_string();
    let every_us = ((one_each as f64 / (rate / 2.0)) as u64).to_string();
    let (mut taken, mut thrown) = (Samples::default(), Samples::default());
    let mut agent = Samples::default();
    for _ in 0..args.rounds {
        let cluster = BenchCluster::start(args, 1, TOGETHER, "error").await?;
        let client = cluster.client().await?;
        let mark = cluster.marks()?.join("paced-").display().to_string();
        let command = payload(&["__paced", &blocks, &every_us, &mark])?;
        // Run the variant that discards its output first, since it leaves nothing behind.
        for (seconds, to) in [(&mut thrown, " > /dev/null"), (&mut taken, "")] {
            let command = format!("{command}\"$RUNYARD_MATRIX_N\"{to}");
            let run = client.submit(pipeline(&command, TOGETHER)).await?;
            client.succeeded(&run).await?;
            for n in 0..TOGETHER {
                seconds.push(wrote(Path::new(&format!("{mark}{n}")))?);
            }
        }
        agent.push(memory(cluster.agents[0].id()).peak_kib as f64 * 1024.0 / 1e6);
    }
    line("runyard takes it", &taken.spread(3));
    line("it is thrown away", &thrown.spread(3));
    line("memory of the agent at most, MB", &agent.spread(0));
    goal("% longer", (taken.median() / thrown.median() - 1.0) * 100.0, Threshold::Below(5.0), 1);
    Ok(())
}

/// Returns how many seconds a payload spent writing, according to its marker file.
fn wrote(mark: &Path) -> Result<f64, BenchError> {
    let text = std::fs::read_to_string(mark)?;
    let (from, to) = text.split_once(' ').ok_or("the payload left no times")?;
    Ok((to.parse::<u128>()? - from.parse::<u128>()?) as f64 / 1e9)
}

#[derive(Debug, Default)]
struct LogSamples {
    written: Samples,
    read: Samples,
    cat: Samples,
    shim: Samples,
    agent: Samples,
    server: Samples,
    reader: Samples,
}

async fn once(
    cluster: &BenchCluster,
    client: &BenchClient,
    bytes: u64,
    how: &str,
    sums: &mut LogSamples,
) -> Result<(), BenchError> {
    let mark = cluster.marks()?.join("lines");
    let command = payload(&["__lines", &bytes.to_string(), how, &mark.display().to_string()])?;
    let (server, agent) = (cluster.server.id(), cluster.agents[0].id());
    let cpu = [cpu_seconds(server), cpu_seconds(agent), cpu_seconds(std::process::id())];
    let begun = Instant::now();
    let run = client.submit(pipeline(&command, 1)).await?;
    let watched = watch_shim(cluster);
    let mut log = client.follow(&run).await?;
    let (mut seen, mut ended) = (0, false);
    while let Some(record) = log.message().await? {
        if record.cut_bytes > 0 || (record.offset != seen && !record.data.is_empty()) {
            return Err(format!(
                "the log has a gap at {seen}: offset {}, cut {}",
                record.offset, record.cut_bytes
            )
            .into());
        }
        seen += record.data.len() as u64;
        ended |= record.end;
        if seen == bytes && !ended {
            continue;
        }
    }
    let read = begun.elapsed().as_secs_f64();
    if seen != bytes || !ended {
        return Err(format!("the reader saw {seen} of {bytes} bytes, end: {ended}").into());
    }
    client.succeeded(&run).await?;
    let shim = watched.stop();
    let written = wrote(&mark)?;
    let gb = bytes as f64 / 1e9;
    sums.written.push(gb * 1e3 / written);
    sums.read.push(gb * 1e3 / read);
    sums.shim.push(shim / gb);
    for (values, (pid, before)) in [&mut sums.server, &mut sums.agent, &mut sums.reader]
        .into_iter()
        .zip([server, agent, std::process::id()].into_iter().zip(cpu))
    {
        values.push((cpu_seconds(pid) - before) / gb);
    }
    Ok(())
}

/// Samples the shim's CPU time until it exits, since its parent does not report it.
struct ShimCpuSampler {
    stop: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<f64>,
}

impl ShimCpuSampler {
    fn stop(self) -> f64 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap_or(f64::NAN)
    }
}

fn watch_shim(cluster: &BenchCluster) -> ShimCpuSampler {
    let (dir, stop) = (cluster.agent_dir(0), Arc::new(AtomicBool::new(false)));
    let stopped = stop.clone();
    let thread = std::thread::spawn(move || {
        let mut most = 0.0;
        while !stopped.load(Ordering::Relaxed) {
            // Exclude reaped children, whose CPU time belongs to the stage.
            let used =
                shims(&dir).into_iter().map(crate::processes::own_cpu_seconds).fold(0.0, f64::max);
            most = f64::max(most, used);
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        most
    });
    ShimCpuSampler { stop, thread }
}
