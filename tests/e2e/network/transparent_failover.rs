//! F12, F13: tests that users of running work do not notice the loss of a leader.

use std::net::SocketAddr;
use std::time::Duration;

use nix::sys::signal::Signal;
use runyard_harness::{
    HaCluster, HaClusterOptions, SERVED, http_get, scored_model_pipeline, scored_model_rows,
    wait_for, with_network, write_files,
};
use tokio_util::sync::CancellationToken;

use super::{BINARY, LONG, OVER, done_in_one_go, hosts, no_gap, repository, wait_ready};

const PORT: u16 = 8_080;
/// Flags for each agent. Each runs on its own host.
const OFFER: [&str; 6] = ["--simulate-gpus", "1", "--cpus", "2", "--gateway", "0.0.0.0:8080"];

/// Takes the leader down in the given way, waits for a new one, and restores the old one.
fn lose_leader(group: &mut HaCluster, way: &str) {
    let lost = group.leader();
    match way {
        "kill" => group.kill(&lost),
        "stop" => group.signal(&lost, Signal::SIGSTOP),
        _ => {
            let others = hosts(group).into_iter().filter(|host| *host != lost);
            others.for_each(|other| group.network().cut(&lost, &other));
        }
    }
    wait_for("another leader", OVER, || match group.leader() {
        // The other coordinators may still report the old leader.
        same if same == lost => Err(same),
        _ => Ok(()),
    });
    match way {
        "kill" => group.begin(&lost),
        "stop" => group.signal(&lost, Signal::SIGCONT),
        _ => group.network().heal(),
    }
    group.wait_in_step();
}

#[test]
fn f12_f13_leader_loss_does_not_interrupt_model_serving_or_log_following() {
    with_network(|network| {
        let offer = OFFER.map(str::to_owned).to_vec();
        let surroundings =
            HaClusterOptions { network: Some(network), offer, ..HaClusterOptions::default() };
        let mut group = HaCluster::start_in(surroundings, BINARY, 3, 1);
        let public = format!("{SERVED}      public: true\n");
        let served = repository(&group, "served", &scored_model_pipeline("served", &public));
        write_files(&served, &[("rows.csv", &scored_model_rows())]);
        group.cli(&served, &["run", "--wait"]).exits(0);
        let run = group.submit(&repository(&group, "long", LONG));
        group.wait_state(&run, "running");
        let follower = group.cli_begun(group.root(), &["logs", &run, "--follow"]);

        let gateway = SocketAddr::new(group.network().address("node-1"), PORT);
        let over = CancellationToken::new();
        std::thread::scope(|scope| {
            let asks = scope.spawn(|| {
                let mut asked = 0;
                while !over.is_cancelled() {
                    let (status, _) = http_get(gateway, "/served/rows.csv");
                    assert_eq!(status, 200, "request {asked}");
                    asked += 1;
                    std::thread::sleep(Duration::from_millis(50));
                }
                asked
            });
            // Stop the request thread even if the test fails, because the scope waits for it.
            let lasts = over.clone().drop_guard();
            ["kill", "stop", "cut"].into_iter().for_each(|way| lose_leader(&mut group, way));
            wait_ready(&group);
            drop(lasts);
            println!("{} requests were answered", asks.join().expect("each by the model"));
        });

        group.hold().release();
        done_in_one_go(&group, &run);
        let followed = follower.wait_with_output();
        no_gap(&String::from_utf8_lossy(&followed.stdout));
    });
}
