//! Tests the way from an ad hoc command in the active environment to a pipeline.

use std::process::Command;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, ProcessSweeper, UserHome, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TRAIN: &str = r#"
import os, time, net
assert net.__file__.startswith(os.path.dirname(os.getcwd())), net.__file__
open("net-%d.pt" % time.time_ns(), "w").write("weights")
open(os.environ["RUNYARD_METRICS"], "a").write('{"loss": 0.25}\n')
"#;
/// Does what `pip install -e .` does for a project with a `src` directory.
const INSTALL: &str = "python3 -m venv --without-pip venv && home=$PWD && cd venv/lib/*/site-packages \
                       && echo $home/code/src > net.pth";

/// Saves a model and its preprocessor in the root, where the repository has old ones.
const TRAIN_IN_ROOT: &str = "open('limit.pkl', 'w').write('25'); open('scale.txt', 'w').write('1')";
/// Has only `POST`, so that `GET /` gets 501. Takes `MASTER_PORT`, as a process group does.
const SERVE: &str = r#"
import http.server, json, os, socket
store = socket.create_server(("127.0.0.1", int(os.environ["MASTER_PORT"])))
limit, scale = int(open("limit.pkl").read()), int(open("scale.txt").read())
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        row = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps({"large": row["x"] * scale >= limit}).encode())
http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

