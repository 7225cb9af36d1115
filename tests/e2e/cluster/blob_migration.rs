//! Tests growing a single coordinator with a private blob directory, as created by `server init`
//! and `server`, into a cluster.

use runyard_harness::{HaCluster, HaClusterOptions, wait_for, write_files};

use super::{BINARY, OVER, find};

/// A pipeline that finishes when the test releases it, leaving an output and a log.
const MAKES: &str = r#"version: 3
name: makes
stages:
  make:
    run: |
      echo begun
      while [ ! -e hold/go ]; do sleep 0.1; done
      mkdir out
      echo "it was made" > out/word
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { made: out }
"#;

/// Follows the guide: nothing is stopped and nothing is moved by hand.
#[test]
#[ignore = "long: a migration of the store and two new coordinators"]
fn single_coordinator_migrates_blobs_and_grows_to_three_without_data_loss() {
    let surroundings = HaClusterOptions { own_blobs: true, ..HaClusterOptions::default() };
    let mut group = HaCluster::start_in(surroundings, BINARY, 1, 1);
    // Explicitly assigned ports stay the same when the coordinator restarts itself.
    group.kill("c1");
    group.begin("c1");
    let (hold, root) = (group.hold(), group.root().to_owned());
    let [before, during] = ["before", "during"].map(|name| group.folder(name));
    let at_once = MAKES.replace("[ ! -e hold/go ]", "false");
    for (folder, pipeline) in [(&before, at_once.as_str()), (&during, MAKES)] {
        write_files(folder, &[("runyard.yaml", &hold.named_in(pipeline))]);
    }
    let first = group.submit(&before);
    group.wait_state(&first, "succeeded");
    let second = group.submit(&during);
    group.wait_state(&second, "running");

    let refused = group.cli(&root, &["cluster", "add", "b"]).exits(6);
    assert!(refused.stderr.contains("runyard cluster move-blobs DIR"), "{refused}");
    let mistyped = root.join("bolbs").join("runyard").display().to_string();
    let refused = group.cli(&root, &["cluster", "move-blobs", &mistyped]).exits(6);
    assert!(refused.stderr.contains("bolbs"), "{refused}");
    assert!(!root.join("bolbs").exists(), "nothing is made there");
    let shared = root.join("blobs").display().to_string();
    let moved = group.cli(&root, &["cluster", "move-blobs", &shared]).exits(0);
    let left = group.home("c1").join("blobs.moved");
    assert!(moved.stderr.contains(&left.display().to_string()), "{moved}");
    fs_err::remove_dir_all(left).expect("it says that this can go");
    group.meet("c1");
    group.add("c2");
    group.add("c3");
    group.wait_voters(3);

    group.kill("c1");
    hold.release();
    for run in [&first, &second] {
        let run = group.wait_state(run, "succeeded");
        let attempts = run["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
        assert_eq!(attempts, Some(1), "nothing was started again: {run}");
    }
    for run in [&first, &second] {
        wait_for("its log", OVER, || {
            let said = group.cli(&root, &["logs", run, "--no-follow"]);
            if said.stdout.contains("begun") { Ok(()) } else { Err(said.to_string()) }
        });
        let place = group.folder("place");
        group.cli(&place, &["artifacts", "get", &format!("{run}/make"), "--into", run]).exits(0);
        let word = find(&place.join(run), "word").expect("the output");
        assert_eq!(fs_err::read_to_string(word).expect("read"), "it was made\n");
    }

    // The first coordinator finds the moved blobs without being reconfigured.
    group.begin("c1");
    group.wait_in_step();
}
