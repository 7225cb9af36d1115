//! Tests the demo's pipeline while the coordinator, the agent and a shim are killed at random
//! moments.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use runyard_harness::{
    COORDINATOR, Cluster, SeededRng, exclusive_host, scaled_timeout, skip, wait_for,
};

use crate::random_pause::random_pause;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(300);

/// Requests a prediction and returns the raw HTTP response.
fn predict(gateway: SocketAddr, body: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(gateway)?;
    stream.set_read_timeout(Some(scaled_timeout(Duration::from_secs(60))))?;
    write!(
        stream,
        "POST /digits/predict HTTP/1.1\r\nhost: {gateway}\r\ncontent-type: application/json\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

fn state_of(run: &serde_json::Value, stage: &str) -> String {
    let stages = run["stages"].as_array().into_iter().flatten();
    let mut found = stages.filter(|s| s["name"] == stage);
    found.next().and_then(|s| s["state"].as_str()).unwrap_or_default().to_owned()
}

#[test]
#[ignore = "long: installs Python packages and trains models"]
fn digits_example_is_served_after_every_component_is_killed() {
    let _host = exclusive_host();
    let mut dice = SeededRng::new();
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/digits");
    let mut cluster = Cluster::builder(BINARY)
        .agents(1)
        .gateway()
        .environments_in(crate::target_tmpdir())
        .start();
    let said = cluster.cli(&example, &["run", "-d", "-f", "sweep.yaml"]).exits(0);
    let run = said.stdout.trim().to_owned();
    let began = wait_for("the sweep to run", OVER, || {
        let now = cluster.run(&run)?;
        match (now["state"].as_str(), state_of(&now, "train").as_str()) {
            (Some("failed" | "error"), _) => Ok(Err(now.to_string())),
            (_, "running") => Ok(Ok(())),
            _ => Err(now.to_string()),
        }
    });
    match began {
        Err(why) if why.contains("cannot build the Python environment") => {
            return skip("no package index can be reached");
        }
        began => began.expect("the sweep runs"),
    }
    // The sweep takes several seconds even on a fast host. A live shim may be slow to respond.
    random_pause(&mut dice, 0..1_500);
    wait_for("a shim to kill", OVER, || cluster.kill_shim("node-1").ok_or("none answers".into()));
    for victim in [COORDINATOR, "node-1", COORDINATOR] {
        random_pause(&mut dice, 100..2_000);
        cluster.kill(victim);
        random_pause(&mut dice, 0..1_000);
        cluster.start(victim);
    }
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    let train = over["stages"].as_array().into_iter().flatten().find(|s| s["name"] == "train");
    let trials = train.and_then(|train| train["tasks"].as_array()).expect("a stage");
    let statuses: Vec<_> = trials.iter().map(|trial| &trial["trial"]).collect();
    assert_eq!(statuses, ["complete"; 16], "no kill loses, repeats or fails a trial: {over}");

    let warm_up = std::fs::read_to_string(example.join("warmup.jsonl")).expect("the example");
    let warm_up: serde_json::Value = serde_json::from_str(warm_up.trim()).expect("json");
    let gateway = cluster.gateway().expect("it has one");
    let body = warm_up["body"].to_string();
    let answer = wait_for("a prediction", OVER, || {
        let answer = predict(gateway, &body).map_err(|error| error.to_string())?;
        if answer.starts_with("HTTP/1.1 200") { Ok(answer) } else { Err(answer) }
    });
    assert!(answer.contains(r#""digits": [4, 2, 7]"#), "{answer}");
}
