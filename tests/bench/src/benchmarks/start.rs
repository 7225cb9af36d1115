//! Benchmarks the time from starting a coordinator to its first response.

use std::time::{Duration, Instant};

use runyard_transport::token::UserToken;
use runyard_transport::{TrustAnchor, certificate_from_pem};

use crate::BenchError;
use crate::args::Args;
use crate::baselines::HyperQueue;
use crate::client::BenchClient;
use crate::cluster::{folder, init, program, serve};
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

/// Timeout for a coordinator's first response.
const START_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading("started to serving, seconds");
    let runyard = program(args)?;
    let dir = folder(args)?;
    init(&runyard, dir.path())?;
    let token = std::fs::read_to_string(dir.path().join("server/admin.token"))?;
    let token: UserToken = token.trim().parse().map_err(|_| "the admin's token cannot be read")?;
    let ca = certificate_from_pem(&std::fs::read_to_string(dir.path().join("ca.pem"))?)?;
    let (mut first, mut again, mut theirs) =
        (Samples::default(), Samples::default(), Samples::default());
    for round in 0..args.rounds.max(5) {
        let begun = Instant::now();
        let (mut child, address) = serve(&runyard, dir.path(), "error")?;
        let answered =
            until_answered(std::slice::from_ref(&address), TrustAnchor::Ca(ca.clone()), &token)
                .await;
        let seconds = begun.elapsed().as_secs_f64();
        // Simulate a crash, so that the next start has to recover.
        child.kill()?;
        child.wait()?;
        answered?;
        if round == 0 {
            first.push(seconds)
        } else {
            again.push(seconds)
        }
        if let Some(hq) = HyperQueue::start(&args.hq)? {
            theirs.push(hq.start_s);
        }
    }
    line("the first start", &first.spread(3));
    line("again, after kill -9", &again.spread(3));
    if !theirs.is_empty() {
        line("HyperQueue, with its worker", &theirs.spread(3));
    }
    skipped("etcd", "not started here");
    goal("seconds", again.median(), Threshold::Below(0.3), 3);
    Ok(())
}

/// Retries a request that reads the state until it succeeds.
async fn until_answered(
    address: &[String],
    trust: TrustAnchor,
    token: &UserToken,
) -> Result<(), BenchError> {
    let give_up = Instant::now() + START_TIMEOUT;
    loop {
        let asked = async {
            BenchClient::connect(address, trust.clone(), token).await?.ready_nodes().await
        };
        match asked.await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() > give_up => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    }
}
