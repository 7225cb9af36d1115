//! Tests many workers that write large numbers of short lines concurrently.

use std::io::{BufRead as _, BufReader};
use std::process::Command;

use runyard_harness::{Cluster, exclusive_host, skip};

use super::{BINARY, OVER, repository, submit, wait_running};

const WORKERS: usize = 8;
/// Lines per worker. With [`REST_BYTES`] each, they exceed the 8 MiB that are sealed at a time.
const LINES: usize = 100_000;
/// The length of the padding after each line's number.
const REST_BYTES: usize = 90;

const PIPELINE: &str = r#"version: 3
name: many
stages:
  work:
    run: |
      while [ ! -e hold/go ]; do sleep 0.1; done
      i=0
      while [ $i -lt LINES ]; do i=$((i+1)); echo "$RUNYARD_MATRIX_N $i REST"; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    matrix: { axes: { n: [0, 1, 2, 3, 4, 5, 6, 7] } }
    resources: { cpu: 0.1 }
"#;

/// Fetches `path` as a browser would. Returns `None` if curl is not installed.
fn page(cluster: &Cluster, path: &str) -> Option<String> {
    let token = fs_err::read_to_string(cluster.coordinator_dir().join("admin.token"));
    let bearer = format!("authorization: Bearer {}", token.expect("a token").trim());
    let url = format!("https://{}/{path}", cluster.address());
    let mut curl = Command::new("curl");
    let said = curl.args(["-sS", "--fail", "--insecure", "-H", &bearer, &url]).output().ok()?;
    assert!(said.status.success(), "{url}: {}", String::from_utf8_lossy(&said.stderr));
    Some(String::from_utf8(said.stdout).expect("text"))
}

#[test]
fn lines_of_concurrent_workers_are_read_in_order() {
    write_and_follow(1_000);
}

#[test]
#[ignore = "long: 800,000 lines"]
fn f36_logs_of_eight_concurrent_writers_are_ordered_and_tail_skips_the_rest() {
    let _host = exclusive_host();
    let (cluster, run) = write_and_follow(LINES);
    let Some(told) = page(&cluster, &format!("api/v1/logs/{run}/work%5B7%5D?tail=5000")) else {
        return skip("no curl: what the page is sent is not looked at");
    };
    assert!(told.contains(last_lines(LINES, 1).trim_end()), "its end is missing");
    // The response is usually a seventh of the log: the part that was sealed last.
    assert!(told.len() < LINES * REST_BYTES, "all of it: {} bytes", told.len());
}

/// Has all workers write this many lines, and checks the followed log and its tail. Returns the cluster and the run.
fn write_and_follow(lines: usize) -> (Cluster, String) {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let (hold, rest) = (cluster.hold(), ".".repeat(REST_BYTES));
    let pipeline = PIPELINE.replace("LINES", &lines.to_string()).replace("REST", &rest);
    let run = submit(&cluster, &repository(&cluster, "many", &hold.named_in(&pipeline)));
    wait_running(&cluster, &run, "work", WORKERS);
    let mut reader = cluster.cli_begun(cluster.root(), &["logs", &run]);
    hold.release();
    let mut seen = [0; WORKERS];
    for line in BufReader::new(reader.stdout.take().expect("piped")).lines() {
        let line = line.expect("text");
        let (name, said) = line.split_once(" │ ").expect("each line names its worker");
        let worker = (0..WORKERS).find(|n| name.trim_end() == format!("work[{n}]"));
        let worker = worker.unwrap_or_else(|| panic!("nobody's: {line}"));
        seen[worker] += 1;
        assert_eq!(said, format!("{worker} {} {rest}", seen[worker]), "a gap, or out of order");
    }
    // The reader exits when every log is completely stored.
    let said = reader.wait_with_output();
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    assert_eq!(seen, [lines; WORKERS]);
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");

    let task = format!("{run}/work[7]");
    let tail = cluster.cli(cluster.root(), &["logs", &task, "--tail", "3", "--no-follow"]);
    assert_eq!(tail.exits(0).stdout, last_lines(lines, 3));
    (cluster, run)
}

/// Returns the last `count` of the `lines` lines that the last worker writes.
fn last_lines(lines: usize, count: usize) -> String {
    let rest = ".".repeat(REST_BYTES);
    (lines - count + 1..=lines).map(|number| format!("7 {number} {rest}\n")).collect()
}
