//! Tests the messages that explain what would otherwise surprise a new user.

use std::time::Duration;

use runyard_harness::{Cluster, skip_without, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(60);

#[test]
fn lineage_of_a_shared_name_is_ambiguous_only_if_both_have_the_version() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("wine");
    write_files(&folder, &[("a", "a")]);
    cluster.cli(&folder, &["datasets", "add", "wine", "."]).exits(0);
    cluster.cli(&folder, &["models", "add", "wine", ".", "--alias", "champion"]).exits(0);

    let lineage = |reference| cluster.cli(&folder, &["lineage", reference]);
    assert!(lineage("wine@champion").exits(0).stdout.starts_with("model://wine@1"));
    assert!(lineage("wine@latest").exits(0).stdout.starts_with("dataset://wine@1"));
    assert!(lineage("wine@1").stderr.contains("write dataset://wine@1 or model://wine@1"));
    assert!(lineage("wine@2").exits(5).stderr.contains("neither the dataset nor the model"));
}

#[test]
fn repos_get_and_triggers_ls_name_the_next_scheduled_run() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("ml");
    let file = "version: 3\nname: leap\ntriggers: { schedule: [{ cron: '0 3 29 2 *' }] }\n\
                stages: { a: { run: 'true' } }\n";
    write_files(&folder, &[("runyard.yaml", file)]);
    for arguments in ["init -q", "add .", "-c user.name=a -c user.email=a@b commit -qm first"] {
        let mut git = std::process::Command::new("git");
        assert!(
            git.args(arguments.split(' ')).current_dir(&folder).status().expect("git").success()
        );
    }
    cluster.cli(&folder, &["repos", "add", &folder.to_string_lossy(), "--name", "ml"]).exits(0);

    for command in [&["repos", "get", "ml"][..], &["triggers", "ls"]] {
        wait_for("the next firing", OVER, || {
            let said = cluster.cli(&folder, command).exits(0).stderr;
            let is_named = said.contains("leap (runyard.yaml of ml) next fires at ");
            if is_named && said.contains("-02-29 03:00") { Ok(()) } else { Err(said) }
        });
    }
}
