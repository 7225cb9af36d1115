//! Tests adopting an existing repository: a data set other than the examples', a large git-ignored
//! file and a mount, followed by a failing stage, a retry, a cancelled run and a changed
//! evaluation.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_harness::{
    ProcessSweeper, SeededRng, UserHome, exclusive_host, processes_of, skip, wait_for,
    wait_none_left, write_files,
};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(300);

/// The three lines that an evaluation needs to write its results.
const THREE_LINES: &str = r#"    import csv, os
    rows = csv.writer(open(os.path.join(os.environ["RUNYARD_RESULTS"], "rows.csv"), "w", newline=""))
    rows.writerows([("example_id", "y_true", "y_pred"), *zip(ids, y[ids], predicted)])
"#;
/// The evaluation's final print statement, before which `THREE_LINES` is inserted.
const LAST_LINE: &str = "    print(f\"accuracy";

/// Returns the size of the ignored file in bytes: 50 MB, or `RUNYARD_TEST_DATA_MB` MB (500 for the
/// full test).
fn data_bytes() -> u64 {
    let given = std::env::var("RUNYARD_TEST_DATA_MB").ok().and_then(|text| text.parse().ok());
    given.unwrap_or(50) * 1_000_000
}

/// Writes non-repeating numbers, so that no two chunks of the file are identical.
fn write_readings(path: &Path, bytes: u64) -> std::io::Result<()> {
    // Use a fixed seed, so that the model's results do not depend on luck.
    let mut dice = SeededRng::of(1);
    let mut file = BufWriter::new(std::fs::File::create(path)?);
    let mut written = 0;
    writeln!(file, "patient,a,b,c,d")?;
    for patient in 0_u64.. {
        if written >= bytes {
            break;
        }
        let mut number = || dice.between(0, 1_000_000_000);
        let [a, b, c, d] = [number(), number(), number(), number()];
        let line = format!("{patient},0.{a:09},0.{b:09},0.{c:09},0.{d:09}\n");
        file.write_all(line.as_bytes())?;
        written += line.len() as u64;
    }
    file.flush()
}

pub(crate) fn git(folder: &Path, args: &[&str]) {
    let done = Command::new("git")
        .args(["-c", "user.name=Ada", "-c", "user.email=ada@example.org"])
        .args(args)
        .current_dir(folder)
        .env("GIT_CONFIG_GLOBAL", "/dev/null")
        .output()
        .expect("git is installed");
    assert!(done.status.success(), "git {args:?}: {}", String::from_utf8_lossy(&done.stderr));
}

/// Replaces the only occurrence of `from` in a file with `to`.
#[track_caller]
fn change(path: &Path, from: &str, to: &str) {
    let text = fs_err::read_to_string(path).expect("it is there");
    assert_eq!(text.matches(from).count(), 1, "`{from}` in {text}");
    fs_err::write(path, text.replacen(from, to, 1)).expect("written");
}

fn repository(root: &Path) -> PathBuf {
    let folder = root.join("tumours");
    write_files(
        &folder,
        &[
            (".gitignore", "data/\n.config/\n"),
            // Reuse the digits example's requirements, so that both share one environment.
            ("requirements.txt", include_str!("../../examples/digits/requirements.txt")),
            ("train.py", include_str!("onboarding/train.py")),
            ("eval.py", include_str!("onboarding/eval.py")),
        ],
    );
    fs_err::create_dir(folder.join("data")).expect("a folder");
    write_readings(&folder.join("data/readings.csv"), data_bytes()).expect("written");
    git(&folder, &["init", "-q", "-b", "main"]);
    git(&folder, &["add", "-A"]);
    git(&folder, &["commit", "-qm", "As it always was"]);
    folder
}

fn task<'a>(run: &'a Value, stage: &str) -> &'a Value {
    let stages = run["stages"].as_array().into_iter().flatten();
    let mut found = stages.filter(|one| one["name"] == stage);
    &found.next().unwrap_or_else(|| panic!("no stage {stage} in {run}"))["tasks"][0]
}

struct Adopted {
    home: UserHome,
}

impl Adopted {
    /// Submits, waits, and returns the run as JSON. Checks the exit code, which is part of the
    /// contract.
    #[track_caller]
    fn run(&self, flags: &[&str], code: i32) -> Value {
        let args = [&["run", "--wait", "-o", "json"], flags].concat();
        self.home.cli(&args).exits(code).json()
    }

