//! Tests `runyard datasets`, and `runyard models` for models that no run produced.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use runyard_harness::{Cluster, FaultProxy, S3Server, skip, write_files};
use runyard_types::Digest;
use serde_json::{Value, json};

use crate::remote_inputs::hub::{COMMIT, MockHub, TOKEN};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const MIB: usize = 1 << 20;

/// Runs the CLI in the cluster's directory.
struct DataUser<'c> {
    cluster: &'c Cluster,
    variables: Vec<(String, String)>,
}

impl DataUser<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command =
            self.cluster.command(self.cluster.root(), &line.split(' ').collect::<Vec<_>>());
        command.envs(self.variables.clone());
        command
    }

    fn output(&self, line: &str) -> Output {
        self.command(line).output().expect("it starts")
    }

    /// Returns stdout and stderr.
    #[track_caller]
    fn says(&self, line: &str, code: i32, words: &[&str]) -> String {
        expect(&self.output(line), code, words)
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let output = self.output(&format!("{line} -o json"));
        expect(&output, 0, &[]);
        serde_json::from_slice(&output.stdout).expect("one document")
    }

    fn read(&self, path: &str) -> Option<Vec<u8>> {
        fs_err::read(self.cluster.root().join(path)).ok()
    }
}

#[track_caller]
fn expect(output: &Output, code: i32, words: &[&str]) -> String {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    words.iter().for_each(|word| assert!(text.contains(word), "no `{word}` in {text}"));
    text
}

/// Writes a file of incompressible bytes that depend on its name, and returns them.
fn write_noise(dir: &Path, name: &str, len: usize) -> Vec<u8> {
    let mut state = Digest::of(name.as_bytes())
        .to_string()
        .bytes()
        .fold(1, |sum: u64, byte| sum.wrapping_mul(31) ^ u64::from(byte));
    let words = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    let bytes = words.take(len / 8).collect::<Vec<_>>().concat();
    fs_err::write(dir.join(name), &bytes).expect("a file");
    bytes
}

