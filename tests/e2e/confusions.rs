//! Tests the messages that explain what would otherwise surprise a new user.

use std::time::Duration;

use runyard_harness::{Cluster, skip_without, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(60);
const NOTICE: &str = "new files are not kept: ";

const UNKEPT: &str = r#"version: 3
name: t
defaults: { resources: { cpu: 0.1 } }
stages:
  grid:
    matrix: { axes: { n: [1, 22, 333] }, max-parallel: 1 }
    run: echo "$RUNYARD_MATRIX_N" > model.pt; echo x > a.tmp
    # OUTPUTS
"#;

#[test]
fn unkept_files_are_named_once_and_the_suggested_line_keeps_them() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("code");
    write_files(&folder, &[("runyard.yaml", UNKEPT), (".runyardscratch", "*.tmp\n")]);
    let said = cluster.cli(&folder, &["run"]).exits(0).stderr;
    assert!(said.matches(NOTICE).count() == 1 && !said.contains("a.tmp"), "{said}");
    let shown = cluster.cli(&folder, &["describe", "t-1"]).exits(0).stdout;
    assert_eq!(shown.matches(NOTICE).count(), 1, "{shown}");

    let line = said.split('`').find(|span| span.starts_with("outputs: ")).expect("a line");
    write_files(&folder, &[("runyard.yaml", &UNKEPT.replace("# OUTPUTS", line))]);
    let said = cluster.cli(&folder, &["run"]).exits(0).stderr;
    assert!(!said.contains(NOTICE), "{said}");
    let task = &cluster.wait_over("t-2", OVER)["stages"][0]["tasks"][0];
    assert_eq!(task["outputs"][0]["name"], "model", "{task}");
}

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