    #[track_caller]
    fn describe(&self, run: &str) -> Value {
        self.home.cli(&["describe", run, "-o", "json"]).exits(0).json()
    }

    fn wait(&self, run: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, OVER, || {
            let now = self.describe(run);
            if holds(&now) { Ok(now) } else { Err(now.to_string()) }
        })
    }
}

#[test]
#[ignore = "long: installs Python packages and trains models"]
fn user_repository_is_onboarded_then_gated_retried_and_cancelled() {
    let _host = exclusive_host();
    let dir = tempfile::tempdir_in(crate::target_tmpdir()).expect("a folder");
    let root = dir.path().canonicalize().expect("is there");
    let _sweep = ProcessSweeper::of(&root);
    let (folder, share) = (repository(&root), root.join("share"));
    write_files(&share, &[("sites.txt", "Vienna\nGraz\n")]);
    let cache = crate::target_tmpdir().join("cache");
    let home = UserHome::new(BINARY, &folder, cache);
    let dev = home.dev(&["--mount", &share.display().to_string()]);
    let mine = Adopted { home: home.clone() };

    // Three lines for the evaluation, a plain stage that the user extends, one line for the mount.
    change(&folder.join("eval.py"), LAST_LINE, &format!("{THREE_LINES}{LAST_LINE}"));
    let said = home.cli(&["init", "--", "python", "train.py"]).exits(0);
    for part in ["✓ wrote runyard.yaml", "`inputs:`", "--from-run"] {
        assert!(said.stderr.contains(part), "`{part}` is missing in {said}");
    }
    write_files(&folder, &[("runyard.yaml", include_str!("onboarding/runyard.yaml"))]);
    let mount = format!(
        "stages:\n  sites: {{ run: \"cat there/sites.txt\", cache: true, inputs: {{ there: {{ from: \"mount:{}\", at: there }} }} }}",
        share.display()
    );
    change(&folder.join("runyard.yaml"), "stages:", &mount);
    home.cli(&["validate"]).exits(0);

    // The first run produces a champion and a report for a pull request.
    let said = home.cli(&["run", "--wait", "-o", "markdown"]);
    if said.to_string().contains("cannot build the Python environment") {
        return skip("no package index can be reached");
    }
    let report = said.exits(0);
    for part in [
        "tumours-1 succeeded",
        "| check | candidate | required | verdict |",
        "✅ pass",
        "| train | ✓ succeeded |",
        "**Cost**",
        "parameters depth=6 trees=30",
        "(As it always was)",
    ] {
        assert!(report.stdout.contains(part), "`{part}` is missing in {report}");
    }
    let log = home.cli(&["logs", "tumours-1/train", "--no-follow"]).exits(0).stdout;
    assert!(log.contains("trained on 285 patients"), "{log}");
    let rows = fs_err::read(folder.join("data/readings.csv")).expect("read");
    let rows = rows.iter().filter(|byte| **byte == b'\n').count() - 1;
    assert!(log.contains(&format!("readings: {rows} rows")), "all of the file arrived: {log}");

    // An identical run uploads nothing and executes nothing, since the mount is unchanged.
    let said = home.cli(&["run", "--wait", "-o", "json"]).exits(0);
    assert!(said.stderr.contains(" 0 B uploaded"), "{said}");
    let again = said.json();
    for stage in ["train", "eval", "sites"] {
        assert_eq!(task(&again, stage)["cached"], true, "{stage}: {again}");
    }

    // A failing stage: the reason is its exit status, its last log line is shown, and its
    // dependents are skipped.
    let failed = mine.run(&["-p", "trees=0"], 1);
    let name = failed["name"].as_str().expect("a name");
    assert_eq!(task(&failed, "train")["attempts"][0]["outcome"], "failure", "{failed}");
    assert_eq!(task(&failed, "train")["reason"], "exit status 3", "{failed}");
    assert_eq!(task(&failed, "gate")["state"], "skipped", "{failed}");
    let said = home.cli(&["logs", name, "--failed"]).exits(0);
    assert!(said.stdout.contains("a forest of 0 trees is none"), "{said}");
    let said = home.cli(&["run", "--wait", "-o", "markdown", "-p", "trees=0"]).exits(1);
    for part in ["/train**: exit status 3", "  a forest of 0 trees is none\n"] {
        assert!(said.stdout.contains(part), "`{part}` is missing in {said}");
    }

    // A retry succeeds once the missing file is back on the share.
    let (list, aside) = (share.join("sites.txt"), share.join("aside"));
    fs_err::rename(&list, &aside).expect("renamed");
    let failed = mine.run(&["-p", "trees=30"], 1);
    let name = failed["name"].as_str().expect("a name").to_owned();
    assert_eq!(task(&failed, "sites")["state"], "failed", "{failed}");
    fs_err::remove_file(&aside).expect("removed");
    fs_err::write(&list, "Vienna\nGraz\nLinz\n").expect("written");
    home.cli(&["retry", &name]).exits(0);
    let over = mine.wait(&name, "the retried run's end", |run| run["state"] == "succeeded");
    let attempts = task(&over, "sites")["attempts"].as_array().expect("attempts");
    assert_eq!(attempts.len(), 2, "{over}");
    let log = home.cli(&["logs", &format!("{name}/sites"), "--no-follow"]).exits(0).stdout;
    assert_eq!(log, "Vienna\nGraz\nLinz\n");

    // Cancelling a run stops the training process.
    let said = home.cli(&["run", "-d", "-p", "trees=5000000"]).exits(0);
    let name = said.stdout.trim().to_owned();
    mine.wait(&name, "the large forest to grow", |run| task(run, "train")["state"] == "running");
    home.cli(&["cancel", &name, "--reason", "too large a forest"]).exits(0);
    let over = mine.wait(&name, "the cancelled run's end", |run| {
        run["state"] == "cancelled" && task(run, "train")["attempts"][0]["released"] == true
    });
    assert_eq!(task(&over, "gate")["state"], "cancelled", "{over}");
    let told = home.cli(&["describe", &name]).exits(0);
    assert!(told.stdout.contains("too large a forest"), "{told}");
    let left: Vec<String> =
        processes_of(&root).into_iter().filter(|line| line.contains("5000000")).collect();
    assert_eq!(left, Vec::<String>::new(), "the forest grows on");

    // A changed evaluation re-evaluates both models with the same test.
    change(&folder.join("eval.py"), "% 2 == 1)", "% 4 == 1)");
    let said = home.cli(&["run", "--wait", "-o", "json", "-p", "trees=60"]);
    let judged = said.json();
    let champion = task(&judged, "eval.champion");
    assert_eq!(champion["state"], "succeeded", "{judged}");
    assert_eq!(champion["cached"], false, "its rows of the other test do not count: {judged}");
    // With so few examples any verdict is possible. Each has its own exit code.
    let (verdict, name) = (judged["gates"][0]["verdict"].as_str(), judged["name"].as_str());
    let code = match verdict {
        Some("pass") => 0,
        Some("fail") => 7,
        // It waits for a person.
        Some("inconclusive") => 8,
        _ => panic!("the two were not compared: {judged}"),
    };
    let said = said.exits(code);
    let gate = home.cli(&["gate", "show", name.expect("a name")]).exits(code);
    assert!(gate.stdout.contains("142 examples"), "every fourth patient, {said}: {gate}");
    assert!(gate.stdout.contains("champion"), "{gate}");

    assert!(dev.stop().success());
    wait_none_left(&root);
}

