//! Tests the question about a model that is tested on its training data, and `overlap:`.

use runyard_harness::{Cluster, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const LEAK: &str = "tested on its training data";
/// The exit code of `run --wait` once only a person can go on.
const WAITS: i32 = 8;

const PIPELINE: &str = r#"version: 3
name: fit
defaults: { resources: { cpu: 0.1 }, code: [none] }
stages:
  train:
    inputs: { data: { from: "dataset://all@1", include: train/ }, names: "file:labels.json" }
    run: echo weights > model
    outputs: { model: model }
  eval:
    evaluates: { model: train.model }
    inputs: { data: TEST_DATA, names: "file:labels.json" }
    run: (echo id,correct; seq 60 | sed 's/$/,1/') > rows.csv
    results: rows.csv
  gate:
    gate: { results: eval, checks: { correct: { metric: correct, min: 0.5 } } }
"#;

#[test]
fn copied_test_set_makes_the_gate_ask_once_and_shared_rows_stop_the_stage() {
    let cluster = Cluster::shared(BINARY);
    let (data, code) = (cluster.folder("data"), cluster.folder("code"));
    let training_rows = "text\nMy card is lost\nTop up\n";
    write_files(&data, &[("train/a.csv", training_rows), ("test/a.csv", "text\nnew\ntop-up?\n")]);
    cluster.cli(&data, &["datasets", "add", "all", "."]).exits(0);
    write_files(&code, &[("copy.csv", training_rows), ("labels.json", "[1, 2]"), ("none", "")]);
    let run = |pipeline: &str, flags: &[&str], exit_code| {
        write_files(&code, &[("runyard.yaml", pipeline)]);
        let output = cluster.cli(&code, &[&["run", "--wait"], flags].concat()).exits(exit_code);
        format!("{}{}", output.stdout, output.stderr)
    };
    let print = |arguments: &[&str]| cluster.cli(&code, arguments).exits(0).stdout;

    let split = PIPELINE.replace("TEST_DATA", r#"{ from: "dataset://all@1", include: test/ }"#);
    let with_overlap = |max: &str| {
        let overlap = format!("overlap: {{ train: data, test: eval.data, on: text, max: {max} }}");
        split.replace("run: echo weights", &format!("{overlap}\n    run: echo weights"))
    };
    let output = run(&with_overlap("50%"), &[], 0);
    assert!(output.contains("0 exactly, and 1 more") && !output.contains(LEAK), "{output}");
    assert!(print(&["gate", "show", "fit-1/gate"]).contains("1 of 2 test rows"));

    // The comparison is restored, although the run lacks the stage whose input it names.
    run(&with_overlap("50%"), &["--only", "train"], 0);
    let restored = cluster.wait_over("fit-2", std::time::Duration::from_secs(60));
    assert_eq!(restored["stages"][0]["tasks"][0]["cached"], true, "{restored}");

    let output = run(&with_overlap("1%"), &[], 1);
    assert!(output.contains("1 of 2 test rows (50%) is in the training data, but"), "{output}");
    let log = print(&["logs", "fit-3/train.overlap"]);
    assert!(log.contains("test line 3 of test/a.csv = training line 3 of train/a.csv"), "{log}");

    // The training is restored in all runs, and the evaluation in the second.
    let copied = PIPELINE.replace("TEST_DATA", "'file:copy.csv'");
    for (name, verb) in [("fit-4", "reject"), ("fit-5", "approve")] {
        let output = run(&copied, &[], WAITS);
        let report = cluster.cli(&code, &["gate", "show", &format!("{name}/gate")]).exits(WAITS);
        for text in [output, report.stdout] {
            assert!(text.contains(LEAK), "{name}: {text}");
        }
        print(&[verb, name, "--reason", "checked"]);
    }

    // The approval covers other weights, but not a test with other examples.
    run(&copied.replace("echo weights", "echo other"), &[], 0);
    let report = print(&["gate", "show", "fit-6/gate"]);
    assert!(report.contains("Accepted by") && report.contains("in fit-5"), "{report}");
    let longer = copied.replace("seq 60", "seq 70");
    run(&longer, &[], WAITS);
    run(&longer.replace("results: rows", "allow: [test-in-training]\n    results: rows"), &[], 0);

    // An `overlap:` of other inputs does not hide that both stages take one file.
    let both = with_overlap("100%")
        .replace(r#"{ from: "dataset://all@1", include: test/ }"#, "'file:copy.csv'")
        .replace(
            r#"{ from: "dataset://all@1", include: train/ }"#,
            "'file:a.csv', extra: 'file:copy.csv'",
        );
    write_files(&code, &[("a.csv", "text\nother\n")]);
    let note = "train and eval take the whole of file:copy.csv";
    let output = run(&both, &[], 0);
    assert!(!output.lines().any(|it| it.contains("warning") && it.contains(note)), "{output}");
    assert!(print(&["gate", "show", "fit-9/gate"]).contains(note));
}

const IN_SNAPSHOT: &str = r#"version: 3
name: seen
defaults: { resources: { cpu: 0.1 } }
stages:
  clean:
    run: cat train.csv > clean.csv
    outputs: { rows: clean.csv }
  train:
    inputs: { rows: clean.rows }
    run: cat train.csv test.csv train/* > model
    outputs: { model: model }
  eval:
    evaluates: { model: train.model }
    test: { files: [test.csv, "test/*"] }
    run: (echo id,correct; seq 60 | sed 's/$/,1/') > rows.csv
    results: rows.csv
  gate:
    gate: { results: eval, checks: { correct: { metric: correct, min: 0.5 } } }
"#;

#[test]
fn gate_asks_about_rows_and_files_of_the_test_that_the_training_opened() {
    let cluster = Cluster::shared(BINARY);
    let code = cluster.folder("code");
    // The test has the rows from 0 to 49, and the images from 0 to 19.
    let run = |first_row: u32, first_image: u32, exit_code| {
        let rows: String = (first_row..200).map(|x| format!("a,{x}\n")).collect();
        write_files(&code, &[("train.csv", &format!("label,x\n{rows}"))]);
        for number in 0..20 {
            let image = (first_image + number).to_string();
            write_files(&code, &[(&format!("train/{number}.png"), &image)]);
            write_files(&code, &[(&format!("test/{number}.png"), &number.to_string())]);
        }
        let output = cluster.cli(&code, &["run", "--wait"]).exits(exit_code);
        format!("{}{}", output.stdout, output.stderr)
    };
    let rows: String = (0..50).map(|x| format!("{x},{x},a\n")).collect();
    let test = format!("id,x,label\n{rows}");
    write_files(&code, &[("runyard.yaml", IN_SNAPSHOT), ("test.csv", &test), ("old.csv", &test)]);

    // The training opens the test itself, but not its copy.
    run(50, 20, 0);
    let output = run(30, 20, WAITS);
    assert!(output.contains("20 of the test's 50 rows, as in train.csv"), "{output}");
    let output = run(50, 10, WAITS);
    assert!(output.contains("10 of the test's 21 files, as in train/"), "{output}");

    // Nothing in `/tmp` is host data.
    let share = tempfile::tempdir_in(crate::target_tmpdir()).expect("a directory");
    let parts = share.path().display();
    let on_host = IN_SNAPSHOT.replace("train/* >", &format!("train/* old.zip {parts}/*.csv >"));
    write_files(&code, &[("runyard.yaml", &on_host), ("old.zip", "PK")]);
    write_files(share.path(), &[("p1.csv", "label,x\na,500\n"), ("p9.csv", &test)]);
    let output = run(50, 20, WAITS);
    assert!(output.contains("50 of the test's 50 rows, as in /"), "{output}");
    let shown = cluster.cli(&code, &["gate", "show", "seen-4/gate"]).stdout;
    assert!(shown.contains("old.zip (unreadable)") && !shown.contains("(on a host)"), "{shown}");
}

/// Packs a download with the test's own files, and a shard with copies of half of its images.
const PACK: &str = r#"
import os, tarfile, zipfile
with zipfile.ZipFile("download.zip", "w", zipfile.ZIP_DEFLATED) as download:
    for name in os.listdir("test"):
        download.write(f"test/{name}", f"flowers/test/{name}")
    download.writestr("flowers/train/rows.csv", "x,label\n500,a\n")
with tarfile.open("shard.tar.gz", "w:gz") as shard:
    for number in range(10):
        shard.add(f"test/{number}.png", f"{number}.png")
with zipfile.ZipFile("rows.zip", "w", zipfile.ZIP_DEFLATED) as rows:
    rows.writestr("a.txt", "stored", zipfile.ZIP_STORED)
    rows.writestr("part.csv", "x,label\n" + "".join(f"{x},a\n" for x in range(30, 200)))
"#;

#[test]
fn gate_searches_archives_and_mounts_but_does_not_ask_about_the_tests_own_download() {
    let cluster = Cluster::shared(BINARY);
    let code = cluster.folder("code");
    let rows: String = (0..50).map(|x| format!("{x},a\n")).collect();
    write_files(&code, &[("test/rows.csv", &format!("x,label\n{rows}"))]);
    for number in 0..20 {
        write_files(&code, &[(&format!("test/{number}.png"), &number.to_string())]);
    }
    let mut python = std::process::Command::new("python3");
    assert!(python.args(["-c", PACK]).current_dir(&code).status().expect("python3").success());
    let mounted = tempfile::tempdir_in(cluster.hold().named_in("HOLD")).expect("a directory");
    std::fs::copy(code.join("rows.zip"), mounted.path().join("rows.zip")).expect("a copy");

    let run = |input: &str, exit_code| {
        let pipeline = IN_SNAPSHOT
            .replace("cat train.csv > clean.csv", "echo a > clean.csv")
            .replace("rows: clean.rows", &format!("val: \"{input}\""))
            .replace("train.csv test.csv train/* >", "download.zip >")
            .replace("[test.csv, ", "[");
        write_files(&code, &[("runyard.yaml", &pipeline)]);
        let output = cluster.cli(&code, &["run", "--wait"]).exits(exit_code);
        format!("{}{}", output.stdout, output.stderr)
    };
    write_files(&code, &[("other.csv", "x,label\n600,a\n")]);
    run("file:other.csv", 0);
    let output = run("file:shard.tar.gz", WAITS);
    assert!(output.contains("10 of the test's 21 files, as in shard.tar.gz/0.png"), "{output}");
    let output = run(&format!("mount:{}", mounted.path().display()), WAITS);
    assert!(output.contains("20 of the test's 50 rows, as in /"), "{output}");
}

#[test]
fn training_may_validate_on_the_test_but_not_read_a_copy_of_the_same_name() {
    let cluster = Cluster::shared(BINARY);
    let code = cluster.folder("code");
    let table = |rows: std::ops::Range<u32>| {
        format!("x,label\n{}", rows.map(|x| format!("{x},a\n")).collect::<String>())
    };
    let pipeline = PIPELINE
        .replace("name: fit", "name: placed")
        .replace(r#"{ from: "dataset://all@1", include: train/ }"#, "'file:a', val: 'file:test'")
        .replace("TEST_DATA", "'file:test'");
    write_files(&code, &[("runyard.yaml", &pipeline), ("labels.json", "[1]"), ("none", "")]);
    write_files(&code, &[("test/rows.csv", &table(0..50))]);
    let run = |name: &str, rows, exit_code| {
        write_files(&code, &[(name, &table(rows))]);
        let output = cluster.cli(&code, &["run", "--wait"]).exits(exit_code);
        format!("{}{}", output.stdout, output.stderr)
    };

    run("a/all.csv", 50..500, 0);
    let output = run("a/all.csv", 30..500, WAITS);
    assert!(output.contains("20 of the test's 50 rows, as in a/all.csv"), "{output}");
    write_files(&code, &[("a/all.csv", &table(50..500))]);
    let output = run("a/rows.csv", 0..50, WAITS);
    assert!(output.contains(LEAK), "{output}");
}

#[test]
fn dataset_on_a_share_is_searched_and_its_splits_are_different_data() {
    let cluster = Cluster::shared(BINARY);
    let code = cluster.folder("code");
    let share = tempfile::tempdir_in(cluster.hold().named_in("HOLD")).expect("a directory");
    let table = |rows: std::ops::Range<u32>| {
        format!("x,label\n{}", rows.map(|x| format!("{x},a\n")).collect::<String>())
    };
    for (path, rows) in [("test/a.csv", 0..50), ("train/a.csv", 50..200), ("more/a.csv", 30..200)] {
        write_files(share.path(), &[(path, &table(rows))]);
    }
    write_files(&code, &[("test.csv", &table(0..50))]);
    write_files(&code, &[("labels.json", "[1]"), ("none", "")]);
    let location = format!("mount:{}", share.path().display());
    cluster.cli(&code, &["datasets", "add", "all", &location, "--in-place"]).exits(0);

    // The version does not list this copy.
    write_files(share.path(), &[("train/later.csv", &table(0..50))]);

    let split = |include: &str| format!(r#"{{ from: "dataset://all@1", include: "{include}" }}"#);
    // With `include:`, a stage gets a copy. Without it, the share itself is searched.
    let rows = "20 of the test's 50 rows, as in dataset://all/more/a.csv";
    for (train, test, finding) in [
        ("train/", split("test/"), None),
        ("train/", split("train/"), Some(LEAK)),
        ("test/**", split("test/"), Some("has the same content as")),
        ("t*/**", split("test/"), None),
        ("more/", split("test/"), Some(rows)),
        ("more/", "'file:test.csv'".to_owned(), Some(rows)),
        ("", "'file:test.csv'".to_owned(), Some("a copy of the test, /")),
    ] {
        let pipeline = PIPELINE.replace("include: train/", &format!("include: \"{train}\""));
        let pipeline = pipeline.replace(r#", include: """#, "");
        write_files(&code, &[("runyard.yaml", &pipeline.replace("TEST_DATA", &test))]);
        let exit_code = if finding.is_some() { WAITS } else { 0 };
        let output = cluster.cli(&code, &["run", "--wait"]).exits(exit_code).to_string();
        assert!(finding.is_none_or(|text| output.contains(text)), "{train}, {test}: {output}");
    }
}

#[test]
fn stored_training_data_is_searched_for_a_mounted_test_but_not_for_a_mounted_model() {
    let cluster = Cluster::shared(BINARY);
    let code = cluster.folder("code");
    let share = tempfile::tempdir_in(cluster.hold().named_in("HOLD")).expect("a directory");
    let table = |rows: std::ops::Range<u32>| {
        format!("x,label\n{}", rows.map(|x| format!("{x},a\n")).collect::<String>())
    };
    let (test, scores) = (table(0..50), r#"{"loss": 1}"#);
    write_files(share.path(), &[("test/a.csv", &test), ("cache/models--a--b/blobs/1f", "blob")]);
    write_files(share.path(), &[("base/model.safetensors", "w"), ("base/eval.json", scores)]);
    write_files(&code, &[("labels.json", "[1]"), ("none", "")]);
    write_files(&code, &[("apart/a.csv", &table(50..200)), ("apart/test/a.csv", &test)]);
    write_files(&code, &[("more/a.csv", &table(30..200)), ("copy/b.csv", &test)]);
    write_files(&code, &[("own/blob", "blob"), ("own/scores.json", scores)]);

    for (train, mount, finding) in [
        ("apart", "test", None),
        ("more", "test", Some("20 of the test's 50 rows, as in more/a.csv")),
        ("copy", "test", Some("a copy of the test, copy/b.csv")),
        ("own", "cache", None),
        ("own", "base", None),
    ] {
        let pipeline = PIPELINE
            .replace("name: fit", "name: mounted")
            .replace(r#"{ from: "dataset://all@1", include: train/ }"#, &format!("'file:{train}'"))
            .replace("TEST_DATA", &format!("'mount:{}/{mount}'", share.path().display()));
        write_files(&code, &[("runyard.yaml", &pipeline)]);
        let exit_code = if finding.is_some() { WAITS } else { 0 };
        let output = cluster.cli(&code, &["run", "--wait"]).exits(exit_code).to_string();
        assert!(finding.is_none_or(|text| output.contains(text)), "{train}, {mount}: {output}");
    }
}

const LISTED: &str = r#"version: 3
name: listed
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    inputs: { data: { from: "dataset://DATASET@1", include: train/ } }
    run: mkdir out && cat inputs/data/train/list.csv > out/model
    outputs: { model: out }
  eval:
    evaluates: { model: train.model }
    inputs: { data: { from: "dataset://DATASET@1", include: [metadata.csv, test/] } }
    examples:
      from: inputs/data/metadata.csv
      id: [file_name]
      label: label
      files: { file_name: inputs/data }
      where: { split: test }
      metric: accuracy
    run: python3 "$RUNYARD_EXAMPLES" ask.py
  gate:
    gate: { results: eval, checks: { accuracy: { metric: accuracy, min: 0.5 } } }
"#;
const ASK: &str = "
import os
open(os.environ['RUNYARD_INPUT_MODEL'] + '/model').read()
def predict(example): return 'cat' if int(open(example['file_name']).read()) < 33 else 'dog'
";

#[test]
fn test_is_the_selected_rows_of_a_table_and_the_files_that_they_name() {
    let cluster = Cluster::shared(BINARY);
    let code = cluster.folder("code");
    // The test has the images from 0 to 59.
    let run = |dataset: &str, first_image: u32, exit_code| {
        let data = cluster.folder(dataset);
        let (mut test, mut training) = (String::new(), String::new());
        for number in 0..60_u32 {
            let label = if number < 30 { "cat" } else { "dog" };
            let image = (first_image + number).to_string();
            write_files(&data, &[(&format!("train/{number}.png"), &image)]);
            write_files(&data, &[(&format!("test/{number}.png"), &number.to_string())]);
            training.push_str(&format!("train/{number}.png,{label}\n"));
            test.push_str(&format!("test/{number}.png,{label}\n"));
        }
        write_files(&data, &[("metadata.csv", &format!("file_name,label\n{training}{test}"))]);
        write_files(&data, &[("train/list.csv", &format!("file_name,label\n{training}"))]);
        cluster.cli(&data, &["datasets", "add", dataset, "."]).exits(0);

        let pipeline = LISTED.replace("DATASET", dataset);
        write_files(&code, &[("runyard.yaml", &pipeline), ("ask.py", ASK)]);
        cluster.cli(&code, &["run", "--wait"]).exits(exit_code).to_string()
    };

    run("apart", 60, 0);
    let output = run("copied", 40, WAITS);
    assert!(output.contains("20 of the test's 60 files"), "{output}");
}

#[test]
fn files_that_a_table_names_are_compared_wherever_they_and_the_table_are() {
    let cluster = Cluster::shared(BINARY);
    let code = cluster.folder("code");
    let share = tempfile::tempdir_in(cluster.hold().named_in("HOLD")).expect("a directory");
    let list = |split: &str| {
        let label = |number: u32| if number < 30 { "cat" } else { "dog" };
        let rows = (0..60).map(|it| format!("{split}/{it}.png,{}\n", label(it)));
        format!("file_name,label\n{}", rows.collect::<String>())
    };
    for folder in [code.as_path(), share.path()] {
        write_files(folder, &[("lists/test.csv", &list("test"))]);
        for list_path in ["lists/train.csv", "apart/list.csv", "copied/list.csv"] {
            write_files(folder, &[(list_path, &list("train"))]);
        }
        for number in 0..60_u32 {
            for (part, first) in
                [("images/test", 0), ("images/train", 60), ("apart", 60), ("copied", 40)]
            {
                let image = (first + number).to_string();
                write_files(folder, &[(&format!("{part}/{number}.png"), &image)]);
            }
        }
    }

    let (stored, mounted) = ("file:".to_owned(), format!("mount:{}/", share.path().display()));
    for (training, lists, images, exit_code) in [
        (format!("{stored}apart"), &mounted, &mounted, 0),
        (format!("{stored}copied"), &mounted, &mounted, WAITS),
        (format!("{mounted}copied"), &stored, &mounted, WAITS),
        (format!("{stored}copied"), &mounted, &stored, WAITS),
    ] {
        let pipeline = LISTED
            .replace("name: listed", "name: named")
            .replace(
                r#"{ from: "dataset://DATASET@1", include: train/ }"#,
                &format!("{{ from: '{training}', at: inputs/data }}"),
            )
            .replace(
                r#"{ from: "dataset://DATASET@1", include: [metadata.csv, test/] }"#,
                &format!("'{images}images', lists: '{lists}lists'"),
            )
            .replace("inputs/data/train/list.csv", "inputs/data/list.csv")
            .replace("inputs/data/metadata.csv", "inputs/lists");
        write_files(&code, &[("runyard.yaml", &pipeline), ("ask.py", ASK)]);
        let output = cluster.cli(&code, &["run", "--wait"]).exits(exit_code).to_string();
        assert!(exit_code == 0 || output.contains("20 of the test's 60 files"), "{output}");
    }
}
