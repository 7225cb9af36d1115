//! Follows a repository's releases through a rollback, with training that is not repeatable.

use std::time::Duration;

use runyard_harness::{COORDINATOR, Cluster, skip_without, wait_for};

use super::git_repo::{GitRepo, ended};

const PIPELINE: &str = r#"version: 3
name: app
triggers: { push: {} }
defaults: { resources: { cpu: 0.1 }, retry: 0 }
stages:
  train: { run: python3 -S train.py, outputs: { model: { path: out, type: model } } }
  eval: { run: sh eval.sh, evaluates: { model: train.model }, results: rows.csv }
  gate:
    gate:
      results: eval
      checks: { accuracy: { metric: correct, min: 0.5 } }
      promote: { model: train.model, to: m@champion }
  serve:
    needs: gate
    deploy:
      name: shop
      model: m@champion
      run: exec python3 -S -m http.server "$PORT" --bind "$HOST"
      rollout: { steps: [100%], hold: 1s }
"#;
const TRAIN: &str =
    "import os, layers\nos.mkdir('out')\nopen('out/weights', 'wb').write(os.urandom(8))\n";
const EVAL: &str = "(echo id,correct; seq 200 | sed 's/$/,1/') > rows.csv\n";
const SET_ALIAS: &str = r#"import os, urllib.request as http
url = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/registered-models/alias"
body = b'{"name": "m", "alias": "champion", "version": "2"}'
http.urlopen(http.Request(url, body, {"content-type": "application/json"}))
"#;

/// Waits until a command prints `text`, however its lines are wrapped.
fn wait_for_output(cluster: &Cluster, command: &[&str], text: &str) {
    wait_for(text, Duration::from_secs(60), || {
        let output = cluster.cli(cluster.root(), command).to_string();
        let unwrapped = Vec::from_iter(output.split_whitespace()).join(" ");
        if unwrapped.contains(text) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn rollback_holds_through_collection_and_a_restart_until_the_fix_is_approved() {
    if skip_without(&["git", "python3"]) {
        return;
    }
    let mut cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).gateway().start();
    let repo = GitRepo::new(&cluster, "app");
    let files = [("runyard.yaml", PIPELINE), ("eval.sh", EVAL), ("layers.py", "")];
    let script = [b"# coding: latin-1\n# caf\xe9\r\n", TRAIN.as_bytes()].concat();
    fs_err::write(repo.work.join("train.py"), script).expect("a script");
    let good_commit = repo.commit("first", &files);
    repo.push("main");
    ended(&cluster, &repo.add(&cluster, &[]).run(), "succeeded");
    let faulty = repo.publish(&cluster, "main", &[("layers.py", "WIDTH = 0\n")]).run();
    ended(&cluster, &faulty, "succeeded");

    let rollback = cluster.cli(cluster.root(), &["rollback", "shop"]).exits(0).to_string();
    assert!(rollback.contains("m@1") && rollback.contains(&good_commit[..7]), "{rollback}");
    cluster.cli(cluster.root(), &["storage", "gc", "--grace", "0"]).exits(0);
    cluster.kill(COORDINATOR);
    cluster.start(COORDINATOR);

    // A new file trains again, so the weights are not the ones that were rolled back.
    let unrelated = repo.publish(&cluster, "main", &[("notes.txt", "words\n")]).run();
    wait_for_output(&cluster, &["why", &unrelated], "runyard approve");

    let fix = repo.publish(&cluster, "main", &[("layers.py", SET_ALIAS)]).run();
    wait_for_output(&cluster, &["why", &fix], "runyard approve");
    cluster.cli(cluster.root(), &["approve", &fix, "--reason", "fixed"]).exits(0);
    ended(&cluster, &fix, "succeeded");
    assert_eq!(ended(&cluster, &unrelated, "cancelled")["outcome"], "superseded");
    wait_for_output(&cluster, &["describe", &fix], "m@champion was not moved");

    let history = cluster.cli(cluster.root(), &["releases", "shop", "-o", "json"]).exits(0).json();
    let releases = history["items"].as_array().expect("releases");
    let states = Vec::from_iter(releases.iter().map(|release| &release["state"]));
    assert_eq!(states, ["live", "superseded", "rolled_back", "replaced"]);

    repo.git(&["checkout", &good_commit]);
    let older = cluster.cli(&repo.work, &["run", "--detach", "--release"]).exits(0).stdout;
    wait_for_output(&cluster, &["why", older.trim()], "which has the newer commit");
    cluster.stop();
}

#[test]
fn pin_holds_through_a_restart_until_it_is_removed() {
    if skip_without(&["git", "python3"]) {
        return;
    }
    let mut cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).gateway().start();
    let repo = GitRepo::new(&cluster, "app");
    repo.commit(
        "first",
        &[("runyard.yaml", PIPELINE), ("eval.sh", EVAL), ("train.py", TRAIN), ("layers.py", "")],
    );
    repo.push("main");
    ended(&cluster, &repo.add(&cluster, &[]).run(), "succeeded");
    let faulty = repo.publish(&cluster, "main", &[("layers.py", "WIDTH=0\n")]).run();
    ended(&cluster, &faulty, "succeeded");
    let says = |cluster: &Cluster, args: &[&str], text: &str| {
        let output = cluster.cli(cluster.root(), args).exits(0).to_string();
        assert!(output.contains(text), "{output}");
    };

    says(&cluster, &["rollback", "shop"], "shop is pinned");
    let formatted = repo.publish(&cluster, "main", &[("layers.py", "WIDTH = 0\n")]).run();
    wait_for_output(
        &cluster,
        &["why", &formatted],
        "runyard run --from eval --reuse app-1 --release",
    );
    cluster.cli(cluster.root(), &["storage", "gc", "--grace", "0"]).exits(0);
    cluster.kill(COORDINATOR);
    cluster.start(COORDINATOR);
    says(&cluster, &["unpin", "shop", "--dry-run"], "will go out");
    says(&cluster, &["deploy", "ls"], "pinned");

    says(&cluster, &["unpin", "shop"], &formatted);
    ended(&cluster, &formatted, "succeeded");
    cluster.cli(cluster.root(), &["rollback", "m"]).exits(5);
    says(&cluster, &["rollback", "m@champion"], "from version 3 to 1");
    cluster.stop();
}
