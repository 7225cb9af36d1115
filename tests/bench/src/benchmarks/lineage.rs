//! Benchmarks `runyard lineage` over 10,000 model versions that real runs registered.

use std::fmt::Write as _;
use std::time::Instant;

use runyard_harness::{Cluster, write_files};

use crate::BenchError;
use crate::args::Args;
use crate::cluster::program;
use crate::stats::{Samples, Threshold, goal, heading, line};

const RUNS: usize = 200;
/// Each run registers one version of each model, made from the dataset and from an earlier version.
const MODELS: usize = 50;

pub(crate) fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!(
        "`runyard lineage` of a dataset that {} model versions used, seconds",
        RUNS * MODELS
    ));
    let cluster = Cluster::builder(program(args)?).agents(1).start();
    let dir = cluster.folder("code");
    write_files(&dir, &[("data/rows.csv", "a\n")]);
    cluster.cli(&dir, &["datasets", "add", "raw", "data"]).exits(0);
    cluster.cli(&dir, &["models", "add", "m0", "data"]).exits(0);
    for run in 1..=RUNS {
        write_files(&dir, &[("runyard.yaml", pipeline(run)?.as_str())]);
        cluster.cli(&dir, &["run", "--wait"]).exits(0);
    }
    let found =
        cluster.cli(&dir, &["lineage", "raw@1", "-o", "name"]).exits(0).stdout.lines().count();
    if found != RUNS * MODELS {
        return Err(format!("the lineage has {found} versions").into());
    }
    for format in ["table", "json"] {
        let mut seconds = Samples::default();
        for _ in 0..args.rounds {
            let begun = Instant::now();
            cluster.cli(&dir, &["lineage", "raw@1", "-o", format]).exits(0);
            seconds.push(begun.elapsed().as_secs_f64());
        }
        line(&format!("-o {format}"), &seconds.spread(3));
        goal(&format!("seconds with -o {format}"), seconds.median(), Threshold::Below(1.0), 3);
    }
    Ok(())
}

fn pipeline(run: usize) -> Result<String, BenchError> {
    let mut text = format!(
        "version: 3\nname: tune\nstages:\n  train:\n    resources: {{ cpu: 0.1 }}\n    \
         inputs: {{ rows: 'dataset://raw@1', base: 'model://m0@{run}' }}\n    \
         run: for at in $(seq 0 {MODELS}); do echo {run} > o$at; done\n    outputs:\n"
    );
    for at in 0..MODELS {
        writeln!(text, "      o{at}: {{ path: o{at}, type: model, register: m{at} }}")?;
    }
    Ok(text)
}
