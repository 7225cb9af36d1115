//! Runs the example that tunes, gates and deploys, with the commands in its README.

use std::path::Path;

use runyard_harness::{Cluster, exclusive_host, http_get, skip};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const README: &str = include_str!("../../examples/tune/README.md");

#[test]
#[ignore = "long: installs Python packages and runs a sweep"]
fn tuning_example_serves_its_best_trial_as_its_readme_says() {
    let _host = exclusive_host();
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/tune");
    let cluster = Cluster::builder(BINARY)
        .agents(1)
        .cpu_milli(2_000)
        .gateway()
        .environments_in(crate::target_tmpdir())
        .start();
    let commands: Vec<_> =
        README.lines().filter_map(|line| line.strip_prefix("runyard ")).collect();
    assert_eq!(commands.first(), Some(&"run"));
    for command in commands {
        let output = cluster.cli(&example, &command.split(' ').collect::<Vec<_>>());
        if output.to_string().contains("cannot build the Python environment") {
            return skip("no package index can be reached");
        }
        output.exits(0);
    }

    let sweep =
        cluster.cli(&example, &["sweep", "show", "spirals-1", "-o", "json"]).exits(0).json();
    let trials = sweep["trials"].as_array().expect("a list");
    let count = |status: &str| trials.iter().filter(|trial| trial["status"] == status).count();
    assert_eq!((trials.len(), count("complete") + count("stopped")), (20, 20), "{sweep:#}");
    assert!(count("stopped") > 0, "{sweep:#}");
    assert_eq!(sweep["progress"]["confirmed"]["runs"], 3, "{sweep:#}");
    let best = sweep["best"]["task"].as_str().expect("a best trial");
    let lineage = cluster.cli(&example, &["why", "spirals@champion"]).exits(0);
    assert!(lineage.stdout.contains(best), "{best} is not the champion: {lineage}");

    let path = README.lines().find_map(|line| line.strip_prefix("curl 'http://127.0.0.1:7480"));
    let path = path.expect("a request").trim_end_matches('\'');
    let (status, body) = http_get(cluster.gateway().expect("it has one"), path);
    assert!(status == 200 && body.contains(r#"{"arm": 0}"#), "{status} {body}");
}
