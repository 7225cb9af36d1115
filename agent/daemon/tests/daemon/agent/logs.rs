//! Tests of shipping worker and agent logs to live readers and to the store.

use std::process::Command;
use std::time::Duration;

use runyard_proto::agent::{Channel, Phase, TailRequest, WorkerReport};

use super::folders;
use crate::common::{AGENT, Group, Heard};
use runyard_testkit::skip;

/// Builds a request to follow the log of `worker` from the start, with the ticket `live`.
fn live(worker: &str) -> TailRequest {
    TailRequest {
        ticket: "live".into(),
        project: "default".into(),
        worker: worker.into(),
        follow: true,
        ..TailRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_directory_is_kept_until_metrics_are_uploaded() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    group.heard.holds_metrics.send_replace(true);
    let worker = group.worker("train", "echo '{\"loss\": 2}' >>$RUNYARD_METRICS; echo said");
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.released(&worker.key).await;
    assert_eq!(group.sealed(&worker.key, Channel::Log).await, b"said\n");
    group.heard.want(|set| set.workers.clear()).await;
    let beats = group.heard.beats();
    group.wait("later heartbeats", |heard| (heard.beats() > beats + 5).then_some(())).await;
    let left = || folders(&group.state_dir("a").join("spaces"));
    assert_eq!(left(), 1, "removed while its metrics are not in the store");
    group.heard.holds_metrics.send_replace(false);
    assert_eq!(group.sealed(&worker.key, Channel::Metrics).await, b"{\"loss\": 2}\n");
    group.wait("the folder to go", |_| (left() == 0).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tail_is_followed_live_and_ends_with_the_log() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let gate = group.folder.path().join("gate");
    let command =
        format!("echo one; until [ -e {} ]; do sleep 0.02; done; echo two", gate.display());
    let worker = group.worker("train", &command);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    let ask = |ticket: &str, from, follow| TailRequest {
        ticket: ticket.into(),
        from,
        follow,
        ..live(&worker.key)
    };
    group.heard.ask_for_tail(ask("live", 0, true)).await;
    group.wait("the first line", |heard| (heard.tail("live").0 == b"one\n").then_some(())).await;
    assert!(!group.heard.tail("live").1, "it ended while the worker runs");
    group.heard.ask_for_tail(ask("now", 2, false)).await;
    group.wait("the end of the short one", |heard| heard.tail("now").1.then_some(())).await;
    assert_eq!(group.heard.tail("now").0, b"e\n");
    std::fs::write(&gate, "").expect("written");
    group.wait("the end", |heard| heard.tail("live").1.then_some(())).await;
    assert_eq!(group.heard.tail("live").0, b"one\ntwo\n");
    let nobody = TailRequest { worker: "digits-9/x.1:0".into(), ..ask("gone", 0, true) };
    group.heard.ask_for_tail(nobody).await;
    group.wait("the end of nothing", |heard| heard.tail("gone").1.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f45_without_an_inotify_watch_left_stages_run_and_their_logs_are_followed() {
    // In a separate user namespace, root can lower the limit without affecting the host.
    let without_watches = |program: &str| {
        let mut command = Command::new("unshare");
        let script = "echo 0 >/proc/sys/user/max_inotify_watches && exec \"$0\" \"$@\"";
        command.args(["--user", "--map-root-user", "sh", "-c", script, program]);
        command
    };
    if !without_watches("true").status().is_ok_and(|status| status.success()) {
        return skip("no user namespace in which inotify could be limited");
    }
    let group = Group::start().await;
    let _agent = group.agent_by("a", without_watches(AGENT));
    let gate = group.folder.path().join("gate");
    let command = format!(
        "echo one; until [ -e {0} ]; do sleep 0.02; done; echo two; until [ -e {0}.2 ]; do sleep 0.02; done",
        gate.display()
    );
    let worker = group.worker("train", &command);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    group.heard.ask_for_tail(live(&worker.key)).await;
    let said =
        |text: &'static [u8]| move |heard: &Heard| (heard.tail("live").0 == text).then_some(());
    group.wait("the first line", said(b"one\n")).await;
    std::fs::write(&gate, "").expect("written");
    group.wait("the second line", said(b"one\ntwo\n")).await;
    std::fs::write(gate.with_extension("2"), "").expect("written");
    assert!(group.released(&worker.key).await.result.expect("a result").succeeded);
}

#[tokio::test(flavor = "multi_thread")]
async fn log_tail_is_retried_after_lost_rpc() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let gate = group.folder.path().join("gate");
    let command = format!("echo one; until [ -e {} ]; do sleep 0.02; done", gate.display());
    let worker = group.worker("train", &command);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    group.heard.lose_tails(2);
    group.heard.ask_for_tail(live(&worker.key)).await;
    group.wait("its line", |heard| (heard.tail("live").0 == b"one\n").then_some(())).await;
    std::fs::write(&gate, "").expect("written");
    group.released(&worker.key).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_tail_readers_do_not_block_log_sealing() {
    // Small enough that nothing is sealed before the end, but in total more than an unread
    // connection can buffer.
    const BYTES: usize = 7_500_000;
    const READERS: usize = 4;
    let group = Group::start().await;
    let _agent = group.agent("a");
    let gate = group.folder.path().join("gate");
    let command = format!(
        "yes 0123456789 | head -c {BYTES}; until [ -e {} ]; do sleep 0.02; done",
        gate.display()
    );
    let worker = group.worker("train", &command);
    group.heard.holds_tails.send_replace(true);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    let ticket = |n: usize| format!("reader-{n}");
    for n in 0..READERS {
        let request = TailRequest {
            ticket: ticket(n),
            project: "default".into(),
            worker: worker.key.clone(),
            follow: true,
            ..TailRequest::default()
        };
        group.heard.ask_for_tail(request).await;
    }
    group.wait("the readers", |heard| (heard.tails_begun() == READERS).then_some(())).await;
    // The readers stall for real time, in which the tails fill the connection. The coordinator cannot
    // observe that without reading.
    tokio::time::sleep(Duration::from_secs(1)).await;
    std::fs::write(&gate, "").expect("written");
    assert_eq!(group.sealed(&worker.key, Channel::Log).await.len(), BYTES);
    group.heard.holds_tails.send_replace(false);
    let all = |heard: &Heard| (0..READERS).all(|n| heard.tail(&ticket(n)).1).then_some(());
    group.wait("the end of each tail", all).await;
    assert!((0..READERS).all(|n| group.heard.tail(&ticket(n)).0.len() == BYTES));
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_serves_its_own_log_and_host_diagnostics() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    group.wait("a session", |heard| heard.hellos().pop()).await;
    let own = |ticket: &str, follow| TailRequest {
        ticket: ticket.into(),
        system: true,
        follow,
        ..TailRequest::default()
    };
    group.heard.ask_for_tail(own("now", false)).await;
    group.wait("its end", |heard| heard.tail("now").1.then_some(())).await;
    assert_eq!(group.heard.tail("now").0, b"a begins\n");
    group.heard.ask_for_tail(own("live", true)).await;
    let all = |heard: &Heard| (heard.tail("live").0 == b"a begins\n").then_some(());
    group.wait("the same, followed", all).await;
    assert!(!group.heard.tail("live").1, "it ended while the agent runs");

    group.heard.ask_for_checks("look").await;
    let report = group.wait("what it finds", |heard| heard.checked("look")).await;
    let names: Vec<&str> = report.checks.iter().map(|check| check.name.as_str()).collect();
    assert_eq!(names[..4], ["isolation", "containers", "GPUs", "python"], "{names:?}");
    assert!(report.now_ms > 0 && report.checks.iter().all(|check| !check.found.is_empty()));
}

#[tokio::test(flavor = "multi_thread")]
async fn response_to_new_leader_is_not_sent_to_old_leader() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    for (sessions, ticket) in [(1, "old"), (2, "new")] {
        group.wait("a session", |heard| (heard.hellos().len() >= sessions).then_some(())).await;
        group.heard.ask_for_checks(ticket).await;
        group.wait("its answer", |heard| heard.checked(ticket)).await;
        group.heard.forget();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn f24_worker_end_is_reported_once_its_own_log_is_durable() {
    let group = Group::start().await;
    let dir = group.state_dir("a");
    std::fs::create_dir_all(&dir).expect("made");
    std::fs::write(dir.join("hold-syncs"), "").expect("written");
    let _agent = group.agent("a");
    let loud = group.worker("loud", "echo hello");
    group.heard.want(|set| set.workers = vec![loud.clone()]).await;
    group.wait("a sync to begin", |_| dir.join("syncing").exists().then_some(())).await;
    // This worker has no output that a power failure could lose.
    let silent = group.worker("silent", "true");
    group.heard.want(|set| set.workers.push(silent.clone())).await;
    group.released(&silent.key).await;
    let told = group.heard.report(&loud.key);
    let is_open =
        |report: &WorkerReport| report.phase < Phase::Finished as i32 && report.result.is_none();
    assert!(told.as_ref().is_none_or(is_open), "told before it was durable: {told:?}");
    std::fs::remove_file(dir.join("hold-syncs")).expect("removed");
    assert!(group.released(&loud.key).await.result.expect("a result").succeeded);
    assert_eq!(group.sealed(&loud.key, Channel::Log).await, b"hello\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_log_is_sealed_while_it_is_written_and_its_spool_does_not_grow() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let gate = group.folder.path().join("gate");
    let line = "0123456789".repeat(10);
    let command = format!(
        "yes {line} | head -c 40000000; until [ -e {} ]; do sleep 0.02; done; echo end",
        gate.display()
    );
    let worker = group.worker("train", &command);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    let mut sealed_early = 0;
    group
        .wait("most of it to be sealed", |heard| {
            sealed_early = heard.sealed(&worker.key, Channel::Log)?.to;
            (sealed_early > 24_000_000).then_some(())
        })
        .await;
    assert!(group.heard.report(&worker.key).expect("told").result.is_none());
    let spool = || -> u64 {
        let dirs = runyard_runtime::WorkerDir::scan(&group.state_dir("a").join("workers"));
        let path = dirs.expect("listed")[0].path().join("spool");
        let sizes = std::fs::read_dir(path).expect("listed").flatten();
        sizes.map(|entry| entry.metadata().map_or(0, |meta| meta.len())).sum()
    };
    group.wait("the spool to be pruned", |_| (spool() < 34_000_000).then_some(())).await;
    std::fs::write(&gate, "").expect("written");
    let done = group.released(&worker.key).await;
    let log = group.sealed(&worker.key, Channel::Log).await;
    assert_eq!((log.len(), done.log_end), (40_000_004, 40_000_004));
    let whole = format!("{line}\n");
    let lines = log[..40_000_000].chunks_exact(whole.len());
    assert!(lines.clone().all(|chunk| chunk == whole.as_bytes()), "bytes were changed");
    assert!(log.ends_with(b"end\n"));
}
