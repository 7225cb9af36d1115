//! Compares routing by `model` with the path route, and that with an earlier release's.

use serde_json::json;

use super::{CONNECTIONS, has_tools, wrk};
use crate::BenchError;
use crate::args::Args;
use crate::baselines::nginx_replica;
use crate::serving::ServingCluster;
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

const BODY_BYTES: usize = 2_000;
const PATH: &str = "v1/chat/completions";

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

    // As OpenAI's Python client writes it, with `model` last.
    let content = "word ".repeat((BODY_BYTES - 60) / 5);
    let body =
        format!(r#"{{"messages":[{{"role":"user","content":"{content}"}}],"model":"chat"}}"#);
    let script = ours.cluster.marks()?.join("chat.lua");
    let lua = format!(
        "wrk.method = 'POST'\nwrk.headers['content-type'] = 'application/json'\nwrk.body = '{body}'"
    );
    fs_err::write(&script, lua)?;

    let mut targets = vec![
        ("by path", format!("http://{}/chat/{PATH}", ours.gateway)),
        ("by `model`", format!("http://{}/{PATH}", ours.gateway)),
    ];
    let earlier_url = earlier.as_ref().map(|it| format!("http://{}/chat/{PATH}", it.gateway));
    targets.extend(earlier_url.map(|url| ("by path, the earlier release", url)));
    let round = |seconds| -> Result<Vec<f64>, BenchError> {
        let rate = |url: &String| wrk(&[format!("-s{}", script.display()), url.clone()], seconds);
        targets.iter().map(|(_, url)| Ok(rate(url)?.per_second)).collect()
    };
    // Discard a short first round, which warms up the gateways.
    round(1)?;
    let rounds = (0..args.rounds).map(|_| round(seconds)).collect::<Result<Vec<_>, _>>()?;

    for (index, (name, _)) in targets.iter().enumerate() {
        let rates: Samples = rounds.iter().map(|round| round[index]).collect();
        line(name, &format!("{} requests a second", rates.spread(0)));
    }
    let ratio =
        |a: usize, b: usize| rounds.iter().map(|it| it[a] / it[b]).collect::<Samples>().median();
    goal("by `model` / by path", ratio(1, 0), Threshold::AtLeast(0.9), 2);
    match earlier {
        Some(_) => goal("by path / the earlier release", ratio(0, 2), Threshold::AtLeast(0.95), 2),
        None => skipped("the earlier release", "name its binary with --earlier"),
    }
    Ok(())
}

async fn serve(args: &Args) -> Result<ServingCluster, BenchError> {
    let serving = ServingCluster::start(args).await?;
    serving.deploy(json!({ "name": "chat", "run": nginx_replica(&args.nginx) })).await?;
    Ok(serving)
}
