//! F26, F27: tests an agent that is frozen for a minute, and nodes that are partitioned until their
//! work has moved elsewhere.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use runyard_harness::{HaCluster, HaClusterOptions, wait_for, with_network};
use serde_json::Value;

use super::{BINARY, LONG, OVER, done_in_one_go, nodes, repository, wait_ready};

/// How much longer than the agent's pause a node may be unreachable before it is lost.
const LOST_MARGIN: Duration = Duration::from_secs(10);
/// How soon after the agent resumes its work must be reported as running. This takes two seconds on
/// an idle machine.
const ADOPTED: Duration = Duration::from_secs(10);

/// The first attempt of each task waits for its own signal file; later attempts do not.
const AWAY: &str = r#"version: 3
name: away
stages:
  work:
    run: |
      n=2
      case "$RUNYARD_ATTEMPT" in
        *.1) n=1; echo begun; while [ ! -e "hold/end-$RUNYARD_MATRIX_N" ]; do sleep 0.1; done ;;
      esac
      echo "{\"attempt\": $n}" >> "$RUNYARD_METRICS"
      mkdir out
      head -c "$n" /dev/zero > out/bytes
      echo ended
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { made: out }
    matrix: { axes: { n: [0, 1] } }
    resources: { gpu: 1 }
"#;

fn tasks(run: &Value) -> &[Value] {
    run["stages"][0]["tasks"].as_array().map_or(&[], Vec::as_slice)
}

fn described(group: &HaCluster, run: &str) -> Result<Value, String> {
    let said = group.cli(group.root(), &["describe", run, "-o", "json"]);
    if said.code == Some(0) { Ok(said.json()) } else { Err(said.to_string()) }
}

/// Waits until all tasks of a run are in `state`, and returns the run's description.
#[track_caller]
fn wait_tasks(group: &HaCluster, run: &str, state: &str, patience: Duration) -> Value {
    wait_for(&format!("the tasks of {run} to be {state}"), patience, || {
        let now = described(group, run)?;
        let (all, are_so) = (tasks(&now), |task: &Value| task["state"] == state);
        if !all.is_empty() && all.iter().all(are_so) { Ok(now) } else { Err(now.to_string()) }
    })
}

/// Returns the node of a task's first attempt.
fn node_of(task: &Value) -> String {
    task["attempts"][0]["workers"][0]["node"].as_str().expect("a node").to_owned()
}

#[test]
#[ignore = "long: the state's `lost_nodes` tests and the agent's `survival` tests cover it"]
fn briefly_paused_agent_keeps_its_work_and_lost_nodes_are_fenced() {
    pause_one_agent_and_cut_off_two(Duration::from_secs(5));
}

#[test]
#[ignore = "long: pauses an agent for a minute"]
fn f26_f27_agent_paused_for_a_minute_keeps_its_work_and_lost_nodes_are_fenced() {
    pause_one_agent_and_cut_off_two(Duration::from_secs(60));
}

/// Freezes one agent for at least `pause`, and partitions two nodes until their work has been done
/// elsewhere.
fn pause_one_agent_and_cut_off_two(pause: Duration) {
    with_network(|network| {
        let lost_after = format!("{}s", (pause + LOST_MARGIN).as_secs());
        let timeouts =
            [("RUNYARD_NODE_UNREACHABLE_AFTER", "5s"), ("RUNYARD_NODE_LOST_AFTER", &lost_after)];
        let coordinators_env =
            timeouts.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let surroundings = HaClusterOptions {
            network: Some(network),
            coordinators_env,
            ..HaClusterOptions::default()
        };
        let mut group = HaCluster::start_in(surroundings, BINARY, 1, 4);
        let stays = group.submit(&repository(&group, "long", LONG));
        let leaves = group.submit(&repository(&group, "away", AWAY));
        let still = node_of(&tasks(&wait_tasks(&group, &stays, "running", OVER))[0]);
        let away = wait_tasks(&group, &leaves, "running", OVER);
        let [ends, runs] = [0, 1].map(|n| node_of(&tasks(&away)[n]));

        // Freeze one agent and partition two nodes. The work on one of the two finishes in the
        // meantime.
        let begun = Instant::now();
        group.signal(&still, Signal::SIGSTOP);
        [&ends, &runs].into_iter().for_each(|node| group.network().cut("c1", node));
        fs_err::write(group.hold().named_in("HOLD/end-0"), "").expect("written");
        wait_for("the three to be missed", OVER, || {
            let nodes = nodes(&group)?;
            let missed = nodes.iter().filter(|(_, liveness)| liveness == "unreachable").count();
            if missed == 3 { Ok(()) } else { Err(format!("{nodes:?}")) }
        });
        // Real time is the input: the agent is frozen for at least `pause`.
        std::thread::sleep(pause.saturating_sub(begun.elapsed()));
        group.signal(&still, Signal::SIGCONT);
        let back = Instant::now();
        wait_tasks(&group, &stays, "running", ADOPTED);
        println!("its work was known to go on after {:?}", back.elapsed());
        group.hold().release();
        done_in_one_go(&group, &stays);

        wait_tasks(&group, &leaves, "succeeded", OVER);
        assert_eq!(group.shims(&runs), 1, "nobody could ask it to stop");
        group.network().heal();
        wait_ready(&group);
        let over = wait_for("nothing to be left of the first attempts", OVER, || {
            let now = described(&group, &leaves)?;
            let is_gone = |task: &Value| task["attempts"][0]["released"] == true;
            match group.shims(&ends) + group.shims(&runs) {
                0 if tasks(&now).iter().all(is_gone) => Ok(now),
                left => Err(format!("{left} shims: {now}")),
            }
        });
        for (task, wrote) in tasks(&over).iter().zip(["begun\nended\n", "begun\n"]) {
            let attempts = task["attempts"].as_array().expect("attempts");
            assert_eq!((&task["state"], attempts.len()), (&"succeeded".into(), 2), "{over}");
            assert_eq!(attempts[0]["outcome"], "error", "whatever it came to: {over}");
            let why = attempts[0]["reason"].as_str().unwrap_or_default();
            assert!(why.contains("replaced by a new attempt"), "{over}");
            assert_eq!(task["outputs"][0]["bytes"], 2, "the second attempt's: {over}");
            assert_eq!(task["metrics"]["attempt"].as_f64(), Some(2.0), "{over}");
            // The first attempt keeps its own log, which shows how far it got.
            let log = ["logs", task["key"].as_str().expect("a name"), "--attempt=1", "--no-follow"];
            wait_for("the log of the first attempt", OVER, || {
                let said = group.cli(group.root(), &log);
                if said.stdout == wrote { Ok(()) } else { Err(said.to_string()) }
            });
        }
    });
}
