//! Benchmarks triggers against a mock forge on loopback: the delay from a webhook to its run, and
//! the CPU that polling many repositories takes.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use runyard_proto::v1;
use runyard_test_forge::{MockForge, MockKind};

use crate::BenchError;
use crate::args::Args;
use crate::client::{BenchClient, POLL_INTERVAL, PROJECT};
use crate::cluster::{BenchCluster, folder};
use crate::processes::cpu_seconds;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// The forge's token, which also signs the webhooks.
const TOKEN: &str = "benchmark-token";
const PIPELINE: &str = "version: 3\nname: bench\ntriggers: { push: { branches: [main] } }\n\
                        stages: { t: { run: 'true' } }\n";
const PUSHES: usize = 20;
const REPOSITORIES: usize = 100;
const BRANCHES: usize = 200;
const POLL_SECONDS: u64 = 30;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let forge = tokio::task::block_in_place(|| MockForge::start(MockKind::GitLab, TOKEN));
    let work = folder(args)?;
    let (work, origin) = (work.path(), forge.git_dir().display().to_string());
    git(work, &["init", "-q", "-b", "main"])?;
    fs_err::write(work.join("runyard.yaml"), PIPELINE)?;
    push_commit(work, &origin, 0)?;
    let cluster = BenchCluster::start(args, 1, 2, "error").await?;
    let client = cluster.client().await?;
    let secret =
        v1::SetSecretRequest { project: PROJECT.into(), name: "TOKEN".into(), value: TOKEN.into() };
    client.fleet().set_secret(secret).await?;
    add(&client, &forge, 0).await?;

    heading(&format!("webhook to submitted run, {PUSHES} pushes to a small repository"));
    let (mut ours, mut clones) = (Samples::default(), Samples::default());
    for number in 1..=PUSHES {
        push_commit(work, &origin, number)?;
        let begun = Instant::now();
        let url = format!("https://{}/hooks/{PROJECT}/r0", cluster.address);
        let header = format!("X-Gitlab-Token: {TOKEN}");
        run(Command::new("curl").args([
            "-fsSk",
            "--noproxy",
            "*",
            "-d",
            "{}",
            "-H",
            &header,
            &url,
        ]))?;
        while client.run(&format!("bench-{}", number + 1)).await.is_err() {
            if begun.elapsed() > Duration::from_secs(60) {
                return Err("the webhook started no run within 60 s".into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        ours.push(begun.elapsed().as_secs_f64() * 1e3);
        client.quiet(POLL_INTERVAL).await?;
        let (begun, clone) = (Instant::now(), folder(args)?);
        let url = forge.clone_url().replacen("://", &format!("://git:{TOKEN}@"), 1);
        git(clone.path(), &["clone", "-q", &url, "."])?;
        clones.push(begun.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    line("runyard", &ours.percentiles("ms"));
    line("git clone", &clones.percentiles("ms"));
    goal("p50, ms", ours.median(), Threshold::Below(1_000.0), 0);

    heading(&format!(
        "{REPOSITORIES} repositories of {BRANCHES} branches, polled every {POLL_SECONDS} s"
    ));
    let branches: Vec<String> = (1..BRANCHES).map(|n| format!("main:refs/heads/b{n}")).collect();
    run(git_command(work).args(["push", "-q", &origin]).args(branches))?;
    for number in 1..REPOSITORIES {
        add(&client, &forge, number).await?;
    }
    client.quiet(POLL_INTERVAL).await?;
    tokio::time::sleep(Duration::from_secs(POLL_SECONDS)).await;
    let (begun, before) = (Instant::now(), cpu_seconds(cluster.server.id()));
    tokio::time::sleep(Duration::from_secs(2 * POLL_SECONDS)).await;
    let percent = (cpu_seconds(cluster.server.id()) - before) / begun.elapsed().as_secs_f64() * 1e2;
    goal("coordinator and its git processes, % of a core", percent, Threshold::Below(10.0), 1);
    tokio::task::block_in_place(|| drop(forge));
    Ok(())
}

/// Connects the forge's repository under the name `rNUMBER`.
async fn add(client: &BenchClient, forge: &MockForge, number: usize) -> Result<(), BenchError> {
    let settings = v1::RepositorySettings {
        url: forge.clone_url(),
        forge: "gitlab".into(),
        api: forge.api_url(),
        credential: "TOKEN".into(),
        webhook_secret: "TOKEN".into(),
        poll_ms: POLL_SECONDS * 1_000,
        ..Default::default()
    };
    let (project, name) = (PROJECT.into(), format!("r{number}"));
    let request = v1::SetRepositoryRequest { project, name, settings: Some(settings), base: None };
    let repository = client.repositories().add_repository(request).await?.into_inner();
    repository.problems.first().map_or(Ok(()), |problem| Err(problem.error.clone().into()))
}

fn push_commit(work: &Path, origin: &str, number: usize) -> Result<(), BenchError> {
    fs_err::write(work.join("train.py"), format!("print({number})\n"))?;
    git(work, &["add", "."])?;
    git(work, &["commit", "-q", "-m", "train"])?;
    git(work, &["push", "-q", "--force", origin, "main"])
}

fn git(dir: &Path, arguments: &[&str]) -> Result<(), BenchError> {
    run(git_command(dir).args(arguments))
}

fn git_command(dir: &Path) -> Command {
    let mut command = Command::new("git");
    command.current_dir(dir).env("GIT_CONFIG_GLOBAL", "/dev/null");
    command.args(["-c", "user.name=bench", "-c", "user.email=bench@example.invalid"]);
    command
}

fn run(command: &mut Command) -> Result<(), BenchError> {
    let output = command.output()?;
    match output.status.success() {
        true => Ok(()),
        false => {
            Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into())
        }
    }
}
