//! Compares two gateways of one replica: its own node's, and another's, which goes through the relay.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::args::Args;
use crate::baselines::nginx_replica;
use crate::cluster::BenchCluster;
use crate::serving::{ServingCluster, free_address};
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};
use crate::{BenchError, processes};

const REQUESTS: usize = 2_000;
/// Between two requests, so that neither gateway's work after a response delays the other's request.
const PAUSE: Duration = Duration::from_millis(1);
const READY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!("{REQUESTS} requests, one at a time, with and without the relay"));
    if Command::new(&args.nginx).arg("-v").output().is_err() {
        skipped("the relay", "install nginx; name its binary with --nginx");
        return Ok(());
    }

    // Other nodes need a relay to reach this one, because its address is not 127.0.0.1.
    let mut cluster = BenchCluster::start(args, 0, 0, "warn").await?;
    let (own, other) = (free_address()?, free_address()?);
    let flags = ["--advertise", "127.0.0.2", "--gateway", &own.to_string()];
    cluster.add_node("replicas", 0, &flags).await?;
    let mut serving = ServingCluster::on(cluster, own).await?;

    let keeping = nginx_replica(&args.nginx);
    let closing = keeping.replace("default_type", "keepalive_timeout 0; default_type");
    serving.deploy(json!({ "name": "keeping", "run": keeping })).await?;
    serving.deploy(json!({ "name": "closing", "run": closing })).await?;
    serving.cluster.add_gateway(other, 0).await?;

    for name in ["keeping", "closing"] {
        let [direct, relayed] = request_times(name, [own, other]).await?;
        line(&format!("a server {name} its connections"), &direct.percentiles("ms"));
        line("the same through the relay", &relayed.percentiles("ms"));
        let added = relayed.median() - direct.median();
        goal("added to the median, in ms", added, Threshold::Below(0.5), 2);
    }

    let list = serving.cluster.server_dir().with_file_name("replicas").join("relay-clients");
    for pid in processes::with_argument(&list.display().to_string()) {
        line("a relay's own memory", &format!("{} KiB", processes::anonymous_kib(pid)));
    }
    Ok(())
}

/// Returns the milliseconds of the requests to each gateway. They take turns.
async fn request_times(name: &str, gateways: [SocketAddr; 2]) -> Result<[Samples; 2], BenchError> {
    let client = reqwest::Client::builder().no_proxy().build()?;
    let urls = gateways.map(|gateway| format!("http://{gateway}/{name}/"));
    let give_up = Instant::now() + READY_TIMEOUT;
    for url in &urls {
        while !client.get(url).send().await?.status().is_success() {
            if Instant::now() > give_up {
                return Err(format!("{url} does not serve after {READY_TIMEOUT:?}").into());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    let mut times = [Samples::default(), Samples::default()];
    for _ in 0..REQUESTS {
        for (url, samples) in urls.iter().zip(&mut times) {
            let started = Instant::now();
            client.get(url).send().await?.error_for_status()?.bytes().await?;
            samples.push(started.elapsed().as_secs_f64() * 1_000.0);
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(times)
}