#[test]
fn init_reports_gaps_in_its_output_and_fails_only_if_strict() {
    let dir = tempfile::tempdir().expect("a folder");
    let stages =
        "stages: { count: { cmd: wc posts.csv > n.txt, deps: [posts.csv], outs: [n.txt] } }";
    write_files(dir.path(), &[("dvc.yaml", stages), ("posts.csv.dvc", "outs: [path: posts.csv]")]);
    let home = UserHome::new(BINARY, dir.path(), crate::target_tmpdir().join("cache"));
    let init =
        |flags: &[&str]| home.cli(&[&["init", "--name", "posts", "--force"], flags].concat());

    let said = init(&[]).exits(0);
    assert!(said.stderr.contains("dvc pull") && !said.stderr.contains('✓'), "{said}");
    let answer = init(&["--strict", "-o", "json"]).exits(3).json();
    assert_eq!(answer["complete"], false, "{answer}");
    assert_eq!(answer["gaps"][0]["stage"], "count", "{answer}");
    home.cli(&["validate"]).exits(0);

    write_files(dir.path(), &[("posts.csv", "1\n")]);
    assert_eq!(init(&["--strict", "-o", "json"]).exits(0).json()["complete"], true);
    home.cli(&["validate", "--strict"]).exits(0);
}
