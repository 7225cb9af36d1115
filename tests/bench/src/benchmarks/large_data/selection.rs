//! Measures the bytes that a node writes when `rows:` selects a few of many captured uploads.

use std::io::Read as _;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{MB, Repository, scaled};
use crate::BenchError;
use crate::args::Args;
use crate::client::payload;
use crate::processes::written_bytes;
use crate::serving::ServingCluster;
use crate::stats::{Threshold, goal, heading, line};

const PIPELINE: &str = r#"version: 3
name: train
stages:
  train:
    inputs: { photos: { from: "dataset://photos", rows: labelled } }
    run: test "$(ls inputs/photos/_files/*/* | wc -l)" -eq SELECTED
"#;
const UPLOADS: u64 = 270;
const SELECTED: u64 = 10;
const PHOTO_BYTES: usize = 1_000_000;
const BOUNDARY: &str = "boundary-of-the-benchmark";
const INGEST_TIMEOUT: Duration = Duration::from_secs(120);
/// A selected file may be written once as it arrives, and once for the stage. The rest is for the tables.
const WRITES_MAX: f64 = 2.2;

pub(in crate::benchmarks) async fn measure(args: &Args) -> Result<(), BenchError> {
    let uploads = scaled(args, UPLOADS).max(SELECTED);
    heading(&format!("`rows:` selects {SELECTED} of {uploads} captured photos of 1 MB"));
    let serving = ServingCluster::start(args).await?;
    let run = format!("exec {}", payload(&["__serve", r#"{"prediction":"cat"}"#, "selection"])?);
    let files = json!({ "sample": "100%", "max-size": "20GB" });
    let capture = json!({ "to": "photos", "every": "2s", "files": files });
    serving.deploy(json!({ "name": "pets", "run": run, "capture": capture })).await?;
    upload(&serving, uploads).await?;
    wait_for_rows(&serving, uploads).await?;

    let (cluster, agent) = (&serving.cluster, serving.cluster.agents[0].id());
    let repository = Repository::new(args, &PIPELINE.replace("SELECTED", &SELECTED.to_string()))?;
    let labels: Vec<_> = (0..SELECTED).map(|number| format!("photo-{number},cat\n")).collect();
    repository.write("labels.csv", &format!("request_id,label\n{}", labels.concat()))?;
    repository.cli(cluster, "deploy labels pets labels.csv")?;

    let before = written_bytes(agent)?;
    repository.cli(cluster, "run")?;
    let written = (written_bytes(agent)? - before) as f64 / MB;
    let selected = SELECTED as f64 * PHOTO_BYTES as f64 / MB;
    line("the node wrote", &format!("{written:.1} MB for {selected:.1} MB of selected photos"));
    goal("times the selected bytes", written / selected, Threshold::Below(WRITES_MAX), 2);
    Ok(())
}

/// Sends photos of random bytes, which neither compress nor share chunks.
async fn upload(serving: &ServingCluster, count: u64) -> Result<(), BenchError> {
    let client = reqwest::Client::builder().no_proxy().build()?;
    let head = format!(
        "--{BOUNDARY}\r\ncontent-disposition: form-data; name=file; filename=a.jpg\r\n\r\n"
    );
    let tail = format!("\r\n--{BOUNDARY}--\r\n");
    let (mut random, mut photo) = (fs_err::File::open("/dev/urandom")?, vec![0_u8; PHOTO_BYTES]);
    for number in 0..count {
        random.read_exact(&mut photo)?;
        let request = client
            .post(format!("http://{}/pets/predict", serving.gateway))
            .header("x-request-id", format!("photo-{number}"))
            .header("content-type", format!("multipart/form-data; boundary={BOUNDARY}"))
            .body([head.as_bytes(), photo.as_slice(), tail.as_bytes()].concat());
        request.send().await?.error_for_status()?.bytes().await?;
    }
    Ok(())
}

async fn wait_for_rows(serving: &ServingCluster, count: u64) -> Result<(), BenchError> {
    let give_up = Instant::now() + INGEST_TIMEOUT;
    loop {
        let shown: Value = serving.cli(&["deploy", "get", "pets", "-o", "json"])?.parse()?;
        let status = &shown["capture"];
        if status["rows"] == count {
            return Ok(());
        }
        if Instant::now() > give_up {
            return Err(format!("the {count} uploads have not become rows: {status}").into());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