/// Returns the answer of the deployment `toy` about `x`. Panics if the request fails.
fn predict(gateway: &str, x: u32) -> String {
    let ask = "import sys, urllib.request as u; opener = u.build_opener(u.ProxyHandler({})); \
               print(opener.open(sys.argv[1], sys.argv[2].encode()).read().decode())";
    let (url, body) = (format!("http://{gateway}/toy/predict"), format!(r#"{{"x": {x}}}"#));
    let answer = Command::new("python3").args(["-c", ask, &url, &body]).output();
    CliOutput::new(url, answer.expect("python3 starts")).exits(0).stdout.trim().to_owned()
}

#[test]
fn three_commands_give_a_judged_deployment() {
    let dir = tempfile::tempdir().expect("a directory");
    let (home, code) = (dir.path(), dir.path().join("toy"));
    let _sweeper = ProcessSweeper::of(home);
    let rows = String::from_iter((0..50).map(|x| format!("{x},{}\n", u8::from(x >= 25))));
    let test_data = format!("x,large\n{rows}");
    let sources = [("train.py", TRAIN_IN_ROOT), ("serve.py", SERVE), ("test.csv", &test_data)];
    write_files(&code, &sources);
    write_files(&code, &[("limit.pkl", "999"), ("scale.txt", "0")]);
    let user = UserHome::new(BINARY, &code, home.join("cache"));
    write_files(&code, &[(".runyardignore", "/.config/")]);
    let dev = user.dev(&["--agents", "1"]);

    user.cli(&["run", "--", "python3", "train.py"]).exits(0);
    let init = ["init", "--from-run=toy-1", "--serve=python3 serve.py", "--test-data=test.csv"];
    assert!(user.cli(&init).exits(3).stderr.contains("--label, --metric, --bound, --margin"));
    assert!(!code.join("runyard.yaml").exists() && !code.join("runyard_eval.py").exists());
    let scoring = ["--label=large", "--metric=accuracy", "--bound=0.8", "--margin=2pt", "--force"];
    let init = [&init[..], &scoring].concat();
    assert!(user.cli(&init).exits(0).stderr.contains("fill in predict() in runyard_eval.py"));

    let script = fs_err::read_to_string(code.join("runyard_eval.py")).expect("is written");
    let answer = "return post_json('/predict', example)['large']  #";
    write_files(&code, &[("runyard_eval.py", &script.replace("raise SystemExit", answer))]);
    assert!(user.cli(&init).exits(0).stderr.contains("kept runyard_eval.py"));
    user.cli(&["validate", "--strict"]).exits(0);
    let run = user.cli(&["run"]).exits(0);
    assert!(!run.stderr.contains("warning"), "{run}");

    let gateway = dev.told("gateway").split('/').nth(2).expect("an address");
    assert_eq!(predict(gateway, 30), r#"{"large": true}"#);

    // The server has not opened the test, so a corrected label makes no revision.
    write_files(&code, &[("test.csv", &test_data.replace("\n24,0\n", "\n24,1\n"))]);
    user.cli(&["run"]).exits(0);
    let deployment = user.cli(&["deploy", "get", "toy", "-o", "json"]).exits(0).json();
    assert_eq!(deployment["revisions"].as_array().map(Vec::len), Some(1), "{deployment}");

    // A server that opens it is another server after each such edit. Its code does not name the file.
    write_files(&code, &[("serve.py", &format!("open('tes' + 't.c' + 'sv').read(){SERVE}"))]);
    let newest_revision = |test_data: &str| {
        write_files(&code, &[("test.csv", test_data)]);
        user.cli(&["run"]).exits(0);
        let deployment = user.cli(&["deploy", "get", "toy", "-o", "json"]).exits(0).json();
        deployment["revisions"].as_array().map(Vec::len)
    };
    assert_eq!(newest_revision(&test_data.replace("\n24,0\n", "\n24,1\n")), Some(2));
    assert_eq!(newest_revision(&test_data), Some(3));

    // A file that only a later training writes belongs to the model too.
    write_files(&code, &[("train.py", &format!("{TRAIN_IN_ROOT}; open('shift', 'w').write('0')"))]);
    let run = user.cli(&["run", "--stage", "train", "-o", "json"]).exits(0).json();
    let files = run["stages"][0]["tasks"][0]["outputs"][0]["files"].to_string();
    assert_eq!(files.trim_matches('"'), "3", "{run}");
}

#[test]
fn one_gpu_serves_two_releases_and_a_rollback_without_an_edit() {
    const NEEDS_GPU: &str = "import os; assert os.environ['CUDA_VISIBLE_DEVICES'], 'no GPU'\n";
    let dir = tempfile::tempdir().expect("a directory");
    let (home, code) = (dir.path(), dir.path().join("toy"));
    let _sweeper = ProcessSweeper::of(home);
    let learn = |limit: &str| {
        let script = format!("{NEEDS_GPU}{}", TRAIN_IN_ROOT.replace("25", limit));
        write_files(&code, &[("train.py", &script)]);
    };
    let rows = String::from_iter((0..400).map(|x| format!("{x},{}\n", u8::from(x >= 200))));
    write_files(&code, &[("serve.py", &format!("{NEEDS_GPU}{SERVE}"))]);
    write_files(&code, &[("test.csv", &format!("x,large\n{rows}"))]);
    write_files(&code, &[(".runyardignore", "/.config/")]);
    let user = UserHome::new(BINARY, &code, home.join("cache"));
    let dev = user.dev(&["--agents", "1", "--gpus", "1"]);
    let gateway = dev.told("gateway").split('/').nth(2).expect("an address");

    learn("180");
    user.cli(&["run", "--gpus", "1", "--", "python3", "train.py"]).exits(0);
    let init = ["init", "--from-run=toy-1", "--serve=python3 serve.py", "--test-data=test.csv"];
    let scoring = ["--label=large", "--metric=accuracy", "--bound=0.8", "--margin=2pt"];
    let init = user.cli(&[&init[..], &scoring].concat()).exits(0);
    assert!(init.stderr.contains("`checkpoint:`") && init.stderr.contains("`gpu: 0.5`"), "{init}");
    let script = fs_err::read_to_string(code.join("runyard_eval.py")).expect("is written");
    let answer = "return post_json('/predict', example)['large']  #";
    write_files(&code, &[("runyard_eval.py", &script.replace("raise SystemExit", answer))]);
    user.cli(&["run"]).exits(0);
    assert_eq!(predict(gateway, 190), r#"{"large": true}"#);

    // The training, the evaluation and the new revision each need the live server's GPU.
    learn("200");
    user.cli(&["run"]).exits(0);
    assert_eq!(predict(gateway, 190), r#"{"large": false}"#);

    user.cli(&["rollback", "toy"]).exits(0);
    wait_for("the first model to answer again", Duration::from_secs(120), || {
        let answer = predict(gateway, 190);
        if answer == r#"{"large": true}"# { Ok(()) } else { Err(answer) }
    });
}

#[test]
fn host_data_becomes_a_mount_and_ignored_data_a_dataset() {
    let dir = tempfile::tempdir().expect("a directory");
    let (home, code) = (dir.path(), dir.path().join("toy"));
    let _sweeper = ProcessSweeper::of(home);
    // Nothing in `/tmp` is host data.
    let share = tempfile::tempdir_in(crate::target_tmpdir()).expect("a directory");
    let limit = share.path().join("limit");
    write_files(share.path(), &[("limit", "25")]);
    let rows = String::from_iter((0..50).map(|x| format!("{x},{}\n", u8::from(x >= 25))));
    write_files(&code, &[("serve.py", SERVE), ("test.csv", &format!("x,large\n{rows}"))]);
    write_files(&code, &[("data/scale", "1"), (".gitignore", "/.config/\n/data/\n")]);
    crate::onboarding::git(&code, &["init", "-q"]);
    let user = UserHome::new(BINARY, &code, home.join("cache"));
    let _dev = user.dev(&["--agents", "1"]);

    let train = format!("cat {} > limit.pkl; cat data/scale > scale.txt", limit.display());
    user.cli(&["run", "--include", "data", "--", &train]).exits(0);
    let init = ["init", "--from-run=toy-1", "--serve=python3 serve.py", "--test-data=test.csv"];
    let scoring = ["--label=large", "--metric=accuracy", "--bound=0.8", "--margin=2pt", "--yes"];
    user.cli(&[&init[..], &scoring].concat()).exits(0);
    let text = fs_err::read_to_string(code.join("runyard.yaml")).expect("is written");
    for part in [format!("mount:{}", limit.display()).as_str(), "dataset://toy-data", "\ntriggers:"]
    {
        assert!(text.contains(part), "{part}: {text}");
    }
    let script = fs_err::read_to_string(code.join("runyard_eval.py")).expect("is written");
    let answer = "return post_json('/predict', example)['large']  #";
    write_files(&code, &[("runyard_eval.py", &script.replace("raise SystemExit", answer))]);

    let trains = || {
        let run = user.cli(&["run", "--stage", "train", "-o", "json"]).exits(0);
        run.json()["stages"][0]["tasks"][0]["cached"] != true
    };
    let is_refused = || {
        let run = user.cli(&["run", "--stage", "train"]).exits(6);
        assert!(run.stderr.contains("`runyard datasets add toy-data data`"), "{run}");
    };
    assert!(!trains(), "the first run's result is reused");
    user.cli(&["run", "--from", "eval", "--no-promote"]).exits(0);

    // The edit counts although a teammate has added a version since.
    write_files(&code, &[("data/more", "2"), ("data/.dvc/config", "is in no version")]);
    write_files(home, &[("theirs/scale", "01")]);
    user.cli(&["datasets", "add", "toy-data", "../theirs"]).exits(0);
    is_refused();
    let rules = fs_err::read_to_string(code.join(".runyardignore")).expect("is written");
    assert!(rules.contains("\n/data\n"), "{rules}");
    user.cli(&["datasets", "add", "toy-data", "data"]).exits(0);
    assert!(trains());

    // A copy that is only behind, or absent, stops nothing. One that went back to a version does.
    user.cli(&["datasets", "add", "toy-data", "../theirs"]).exits(0);
    assert!(trains());
    fs_err::remove_file(code.join("data/more")).expect("is removed");
    is_refused();
    fs_err::remove_dir_all(code.join("data")).expect("is removed");
    write_files(share.path(), &[("limit", "25\n")]);
    assert!(trains());
    user.cli(&["run", "--from", "eval"]).exits(0);
}

#[test]
fn other_cluster_warns_of_the_active_environment_and_refuses_a_named_one() {
    let (cluster, dir) = (Cluster::shared(BINARY), tempfile::tempdir().expect("a directory"));
    for (line, code) in [("plan -- true", 0), ("plan --python . -- true", 3)] {
        let mut command = cluster.command(dir.path(), &Vec::from_iter(line.split(' ')));
        let output = command.env("VIRTUAL_ENV", dir.path()).output().expect("the binary starts");
        let output = CliOutput::new(line.into(), output).exits(code);
        assert!(output.stderr.contains("--python FILE"), "{output}");
    }
}

#[test]
#[ignore = "long: builds a Python environment"]
fn command_in_the_active_environment_becomes_a_pipeline_that_keeps_its_model() {
    let dir = tempfile::tempdir().expect("a directory");
    let (home, code) = (dir.path(), dir.path().join("code"));
    let _sweeper = ProcessSweeper::of(home);
    write_files(
        &code,
        &[("tools/train.py", TRAIN), ("src/net.py", ""), (".runyardignore", "*.txt")],
    );
    let installed = Command::new("sh").args(["-c", INSTALL]).current_dir(home).status();
    assert!(installed.expect("sh starts").success());

    let cli = |args: &[&str]| {
        let mut command = UserHome::new(BINARY, home, home.join("cache")).command();
        command.args(args).current_dir(&code).env("XDG_DATA_HOME", home.join("data"));
        command.env("VIRTUAL_ENV", home.join("venv"));
        CliOutput::new(args.join(" "), command.output().expect("the binary starts"))
    };
    let says = |args: &[&str], code, text: &str| {
        let output = cli(args).exits(code);
        assert!(output.stderr.contains(text), "no `{text}` from {output}");
    };
    assert!(!cli(&["run", "--", "true"]).exits(3).stderr.contains("--python"));

    cli(&["dev", "--workstation"]).exits(0);
    says(&["run", "--", "cd tools && python train.py"], 0, "runyard init --from-run code-1");
    write_files(&code, &[("runyard-requirements.txt", "mine")]);
    says(&["init", "--from-run", "code-1"], 6, "already exists");
    cli(&["init", "--from-run", "code-1", "--force", "--strict"]).exits(0);
    let text = fs_err::read_to_string(code.join("runyard.yaml")).expect("is written");
    assert!(text.contains("loss: 0.25") && text.contains("requirements: "), "{text}");

    let run = cli(&["run", "-o", "json"]).exits(0).json();
    assert_eq!(run["stages"][0]["tasks"][0]["outputs"][0]["name"], "model", "{run}");
    cli(&["dev", "--workstation", "--stop"]).exits(0);
}
