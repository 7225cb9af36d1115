//! Tests that an archived run is reported as before, even after the read model is deleted.

use std::path::Path;
use std::time::Duration;

use runyard_harness::{HaCluster, exclusive_host, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(180);

const STORY: &str = r#"version: 3
name: story
stages:
  work:
    run: |
      echo "once upon a time"
      echo '{"step": 1, "loss": 0.5}' >> "$RUNYARD_METRICS"
      echo '{"step": 2, "loss": 0.25}' >> "$RUNYARD_METRICS"
      mkdir out
      echo "the end" > out/word
    outputs: { told: out }
  check:
    needs: work
    run: echo "not so" && exit 3
"#;

/// Returns a pipeline of tasks that finish immediately, more of them than the replicated state
/// retains.
fn filler() -> String {
    let numbers: Vec<String> = (0..2_700).map(|n| n.to_string()).collect();
    let stage = |name: &str| {
        format!(
            "  {name}: {{ run: 'true', if: 'false', matrix: {{ axes: {{ n: [{}] }} }} }}\n",
            numbers.join(", ")
        )
    };
    format!("version: 3\nname: filler\nstages:\n{}{}", stage("a"), stage("b"))
}

fn submit(group: &HaCluster, folder: &Path, state: &str) -> String {
    let run = group.cli(folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    wait_for(&format!("{run} to be {state}"), OVER, || {
        let said = group.cli(group.root(), &["ps", "--all", "-o", "json"]);
        let items = said.json()["items"].as_array().cloned().unwrap_or_default();
        let is = |item: &serde_json::Value| item["name"] == *run && item["state"] == state;
        if items.iter().any(is) { Ok(()) } else { Err(said.to_string()) }
    });
    run
}

/// Returns the output of each command that reports on `run`, paired with the command line.
fn told(group: &HaCluster, run: &str) -> Vec<(String, String)> {
    let (work, output) = (format!("{run}/work"), format!("{run}/work:told"));
    let calls: [&[&str]; 8] = [
        &["describe", run, "-o", "json"],
        &["logs", run],
        &["logs", &work],
        &["why", run, "-o", "json"],
        &["metrics", run, "-o", "json"],
        &["artifacts", "ls", run, "-o", "json"],
        &["events", run, "-o", "jsonl"],
        &["artifacts", "get", &output, "--into", "got"],
    ];
    let mut all = Vec::new();
    for call in calls {
        // Any exit code is accepted: `why` exits nonzero for a failed run.
        let said = wait_for(&format!("{call:?}"), OVER, || {
            let said = group.cli(group.root(), call);
            if said.stderr.contains("read model") { Err(said.to_string()) } else { Ok(said) }
        });
        all.push((said.call.clone(), format!("{:?}\n{}", said.code, said.stdout)));
    }
    let word =
        fs_err::read_to_string(group.root().join("got/work/told/word")).expect("the artifact");
    assert_eq!(word, "the end\n");
    fs_err::remove_dir_all(group.root().join("got")).expect("removed");
    all
}

#[test]
#[ignore = "long: archives 5,400 tasks"]
fn archived_run_is_reported_the_same_as_before_archiving() {
    let _host = exclusive_host();
    let mut group = HaCluster::start(BINARY, 1, 1);
    let (story, filled) = (group.folder("story"), group.folder("filler"));
    write_files(&story, &[("runyard.yaml", STORY)]);
    write_files(&filled, &[("runyard.yaml", &filler())]);
    let run = submit(&group, &story, "failed");
    let live = told(&group, &run);
    assert!(live.iter().any(|(_, said)| said.contains("once upon a time")), "{live:#?}");
    assert!(live.iter().any(|(_, said)| said.contains("0.25")), "{live:#?}");

    submit(&group, &filled, "succeeded");
    // A project's latest run is never archived, so submit another.
    submit(&group, &story, "failed");
    wait_for("the run to leave the state", OVER, || {
        let said = group.cli(group.root(), &["backup", "save", "state", "-o", "json"]).exits(0);
        if said.json()["runs"] == 1 { Ok(()) } else { Err(said.to_string()) }
    });
    assert_eq!(told(&group, &run), live);
    group.cli(group.root(), &["label", &run, "--title", "first draft", "--tag", "old"]).exits(0);
    let lists: [&[&str]; 3] = [&["ps", "-a"], &["ps", "--where", "tags = old"], &["compare", &run]];
    for call in lists {
        let output = group.cli(group.root(), call).exits(0);
        assert!(output.stdout.contains("first draft"), "{output}");
    }
    group.cli(group.root(), &["label", &run, "--title", "", "--remove-tag", "old"]).exits(0);

    // An archived run is immutable: a retry creates a new run and does not repeat the stages that
    // succeeded.
    let again = group.cli(group.root(), &["retry", &run]).exits(0).stdout.trim().to_owned();
    assert_ne!(again, run);
    let anew = group.wait_state(&again, "failed");
    assert_eq!((&anew["again"], &anew["principal"]), (&run.as_str().into(), &"admin".into()));
    let cached = |stage: usize| anew["stages"][stage]["tasks"][0]["cached"].clone();
    assert_eq!((cached(0), cached(1)), (true.into(), false.into()), "{anew:#}");

    // Retrying one stage creates a run of that stage and its dependents. Upstream results come from
    // the cache.
    let stage = format!("{run}/check");
    let part = group.cli(group.root(), &["retry", &stage]).exits(0).stdout.trim().to_owned();
    assert!(part != run && part != again, "{part}");
    let anew = group.wait_state(&part, "failed");
    let stages: Vec<_> =
        anew["stages"].as_array().into_iter().flatten().map(|stage| &stage["name"]).collect();
    assert!(stages == ["check"] && anew["again"] == *run, "{anew:#}");
    group.cli(group.root(), &["retry", &format!("{run}/nothing")]).exits(5);

    // Deleting the read model loses no data; it only has to be rebuilt.
    group.kill("c1");
    fs_err::remove_dir_all(group.root().join("home/c1/read-model")).expect("deleted");
    group.begin("c1");
    group.wait_voters(1);
    assert_eq!(told(&group, &run), live);
    let uid = serde_json::from_str::<serde_json::Value>(live[0].1.split_once('\n').expect("two").1);
    let uid = uid.expect("JSON")["uid"].as_str().expect("a uid").to_owned();
    assert_eq!(
        group.cli(group.root(), &["describe", &uid, "-o", "json"]).exits(0).json()["name"],
        *run
    );
    let all = group.cli(group.root(), &["ps", "--all"]).exits(0);
    assert!(all.stdout.contains(&run), "{all}");

    // A deleted run stays deleted, even after the read model is rebuilt from the archive.
    group.cli(group.root(), &["rm", &run]).exits(0);
    for is_anew in [false, true] {
        if is_anew {
            group.kill("c1");
            fs_err::remove_dir_all(group.root().join("home/c1/read-model")).expect("deleted");
            group.begin("c1");
            group.wait_voters(1);
        }
        wait_for("the run to be gone", OVER, || {
            let all = group.cli(group.root(), &["ps", "--all", "-q"]);
            let names: Vec<&str> = all.stdout.lines().collect();
            let is_gone = names.contains(&again.as_str()) && !names.contains(&run.as_str());
            if is_gone { Ok(()) } else { Err(all.to_string()) }
        });
        group.cli(group.root(), &["describe", &run]).exits(5);
        group.cli(group.root(), &["describe", &uid]).exits(5);
    }
    let events = group.cli(group.root(), &["events", &run, "-o", "jsonl"]).exits(0);
    assert!(events.stdout.contains("deleted by admin"), "{events}");
    assert_eq!(events.stdout.lines().count(), 1, "that is all that is left of it: {events}");
}
