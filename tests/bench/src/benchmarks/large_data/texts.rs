//! Measures the peak memory from a table of a million texts to the gate's verdict.

use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::Instant;

use serde_json::Value;

use super::{MB, Repository, scaled};
use crate::BenchError;
use crate::args::Args;
use crate::cluster::BenchCluster;
use crate::processes::{family, memory};
use crate::stats::{Threshold, goal, heading, line};

const PIPELINE: &str = r#"version: 3
name: texts
stages:
  train: { run: mkdir out && cp recipe out/model, code: [recipe], outputs: { model: out } }
  eval:
    inputs: { test: "dataset://texts" }
    evaluates: { model: train.model }
    code: [runyard_eval.py]
    examples: { from: inputs/test, id: number, label: label, metric: accuracy }
  gate:
    gate:
      results: eval
      against: { model: texts@champion, if-none: absolute }
      checks: { accuracy: { metric: accuracy, min: 0.5, margin: 30pt } }
      promote: { model: train.model, to: texts@champion }
"#;
/// The runner writes its peak memory, in KiB, to the file `MARK`.
const SCRIPT: &str = r#"import atexit, resource

@atexit.register
def write_peak():
    with open("MARK", "w") as mark:
        mark.write(str(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss))

def predict(example):
    return example["text"][:4]
"#;
const TEXTS: u64 = 1_000_000;
const WORDS_PER_TEXT: usize = 49;
const MEMORY_MAX_MB: f64 = 500.0;

pub(in crate::benchmarks) async fn measure(args: &Args) -> Result<(), BenchError> {
    let count = scaled(args, TEXTS);
    let cluster = BenchCluster::start(args, 1, 2, "warn").await?;
    let (repository, mark) = (Repository::new(args, PIPELINE)?, cluster.marks()?.join("runner"));
    repository.write("runyard_eval.py", &SCRIPT.replace("MARK", &mark.display().to_string()))?;
    write_texts(&repository.dir.path().join("texts"), count)?;
    repository.cli(&cluster, "datasets add texts ../texts")?;

    let (coordinator, agent) = (cluster.server.id(), cluster.agents[0].id());
    for (run, model) in [(1, "the first model"), (2, "a model against its champion")] {
        heading(&format!("`examples:` on {count} texts of 300 bytes, for {model}: peak MB"));
        repository.write("recipe", model)?;
        let begun = Instant::now();
        let gate_kib = repository.peak_during_run(&cluster, || {
            let children = family(coordinator, "runyard_eval.py").into_iter().skip(1);
            Ok(children.map(|child| memory(child).peak_kib).max().unwrap_or(0))
        })?;
        let seconds = begun.elapsed().as_secs_f64();

        let shown: Value =
            repository.cli(&cluster, &format!("gate show texts-{run} -o json"))?.parse()?;
        let verdict = shown["verdict"].as_str().ok_or("the gate has no verdict")?;
        line("verdict", &format!("{verdict}, after {seconds:.0} s"));
        let runner_kib: u64 = fs_err::read_to_string(&mark)?.parse()?;
        for (name, kib) in [
            ("the runner", runner_kib),
            ("the agent", memory(agent).peak_kib),
            ("the coordinator", memory(coordinator).peak_kib),
            ("the coordinator's process for the gate", gate_kib),
        ] {
            goal(name, kib as f64 * 1024.0 / MB, Threshold::Below(MEMORY_MAX_MB), 0);
        }
    }
    Ok(())
}

/// Writes a table whose texts start with their label, except for one in 50.
fn write_texts(folder: &Path, count: u64) -> Result<(), BenchError> {
    let mut state = count;
    fs_err::create_dir(folder)?;
    let mut file = BufWriter::new(fs_err::File::create(folder.join("test.csv"))?);
    writeln!(file, "number,text,label")?;
    for number in 0..count {
        let (label, other) = if number % 2 == 0 { ("good", "poor") } else { ("poor", "good") };
        write!(file, "{number},{}", if number % 50 == 0 { other } else { label })?;
        for _ in 0..WORDS_PER_TEXT {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            write!(file, " w{:04x}", state >> 48)?;
        }
        writeln!(file, ",{label}")?;
    }
    Ok(file.flush()?)
}
