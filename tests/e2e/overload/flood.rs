//! A39: tests one project flooding the cluster with logs, metrics and artifacts.

use runyard_harness::exclusive_host;

use super::*;

/// A pipeline that produces hundreds of megabytes each of logs, metrics and artifacts until it is
/// cancelled.
const LOUD: &str = r#"version: 3
name: loud
defaults: { resources: { cpu: 0.5 } }
stages:
  logs: { run: "while true; do head -c 30000000 /dev/urandom | base64; done" }
  metrics:
    run: |
      { yes '{"loss": 0.25, "accuracy": 0.5, "step": 7}' || true; } | head -c 60000000 >> "$RUNYARD_METRICS"
      while true; do sleep 1; done
  bytes:
    run: mkdir out; head -c 200000000 /dev/urandom > out/noise
    outputs: { noise: out }
    matrix: { axes: { n: [1, 2] } }
"#;
/// A pipeline that prints ten lines a second until it is released.
const CALM: &str = r#"version: 3
name: calm
defaults: { resources: { cpu: 0.5 } }
stages:
  count:
    run: |
      i=0
      while [ ! -e hold/go ]; do i=$((i+1)); echo "line $i"; sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;
const SHORT: &str = "version: 3\nname: short\nstages:\n  say: { run: echo hello, cache: false }\n";
/// Far longer than a call takes without a flood, but shorter than a user would wait.
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);

#[test]
#[ignore = "long: floods a cluster with hundreds of MiB"]
fn a39_project_flooding_logs_metrics_and_blobs_does_not_block_others() {
    let _host = exclusive_host();
    let cluster = Cluster::builder(BINARY).agents(2).start();
    let (loud, calm, short) =
        (cluster.folder("loud"), cluster.folder("calm"), cluster.folder("short"));
    write_files(&calm, &[("runyard.yaml", &cluster.hold().named_in(CALM))]);
    write_files(&short, &[("runyard.yaml", SHORT)]);
    write_files(&loud, &[("runyard.yaml", LOUD)]);
    let noise = |name: &str| {
        let from = fs_err::File::open("/dev/urandom").expect("it is there");
        let mut to = fs_err::File::create(loud.join(name)).expect("made");
        std::io::copy(&mut std::io::Read::take(from, 100 << 20), &mut to).expect("written");
    };
    noise("first");
    let run = cluster.cli(&calm, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let flood = ["run", "-d", "--project", "loud"];
    let flooding = cluster.cli(&loud, &flood).exits(0).stdout.trim().to_owned();
    noise("second");
    let sending = cluster.cli_begun(&loud, &flood);
    wait_for("the first line", OVER, || {
        let log = cluster.cli(&calm, &["logs", &run, "--no-follow"]);
        if log.stdout.contains("line 1") { Ok(()) } else { Err(log.to_string()) }
    });

    let (begun, mut slowest, mut calls) = (Instant::now(), Duration::ZERO, 0);
    let mut call = |folder: &std::path::Path, args: &[&str]| {
        let begun = Instant::now();
        let said = cluster.cli(folder, args).exits(0);
        let took = begun.elapsed();
        slowest = slowest.max(took);
        assert!(took < scaled_timeout(ANSWERED_WITHIN), "{args:?} took {took:?}");
        calls += 1;
        said
    };
    let mut lines = 0;
    while begun.elapsed() < Duration::from_secs(15) {
        // New output from the quiet project is readable promptly.
        lines = wait_for("its log to go on", ANSWERED_WITHIN, || {
            let now = call(&calm, &["logs", &run, "--no-follow"]).stdout.lines().count();
            if now > lines { Ok(now) } else { Err(format!("it stands still at {now} lines")) }
        });
        call(&short, &["run", "-d"]);
        call(&short, &["ps", "--all"]);
    }
    eprintln!("{calls} calls, the slowest took {slowest:?}; {lines} lines");
    let told = cluster.cli(&loud, &["quota", "ls", "-o", "json"]).exits(0).json();
    let used = |name: &str| {
        let items = told["items"].as_array().into_iter().flatten();
        let own = items.filter(|quota| quota["name"] == name);
        own.filter_map(|quota| quota["stored_bytes_used"].as_u64()).sum::<u64>()
    };
    assert!(used("loud") > 100 << 20 && used("default") < 10 << 20, "{told}");

    // Once the project is over its quota, its runs continue but it cannot store anything new.
    let sent = sending.wait_with_output();
    assert!(sent.status.success(), "{}", String::from_utf8_lossy(&sent.stderr));
    cluster.cli(&loud, &["quota", "set", "loud", "--stored", "50MB"]).exits(0);
    noise("third");
    let refused = cluster.cli(&loud, &flood);
    assert_ne!(refused.code, Some(0), "{refused}");
    for part in ["project loud has", "its quota is 50 MB", "ask admin", "runyard quota set loud"] {
        assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
    }
    wait_for("those who may read it to be told", OVER, || {
        let events = ["events", "--project", "loud", "-o", "json"];
        let said = cluster.cli(&loud, &events).exits(0).stdout;
        if said.contains("quota.filled") { Ok(()) } else { Err(said) }
    });
    let listed = cluster.cli(&loud, &["quota", "ls"]).exits(0);
    assert!(listed.stdout.contains("(full)"), "{listed}");
    let state = cluster.cli(&loud, &["describe", &flooding, "--project", "loud", "-o", "json"]);
    assert_eq!(state.exits(0).json()["state"], "running");
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
    for flooding in [flooding, String::from_utf8_lossy(&sent.stdout).trim().to_owned()] {
        cluster.cli(&loud, &["cancel", &flooding, "--project", "loud"]).exits(0);
    }
}
