//! Tests what reaches a stage and what it leaves: tracked files, links, `exclude:` and log tails.

use std::process::Command;

use runyard_harness::{Cluster, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

const PIPELINE: &str = r#"version: 3
name: files
stages:
  fetch:
    run: sh layout.sh; cp -a hub other; mkdir out
    code: [layout.sh, scr]
    outputs:
      hub: { path: hub, exclude: ["*.lock"] }
      snapshot: other/snapshots/r1
      model: { path: out, type: model }
  use:
    inputs: { hub: { from: fetch.hub, at: a }, snapshot: { from: fetch.snapshot, at: b } }
    retry: 0
    run: |
      test -L a/snapshots/r1/model.bin
      test ! -e a/x.lock
      echo "got" $(cat a/latest/model.bin b/model.bin tuned.json)
      for i in $(seq 3000); do printf '\router %d\n\rinner %d\033[A' "$i" "$i"; done
      echo "the real reason"
      exit 1
"#;

const LAYOUT: &str = "mkdir -p hub/blobs hub/snapshots/r1; echo weights > hub/blobs/aa
ln -s ../../blobs/aa hub/snapshots/r1/model.bin; ln -s \"$PWD/hub/snapshots/r1\" hub/latest
mkfifo hub/x.lock
";

#[test]
fn credentials_and_globally_ignored_files_reach_a_stage_only_if_included() {
    let cluster = Cluster::shared(BINARY);
    let (folder, config) = (cluster.folder("withheld"), tempfile::tempdir().expect("a directory"));
    let pipeline =
        "version: 3\nname: withheld\nstages:\n  show: { run: cat .env a.mine || true }\n";
    let files = [("runyard.yaml", pipeline), (".env", "made-up\n"), ("a.mine", "my notes\n")];
    write_files(&folder, &files);
    write_files(config.path(), &[("git/ignore", "*.mine\n")]);
    let run = |arguments: &[&str]| {
        let mut command = cluster.command(&folder, arguments);
        command.env("XDG_CONFIG_HOME", config.path()).env("GIT_CONFIG_GLOBAL", "/dev/null");
        let output = command.output().expect("the binary starts");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "{text}");
        ["`--include .env`", "made-up", "my notes"].map(|part| text.contains(part))
    };
    assert_eq!(run(&["run"]), [true, false, false]);
    assert_eq!(run(&["run", "--no-cache", "--include", ".env"]), [false, true, false]);
    assert_eq!(run(&["run", "--no-cache", "--include", "a.mine"]), [false, true, true]);
}

#[test]
fn data_folder_with_credentials_is_refused_unless_they_are_named() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("keyed-data");
    write_files(&folder, &[("data/a.csv", "x\n1\n"), ("data/kaggle.json", "{}")]);
    let is_refused = |arguments: &str| {
        let output = cluster.command(&folder, &Vec::from_iter(arguments.split(' '))).output();
        let output = output.expect("the binary starts");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() || text.contains("has what looks like cred"), "{text}");
        !output.status.success()
    };
    assert!(is_refused("datasets add keyed-data data"));
    assert!(!is_refused("datasets add keyed-data data --exclude kaggle.json"));
    assert!(!is_refused("datasets add keyed-data data --exclude !kaggle.json"));
    assert!(is_refused("run --input d=file:data -- true"));
    assert!(!is_refused("run --input d=file:data --include data/kaggle.json -- true"));

    let key = format!("-----BEGIN PRIVATE KEY-----{}", " ".repeat(2300));
    write_files(&folder, &[("cloud/shop-4f3a.json", key.as_str())]);
    assert!(is_refused("datasets add keyed-data cloud"));
    assert!(!is_refused("datasets add keyed-data cloud --exclude !shop-4f3a.json"));
}

#[test]
fn tracked_files_and_links_reach_stages_and_tails_show_a_bar_once() {
    if runyard_testkit::skip_without(&["git"]) {
        return;
    }
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("files");
    let files = [("runyard.yaml", PIPELINE), ("layout.sh", LAYOUT), ("tuned.json", "tracked\n")];
    write_files(&folder, &files);
    write_files(&folder, &[(".gitignore", "*.json\n")]);
    for arguments in [&["init", "-q"][..], &["add", "-f", "."]] {
        let git = Command::new("git").arg("-C").arg(&folder).args(arguments).status();
        assert!(git.expect("git runs").success());
    }
    let unmatched = "the `code:` pattern `scr` matches no file";
    let validated = cluster.cli(&folder, &["validate"]).exits(0);
    assert!(validated.stderr.contains(unmatched), "{validated}");
    let ran = cluster.cli(&folder, &["run", "--wait", "-o", "markdown"]).exits(1);
    assert!(ran.stderr.contains(unmatched), "{ran}");

    let described = cluster.cli(&folder, &["describe", "files-1/fetch"]).exits(0);
    assert!(described.stdout.contains("output `model` has no files"), "{described}");

    let why = cluster.cli(&folder, &["why", "files-1/use"]).exits(0);
    let tail = cluster.cli(&folder, &["logs", "--tail", "4", "files-1/use"]).exits(0);
    let last = "got weights weights tracked\nouter 3000\ninner 3000\nthe real reason\n";
    assert_eq!(tail.stdout, last);
    for shown in [&ran, &why] {
        assert!(last.lines().all(|line| shown.stdout.contains(line)), "{shown}");
        assert_eq!(shown.stdout.matches("inner").count(), 1, "{shown}");
    }
    let all = cluster.cli(&folder, &["logs", "files-1/use"]).exits(0);
    assert_eq!(all.stdout.matches("\rinner").count(), 3000);

    cluster.cli(&folder, &["artifacts", "get", "files-1/fetch:hub", "--into", "got"]).exits(0);
    let link = fs_err::read_link(folder.join("got/fetch/hub/latest")).expect("is a link");
    assert_eq!(link.to_str(), Some("snapshots/r1"));
}

#[test]
fn lfs_pointer_in_an_input_refuses_the_run_unless_the_stage_allows_it() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("pointers");
    let oid = "0".repeat(64);
    let pointer = format!("version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize 1\n");
    let file = "version: 3\nname: p\nstages:\n  a:\n    run: ls\n    inputs: { d: 'file:data' }\n";
    write_files(&folder, &[("runyard.yaml", file), ("data/rows.csv", &pointer)]);
    let refused = cluster.cli(&folder, &["run"]).exits(3);
    assert!(refused.stderr.contains("`rows.csv`; run `git lfs pull`"), "{refused}");

    write_files(&folder, &[("runyard.yaml", &format!("{file}    allow: lfs-pointers\n"))]);
    cluster.cli(&folder, &["run"]).exits(0);
}
