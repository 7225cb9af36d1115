//! Compares routing by `model` with the path route and with LiteLLM, and both routes with an earlier
//! release's.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;

use super::{CONNECTIONS, has_tools, wrk};
use crate::BenchError;
use crate::args::Args;
use crate::baselines::{LiteLlmProxy, nginx_replica_answering};
use crate::serving::ServingCluster;
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

const BODY_BYTES: usize = 2_000;
const PATH: &str = "v1/chat/completions";
const ANSWER: &str = concat!(
    r#"{"id":"chatcmpl-1","object":"chat.completion","created":1,"model":"chat","#,
    r#""usage":{"prompt_tokens":400,"completion_tokens":1,"total_tokens":401},"#,
    r#""choices":[{"index":0,"message":{"role":"assistant","content":"Hi"},"finish_reason":"stop"}]}"#,
);
/// LiteLLM logs its answers in the background, which must not slow down the next measurement.
const LITELLM_SETTLE_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let seconds = args.load_seconds;
    heading(&format!(
        "chats of {BODY_BYTES} bytes, {CONNECTIONS} connections, {seconds} s a round"
    ));
    if !has_tools(args) {
        return Ok(());
    }
    let ours = serve(args).await?;
    let earlier = match args.earlier.clone() {
        Some(runyard) => Some(serve(&Args { runyard, ..args.clone() }).await?),
        None => None,
    };
    let litellm = match &args.litellm {
        Some(program) => {
            let (dir, replica) = (ours.cluster.marks()?, ours.replica_address("chat")?);
            Some(LiteLlmProxy::start(program, &dir, &replica).await?)
        }
        None => None,
    };

    // As OpenAI's Python client writes it, with `model` last.
    let content = "word ".repeat((BODY_BYTES - 60) / 5);
    let body =
        format!(r#"{{"messages":[{{"role":"user","content":"{content}"}}],"model":"chat"}}"#);
    let script = ours.cluster.marks()?.join("chat.lua");
    let lua = format!(
        "wrk.method = 'POST'\nwrk.headers['content-type'] = 'application/json'\nwrk.body = '{body}'"
    );
    fs_err::write(&script, lua)?;

    let url = |gateway: SocketAddr, prefix: &str| vec![format!("http://{gateway}/{prefix}{PATH}")];
    let mut targets =
        vec![("by path", url(ours.gateway, "chat/")), ("by `model`", url(ours.gateway, ""))];
    if let Some(earlier) = &earlier {
        targets.push(("by path, the earlier release", url(earlier.gateway, "chat/")));
        targets.push(("by `model`, the earlier release", url(earlier.gateway, "")));
    }
    if let Some(litellm) = &litellm {
        // Its first answers take longer than wrk's default of two seconds.
        let key = format!("-Hauthorization: Bearer {}", litellm.key);
        let flags = vec![key, "--timeout=60".to_owned()];
        targets.push(("LiteLLM", [flags, url(litellm.address, "")].concat()));
    }

    let rate = |target: &[String], seconds: u64| -> Result<f64, BenchError> {
        let target = [&[format!("-s{}", script.display())][..], target].concat();
        Ok(wrk(&target, seconds)?.per_second)
    };
    // Discard a first round, which warms up the gateways and lets LiteLLM's workers finish their imports.
    for (name, target) in &targets {
        rate(target, if *name == "LiteLLM" { 30 } else { 1 })?;
    }
    let mut rounds: Vec<Vec<f64>> = Vec::new();
    for _ in 0..args.rounds {
        if litellm.is_some() {
            tokio::time::sleep(LITELLM_SETTLE_TIME).await;
        }
        let rates = targets.iter().map(|(_, target)| rate(target, seconds));
        rounds.push(rates.collect::<Result<_, _>>()?);
    }

    for (index, (name, _)) in targets.iter().enumerate() {
        let rates: Samples = rounds.iter().map(|round| round[index]).collect();
        line(name, &format!("{} requests a second", rates.spread(0)));
    }
    let ratio =
        |a: usize, b: usize| rounds.iter().map(|it| it[a] / it[b]).collect::<Samples>().median();
    goal("by `model` / by path", ratio(1, 0), Threshold::AtLeast(0.9), 2);
    match earlier {
        Some(_) => {
            goal("by path / the earlier release", ratio(0, 2), Threshold::AtLeast(0.95), 2);
            goal("by `model` / the earlier release", ratio(1, 3), Threshold::AtLeast(0.95), 2);
        }
        None => skipped("the earlier release", "name its binary with --earlier"),
    }
    if litellm.is_some() {
        goal("by `model` / LiteLLM", ratio(1, targets.len() - 1), Threshold::AtLeast(1.0), 1);
    } else {
        skipped("LiteLLM", "install `litellm[proxy]`, and name its program with --litellm");
    }
    Ok(())
}

async fn serve(args: &Args) -> Result<ServingCluster, BenchError> {
    let serving = ServingCluster::start(args).await?;
    let run = nginx_replica_answering(&args.nginx, ANSWER);
    serving.deploy(json!({ "name": "chat", "run": run })).await?;
    Ok(serving)
}