#[test]
fn versions_are_added_compared_pulled_and_removed() {
    let hub = MockHub::start();
    let cluster = Cluster::shared(BINARY);
    let variables = vec![("HF_ENDPOINT".into(), hub.endpoint()), ("HF_TOKEN".into(), TOKEN.into())];
    let (user, data) = (DataUser { cluster: &cluster, variables }, cluster.folder("data"));
    write_files(
        &data,
        &[("t/rows.csv", "id,old,n\n1,a,1\n"), ("gone.txt", "x"), (".git/config", "private")],
    );
    let big = write_noise(&data, "big.bin", 6 * MIB);
    user.says(
        "datasets add raw data -m first",
        0,
        &["raw@1\n", "3 files", " new", "left out .git"],
    );
    let again = user.json("datasets add raw data");
    assert_eq!(
        (&again["version"], &again["existed"], &again["new_bytes"]),
        (&json!(1), &json!(true), &json!(0))
    );

    let rows = "id,n,new\n1,0.5,x\n2,1.5,y\n";
    write_files(&data, &[("t/rows.csv", rows)]);
    fs_err::remove_file(data.join("gone.txt")).expect("removes");
    assert_eq!(user.json("datasets add raw data")["new_bytes"], rows.len());
    user.says(
        "datasets diff raw@1",
        0,
        &["gone.txt", "1 → 2", "-old, n (int → float), +new (string)", "1 removed, 1 modified"],
    );
    let ranked = &user.json("datasets diff raw@1")["comparison"]["columns"][0];
    assert_eq!((&ranked["name"], &ranked["role"]), (&json!("old"), &json!("removed")));
    assert_eq!(
        user.json("datasets diff raw@1 raw@2 --max-download 1B")["items"][1]["new_rows"],
        Value::Null
    );

    // A download that runs out of room leaves no file of the version, and the next one resumes.
    let pull = user.command("datasets pull raw@1 --into copy");
    let mut limited = Command::new("bash");
    limited
        .args(["-c", "trap '' XFSZ; ulimit -f 3072; exec \"$@\"", "-", BINARY])
        .args(pull.get_args());
    limited
        .current_dir(cluster.root())
        .envs(pull.get_envs().filter_map(|(name, value)| Some((name, value?))));
    expect(&limited.output().expect("it starts"), 1, &["failed to pull raw@1", "big.bin"]);
    assert_eq!((user.read("copy/big.bin"), user.read("copy/gone.txt")), (None, None));
    user.says("datasets add raw copy", 6, &["has not finished"]);
    let resumed = user.json("datasets pull raw@1 --into copy");
    assert!(resumed["downloaded_bytes"].as_u64().expect("a number") < 4 * MIB as u64, "{resumed}");
    assert!(user.read("copy/big.bin") == Some(big));

    user.says(
        "datasets pull raw --into copy",
        6,
        &["`t/rows.csv` would be overwritten", "--force"],
    );
    user.says("datasets pull raw --into copy --force", 0, &["such as `gone.txt`"]);
    assert_eq!(user.json("datasets pull raw --into copy --delete")["deleted_files"], 1);
    assert_eq!(user.json("datasets add raw copy")["existed"], true);
    assert_eq!(user.json("datasets pull raw@1 --into part --include *.csv")["files"], 1);
    user.says("datasets pull raw@1 --into none --include *.png", 5, &["selects no file"]);
    user.says(
        "datasets pull raw@1 --into part --include *.csv --include tset/",
        0,
        &["`tset/` matches no"],
    );
    user.says(
        "datasets diff raw@1 --include *.bin --include tset/",
        0,
        &["pattern `tset/` matches"],
    );

    user.says("datasets alias raw@train 1", 0, &[]);
    user.says("describe raw@train", 0, &["raw@1", "first"]);
    user.says("datasets rm raw@1", 6, &["train"]);
    user.says("datasets rm raw", 3, &["--all"]);
    user.says("datasets alias raw@train --remove", 0, &[]);
    user.says("datasets rm raw@1", 0, &[]);
    user.says("datasets get raw@1", 5, &[]);
    assert_eq!(user.json("datasets ls")["items"][0]["versions_total"], 1);
    cluster.folder("empty");
    user.says("datasets add raw empty", 3, &["no files"]);
    user.says("datasets add raw missing", 5, &["`missing`"]);

    user.says(
        &format!("datasets add shared mount:{} --in-place", data.join("t").display()),
        0,
        &["shared@1"],
    );
    user.says("datasets pull shared --into shared", 0, &[]);
    user.says("datasets add shared data --append", 6, &["in place at mount:", "--in-place"]);
    assert_eq!(user.read("shared/rows.csv"), Some(rows.into()));
    write_files(&data, &[("t/rows.csv", "id\n1\n")]);
    user.says("datasets pull shared --into changed", 6, &["rows.csv has changed"]);

    user.says(
        "models add base data/big.bin --alias champion --tag size=small -m old",
        0,
        &["base@1"],
    );
    assert_eq!(
        user.json("models add base hf://org/name@v1")["source"],
        format!("hf://org/name@{COMMIT}")
    );
    user.says("models add base hf://org/escape@v1", 3, &["`../x`"]);
    user.says("models add tuned data/big.bin", 0, &[]);
    user.says("models add tuned data/t", 0, &["since tuned@1: 1 file added, 0 changed, 1 dropped"]);
    user.says("models update base@champion -m better --tag audited --remove-tag size", 0, &[]);
    assert!(!user.says("describe base@1", 0, &["better", "audited", "champion"]).contains("small"));
    user.says("models pull base@2 --into model", 0, &[]);
    assert_eq!(user.read("model/config.json"), Some("hello\n".into()));
    assert_eq!(user.json("models get base")["versions_total"], 2);
}

#[test]
fn diff_ranks_an_appended_shard_together_with_the_unchanged_files() {
    let cluster = Cluster::shared(BINARY);
    let user = DataUser { cluster: &cluster, variables: Vec::new() };
    let shard = |price: &str| format!("price,shop\n{}", format!("{price},a\n").repeat(200));
    let shards = cluster.folder("shards");
    write_files(&shards, &[("0.csv", shard("2.5").as_str())]);
    user.says("datasets add prices shards", 0, &[]);
    write_files(&shards, &[("1.csv", shard("").as_str()), ("2.xlsx", "PK")]);
    user.says("datasets add prices shards", 0, &[]);

    let ranking = ["nulls 0% → 50%", "200 → 400 rows; 1 of 2 columns drifted", "not read: "];
    let text = user.says("datasets diff prices@1", 0, &ranking);
    assert!(text.contains("the new tables differ in price (nulls 0% → 100%)"), "{text}");
    user.says("datasets diff prices@2 prices@1", 0, &["400 → 200 rows; "]);
    user.says("datasets diff prices@1 --max-download 700B", 0, &["leaves out 1 unchanged file"]);
}

