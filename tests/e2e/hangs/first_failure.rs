//! Tests that a failed gang shows the error of the rank that failed first.

use super::*;

#[test]
fn cause_is_shown_although_its_victim_exits_first() {
    let cluster = HaCluster::start(BINARY, 1, 2);
    let folder = repository(&cluster, "raises", "run: python3 -S plain.py raise, nodes: 2");
    let summary = cluster.cli(&folder, &["run"]).exits(1).stderr;
    let node = nodes(&attempts(&cluster, "raises-1")[0])[1].to_owned();
    let heading = format!("raises-1/train.1:1 on {node} failed first");
    for text in [summary, output(&cluster, &["why", "raises-1"])] {
        let (_, error) = text.split_once(&heading).unwrap_or_else(|| panic!("{text}"));
        assert!(error.contains("ValueError: bad batch") && !error.contains("reset"), "{text}");
    }
    wait_output(&cluster, &["logs", "raises-1", "--no-follow"], "Connection reset by peer");
}
