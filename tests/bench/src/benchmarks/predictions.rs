//! Measures the CPU time from sending a table of predictions until its live report is done.

use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::BenchError;
use crate::args::Args;
use crate::cluster::{BenchCluster, folder};
use crate::processes::{cpu_seconds, own_cpu_seconds};
use crate::stats::{Samples, heading, line, skipped};

const PIPELINE: &str = include_str!("predictions/runyard.yaml");
const FEATURES: usize = 20;
const TRAINING_ROWS: u32 = 10_000;
const REPORT_TIMEOUT: Duration = Duration::from_secs(1800);
/// Prints the CPU time of the conversion, without that of the imports.
const PANDAS: &str = "import sys, time, pandas, pyarrow.parquet
start = time.process_time()
pandas.read_csv(sys.argv[1]).to_parquet(sys.argv[1] + '.parquet', compression='zstd')
print(time.process_time() - start)";
const FIGURES: [&str; 5] = ["CLI", "coordinator", "  of which live reports", "agent", "in all"];

pub(super) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!("{} predictions with {FEATURES} features: CPU-seconds", args.predictions));
    let dir = folder(args)?;
    let (table, training) = (dir.path().join("scores.csv"), dir.path().join("customers.csv"));
    write_table(&table, args.predictions.get())?;
    write_table(&training, TRAINING_ROWS)?;
    line("the table as CSV", &format!("{} MB", fs_err::metadata(&table)?.len() / 1_000_000));

    let (mut rounds, mut pandas) = (Vec::new(), Samples::default());
    for _ in 0..args.rounds {
        let cluster = BenchCluster::start(args, 1, 2, "warn").await?;
        release(&cluster, &training)?;
        rounds.push(send(&cluster, &table, args.predictions.get()).await?);
        drop(cluster);

        match output(Command::new(&args.pandas).args(["-c", PANDAS]).arg(&table)) {
            Ok(seconds) => pandas.push(seconds.trim().parse()?),
            Err(error) => skipped("pandas", &format!("{error}; name a Python with --pandas")),
        }
    }

    for (index, name) in FIGURES.iter().enumerate() {
        line(name, &Samples::from_iter(rounds.iter().map(|round| round[index])).spread(1));
    }
    if !pandas.is_empty() {
        line("pandas, from CSV to Parquet", &pandas.spread(1));
    }
    Ok(())
}

/// Writes one night's scores. Of five features, one is a category, one an integer, and three decimals.
fn write_table(path: &Path, rows: u32) -> Result<(), BenchError> {
    let time = output(Command::new("date").args(["-u", "+%FT%TZ"]))?;
    let mut state = u64::from(rows);
    let mut draw = |limit: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % limit
    };

    let mut file = BufWriter::new(fs_err::File::create(path)?);
    let names = Vec::from_iter((0..FEATURES).map(|number| format!("feature_{number}")));
    writeln!(file, "customer_id,time,{},prediction,y_score", names.join(","))?;
    for row in 0..rows {
        write!(file, "C{row},{}", time.trim())?;
        for feature in 0..FEATURES {
            match feature % 5 {
                0 => write!(file, ",plan-{}", draw(8))?,
                1 => write!(file, ",{}", draw(1000))?,
                _ => write!(file, ",{}.{:04}", draw(100), draw(10_000))?,
            }
        }
        let score = draw(10_000);
        writeln!(file, ",{},0.{score:04}", score / 5000)?;
    }
    Ok(file.flush()?)
}

/// Publishes a model that has a gate and training data, so that quality and drift are watched.
fn release(cluster: &BenchCluster, training: &Path) -> Result<(), BenchError> {
    // Outside any Git repository, whose files the run would upload.
    let code = tempfile::tempdir()?;
    let dir = code.path();
    let results = (0..1000).map(|id| format!("{id},{},{}\n", id % 2, (id + id / 900) % 2));
    fs_err::write(
        dir.join("test.csv"),
        format!("id,y_true,y_pred\n{}", String::from_iter(results)),
    )?;
    fs_err::write(dir.join("runyard.yaml"), PIPELINE)?;
    output(cluster.cli(dir).args(["datasets", "add", "customers"]).arg(training))?;
    output(cluster.cli(dir).args(["run", "--wait", "--timeout", "5m"])).map(drop)
}

/// Returns the [`FIGURES`].
async fn send(cluster: &BenchCluster, table: &Path, rows: u32) -> Result<[f64; 5], BenchError> {
    let of_children = |pid: u32| cpu_seconds(pid) - own_cpu_seconds(pid);
    let (server, agent) = (cluster.server.id(), cluster.agents[0].id());
    let used = || [cpu_seconds(server), of_children(server), cpu_seconds(agent)];

    let (before, cli_before) = (used(), of_children(std::process::id()));
    output(cluster.cli(&cluster.marks()?).args(["deploy", "predictions", "churn"]).arg(table))?;
    let cli = of_children(std::process::id()) - cli_before;
    let shown = wait_for_report(cluster).await?;
    let after = used();

    let (capture, live) = (&shown["capture"], &shown["live"]);
    if capture["rows"] != rows {
        return Err(format!("{rows} rows were sent, but the capture is {capture}").into());
    }
    let has_rows = live["quality"]["rows"].as_u64().is_some_and(|rows| rows > 0);
    if !has_rows || live["drift"]["unavailable_reason"] != "" {
        return Err(format!("the live report lacks quality or drift: {live}").into());
    }
    let [coordinator, reports, agent] = [0_usize, 1, 2].map(|index| after[index] - before[index]);
    Ok([cli, coordinator, reports, agent, cli + coordinator + agent])
}

/// Returns the deployment once nothing is pending, and its report is on the latest version.
async fn wait_for_report(cluster: &BenchCluster) -> Result<Value, BenchError> {
    let (dir, give_up) = (cluster.marks()?, Instant::now() + REPORT_TIMEOUT);
    loop {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let shown = output(cluster.cli(&dir).args(["deploy", "get", "churn", "-o", "json"]))?;
        let shown: Value = serde_json::from_str(&shown)?;
        let (capture, reported) = (&shown["capture"], &shown["live"]["dataset_version"]);
        if capture["pending_records"] == 0 && capture["version"] == *reported {
            return Ok(shown);
        }
        if Instant::now() > give_up {
            return Err(
                format!("no report after {REPORT_TIMEOUT:?}; the capture is {capture}").into()
            );
        }
    }
}

fn output(command: &mut Command) -> Result<String, BenchError> {
    let output = tokio::task::block_in_place(|| command.output())?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