#[test]
fn data_that_changes_or_does_not_fit_leaves_no_version() {
    let Some(s3) = S3Server::garage() else { return };
    let proxy = FaultProxy::start(&s3, 1);
    let cluster =
        Cluster::builder(BINARY).agents(0).blobs_in(s3.url("blobs"), proxy.variables()).start();
    let (user, data) = (
        DataUser { cluster: &cluster, variables: s3.variables().into_iter().collect() },
        cluster.folder("data"),
    );
    write_noise(&data, "big.bin", 6 * MIB);
    write_files(&data, &[("log.txt", "one line")]);

    // The first line follows the listing, and the upload cannot end while its writes are held.
    proxy.hold_matching(|request| request.method == "PUT");
    let mut adding =
        user.command("datasets add raw data").stderr(Stdio::piped()).spawn().expect("it starts");
    let (mut stderr, mut text) =
        (BufReader::new(adding.stderr.take().expect("piped")), String::new());
    stderr.read_line(&mut text).expect("text");
    write_files(&data, &[("log.txt", "one line, and another")]);
    proxy.release();
    stderr.read_to_string(&mut text).expect("text");
    assert_eq!(adding.wait().expect("it ends").code(), Some(6), "{text}");
    assert!(
        text.contains("`log.txt` was modified") && text.contains("no version was added"),
        "{text}"
    );
    user.says("datasets get raw", 5, &[]);
    assert_eq!(user.json("datasets add raw data")["version"], 1);

    s3.put("rows/a.csv", "n\n1\n");
    user.says("datasets add rows s3://runyard/rows/", 0, &["rows@1"]);
    s3.put("rows/a.csv", "n\n1\n2\n");
    user.says("datasets add rows s3://runyard/rows/ --in-place", 0, &["rows@2", "in place"]);
    assert_eq!(user.json("datasets add rows s3://runyard/rows/ --in-place")["existed"], true);
    user.says("datasets diff rows@1", 0, &["a.csv", "1 → 2"]);
    s3.put("rows/a.csv", "n\n1\n3\n");
    user.says("datasets pull rows --into rows", 6, &["s3://runyard/rows/a.csv has changed"]);
    let mut wrong = user.command("datasets add rows s3://runyard/rows/ --in-place");
    expect(&wrong.env("AWS_SECRET_ACCESS_KEY", "wrong").output().expect("it starts"), 4, &[]);

    s3.set_quota(Some(1));
    write_noise(&data, "more.bin", 6 * MIB);
    user.says("datasets add raw data", 1, &["no version was added", "full"]);
    assert_eq!(user.json("datasets get raw")["latest"], 1);
}

#[test]
fn appends_keep_each_others_files_and_dropped_files_are_counted() {
    let cluster = Cluster::shared(BINARY);
    let user = DataUser { cluster: &cluster, variables: Vec::new() };
    write_files(&cluster.folder("all"), &[("cats/1", "a"), ("cats/2", "b"), ("dogs/1", "c")]);
    assert_eq!(user.json("datasets add pets all --append")["added_files"], 3);

    let appends = ["2", "3", "4", "5"].map(|name| {
        write_files(&cluster.folder(name), &[(format!("dogs/{name}").as_str(), name)]);
        let mut command = user.command(&format!("datasets add pets {name} --append"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
    });
    for append in appends {
        let output = append.wait_with_output().expect("it ends");
        expect(&output, 0, &["1 file added, 0 changed, 0 dropped"]);
    }
    assert_eq!(user.json("datasets add pets 2 --append")["existed"], true);

    let words = ["pets@6: 5 files", "2 dropped", "pattern `brids/` matches no file of pets@5"];
    user.says("datasets add pets --remove cats/ --remove brids/", 0, &words);
    user.says("datasets pull pets --into back", 0, &[]);
    assert_eq!((user.read("back/dogs/5"), user.read("back/cats/1")), (Some("5".into()), None));
    user.says("datasets add pets --remove *", 3, &["every file"]);
    user.says("datasets add pets all --remove dogs/", 3, &["--append"]);
    user.says("datasets add nothing --remove dogs/", 5, &["not found"]);

    write_files(&cluster.folder("page"), &[("rows.csv", "<!DOCTYPE html><title>Sign in</title>")]);
    let objection = "`rows.csv` is an error or login page";
    user.says("datasets add pets page --append", 3, &[objection, "no version was added"]);
    user.says("datasets add pets page", 3, &[objection, "no version was added"]);
    let words = [objection, "warning: pets@7 drops 5 files of pets@6"];
    user.says("datasets add pets page --allow-placeholders", 0, &words);
    write_files(&cluster.folder("page"), &[("rows.csv", "<html>a table, really")]);
    user.says("datasets add pets page --append --allow-placeholders", 0, &[objection, "pets@8"]);

    let unmatched = "--exclude pattern `dgos/` matches no file in all";
    let text = user.says("datasets add pets all --exclude cats/ --exclude dgos/", 0, &[unmatched]);
    assert_eq!(text.matches("--exclude pattern").count(), 1, "{text}");

    write_files(&cluster.folder("kind=dog"), &[("again", "c")]);
    let words = ["`again`, which equals `dogs/1`", "without that partition"];
    user.says("datasets add pets kind=dog --append", 0, &words);
    let text = user.says("datasets add pets kind=dog --append --remove dogs/", 0, &[]);
    assert!(!text.contains("twice"), "{text}");
    user.says("lineage pets", 0, &["dataset://pets@11"]);
}

const MISSPELT_PATTERNS: &str = r#"version: 3
name: fit
stages:
  train:
    run: "true"
    cache: true
    inputs:
      rows:
        from: dataset://texts
        connection: LAB
        include: [english/, deutsch/]
        optional: true
        checks: [{ files: [english/], min-rows: 1 }]
      base: { from: "hf://org/name@v1", include: ["*.json", "!*.onxx"] }
    env: { HF_HUB_OFFLINE: "1" }
"#;

#[test]
fn patterns_that_match_nothing_are_reported_also_on_a_cache_hit() {
    let hub = MockHub::start();
    let cluster = Cluster::builder(BINARY).agents(1).env("HF_ENDPOINT", hub.endpoint()).start();
    let user = DataUser { cluster: &cluster, variables: Vec::new() };
    write_files(
        &cluster.folder("rows"),
        &[("english/a.csv", "n\n1\n"), ("german/a.csv", "n\n2\n")],
    );
    user.says("datasets add texts rows", 0, &[]);
    let repository = cluster.folder("repository");
    write_files(&repository, &[("runyard.yaml", MISSPELT_PATTERNS)]);
    cluster.set_secret("HF_TOKEN", TOKEN);

    let warnings = [
        "pattern `deutsch/` matches no file of input `rows`",
        "input `rows` does not use the connection LAB",
        "pattern `!*.onxx` matches no file of hf://org/name@v1",
    ];
    for run in ["fit-1", "fit-2"] {
        expect(&cluster.command(&repository, &["run"]).output().expect("it starts"), 0, &warnings);
        user.says(&format!("describe {run}"), 0, &warnings);
    }
    user.says("describe fit-2", 0, &["no dependency has changed"]);

    let required = MISSPELT_PATTERNS.replace("        optional: true\n", "");
    for (file, words) in
        [(required, "`deutsch/`"), (MISSPELT_PATTERNS.replace("!*", "*"), "`*.onxx`")]
    {
        write_files(&repository, &[("runyard.yaml", &file)]);
        let output = cluster.command(&repository, &["run"]).output().expect("it starts");
        expect(&output, 1, &[words, "correct or remove it"]);
    }
}

const DATASET_CARD: &str = "---\nconfigs:\n- config_name: default\n  data_files:\n  - split: train\n    path: train-*\n---\n";
const LOADING_SCRIPT: &str = r#"import os, pathlib, datasets, torch
folder = pathlib.Path(os.environ["RUNYARD_INPUT_DATA"])
rows = datasets.load_dataset(str(folder), split="train")
weights = torch.hub.load_state_dict_from_url((folder / "model.pth").as_uri())
print("read", *rows["text"], "and", weights["month"])
"#;

#[test]
#[ignore = "long: needs the real datasets and torch libraries"]
fn real_libraries_read_the_pinned_version_of_an_input() {
    let Ok(python) = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON") else {
        return skip("RUNYARD_TEST_MLFLOW3_PYTHON does not name a Python with datasets and torch");
    };
    let cluster = Cluster::builder(BINARY).agents(1).env("HF_HOME", "").start();
    let user = DataUser { cluster: &cluster, variables: Vec::new() };
    let (rows, repository) = (cluster.folder("rows"), cluster.folder("repository"));
    let pipeline = format!(
        "version: 3\nname: fit\nstages:\n  train:\n    run: {python} train.py\n    cache: true\n    \
         env: {{ HF_HUB_OFFLINE: '1', HF_HUB_DISABLE_TELEMETRY: '1' }}\n    \
         inputs: {{ data: 'dataset://reviews' }}\n"
    );
    write_files(&repository, &[("runyard.yaml", pipeline.as_str()), ("train.py", LOADING_SCRIPT)]);

    for (run, month) in [("fit-1", "march"), ("fit-2", "april")] {
        let row = json!({ "text": month }).to_string();
        write_files(&rows, &[("README.md", DATASET_CARD), ("train-0.jsonl", row.as_str())]);
        let save = format!("import torch; torch.save({{'month': '{month}'}}, 'model.pth')");
        let saved = Command::new(&python).args(["-c", &save]).current_dir(&rows).output();
        expect(&saved.expect("it starts"), 0, &[]);

        user.says("datasets add reviews rows", 0, &[]);
        expect(&cluster.command(&repository, &["run"]).output().expect("it starts"), 0, &[]);
        user.says(&format!("logs {run} --no-follow"), 0, &[&format!("read {month} and {month}")]);
    }

    expect(&cluster.command(&repository, &["run"]).output().expect("it starts"), 0, &[]);
    user.says("describe fit-3", 0, &["no dependency has changed"]);
}
