//! Tests of the binary without a cluster: exit codes, output streams and files.

use std::path::Path;
use std::process::{Command, Output, Stdio};

const GOOD: &str = "version: 3\nname: demo\nstages:\n  train:\n    run: python train.py\n";
const BAD: &str =
    "version: 3\nname: demo\nstages:\n  train:\n    run: python train.py\n    gpu: 4\n";

pub(crate) struct Home {
    dir: tempfile::TempDir,
}

impl Home {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().expect("tempdir");
        // The search for `.runyard` stops at a repository root.
        fs_err::create_dir(dir.path().join(".git")).expect("mkdir");
        Self { dir }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path().join(name);
        fs_err::create_dir_all(path.parent().expect("has a parent")).expect("mkdir");
        fs_err::write(path, text).expect("write");
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.run_with(arguments, &[])
    }

    fn run_with(&self, arguments: &[&str], vars: &[(&str, &str)]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_runyard"))
            .args(arguments)
            .current_dir(self.path())
            .env_clear()
            .env("HOME", self.path())
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .envs(vars.iter().copied())
            .stdin(Stdio::null())
            .output()
            .expect("starts")
    }
}

pub(crate) fn code(output: &Output) -> i32 {
    output.status.code().expect("ends by itself")
}

pub(crate) fn out(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn err(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn validate_accepts_valid_and_rejects_invalid_pipeline() {
    let home = Home::new();
    home.write("runyard.yaml", GOOD);
    let right = home.run(&["validate"]);
    assert_eq!((code(&right), out(&right).as_str()), (0, ""), "{}", err(&right));
    home.write("bad.yaml", BAD);
    let wrong = home.run(&["validate", "-f", "bad.yaml"]);
    assert_eq!(code(&wrong), 3);
    assert!(err(&wrong).contains("bad.yaml:6:5"), "{}", err(&wrong));
    let annotated = home.run(&["validate", "-f", "bad.yaml", "--format", "github"]);
    assert!(out(&annotated).starts_with("::error file=bad.yaml,line=6,"), "{}", out(&annotated));
    let json = home.run(&["validate", "-f", "bad.yaml", "--json"]);
    let list: serde_json::Value = serde_json::from_slice(&json.stdout).expect("JSON on stdout");
    assert_eq!(list["items"][0]["labels"][0]["line"], 6);
    let report: serde_json::Value = serde_json::from_slice(&json.stderr).expect("JSON on stderr");
    assert_eq!(report["error"]["code"], 3);
    assert_eq!(code(&home.run(&["validate", "-f", "none.yaml"])), 5);
}

#[test]
fn validate_checks_referenced_files_exist() {
    let home = Home::new();
    let stage = "version: 3\nname: d\nstages:\n  a:\n    run: \"true\"\n";
    home.write("runyard.yaml", &format!("{stage}    python: nope.txt\n"));
    let wrong = home.run(&["validate", "--format", "github"]);
    assert_eq!(code(&wrong), 5, "{}", err(&wrong));
    assert!(out(&wrong).starts_with("::error file=runyard.yaml,line=6,col=13"), "{}", out(&wrong));
    // Untracked data is missing from a fresh clone. A run needs it, but the pipeline file may still
    // be valid.
    home.write("runyard.yaml", &format!("{stage}    inputs: {{ x: \"file:data\" }}\n"));
    let fresh = home.run(&["validate"]);
    assert!(code(&fresh) == 0 && err(&fresh).contains("RY0116"), "{}", err(&fresh));
    assert_eq!(code(&home.run(&["validate", "--strict"])), 3);
    let run = home.run(&["run"]);
    assert!(code(&run) == 5 && err(&run).contains("runyard.yaml:6:"), "{}", err(&run));
}

#[test]
fn below_a_repositorys_root_its_pipeline_is_used() {
    let home = Home::new();
    home.write("runyard.yaml", GOOD);
    home.write("src/deep/x", "");
    let below = |folder: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_runyard"));
        command.arg("validate").current_dir(home.path().join(folder)).env("HOME", home.path());
        command.stdin(Stdio::null()).output().expect("starts")
    };
    let found = below("src/deep");
    assert!(
        code(&found) == 0 && err(&found).contains("using ../../runyard.yaml"),
        "{}",
        err(&found)
    );
    fs_err::remove_dir(home.path().join(".git")).expect("removes");
    let named = below("src");
    assert!(
        code(&named) == 5 && err(&named).contains("`../runyard.yaml` exists in a parent directory"),
        "{}",
        err(&named)
    );
}

#[test]
fn init_without_a_source_says_what_to_run() {
    let home = Home::new();
    home.write("train.py", "");
    let said = home.run(&["init", "--name", "wine"]);
    assert!(code(&said) == 3 && err(&said).contains("init --from-run RUN"), "{}", err(&said));
    assert!(!home.path().join("runyard.yaml").exists());
}

#[test]
fn init_refuses_the_flags_of_from_run_beside_a_command() {
    let home = Home::new();
    for flag in ["--serve", "--test-data", "--model"] {
        let refused = home.run(&["init", flag, "x", "--", "python3", "train.py"]);
        assert!(code(&refused) == 3 && err(&refused).contains(flag), "{}", err(&refused));
    }
    assert!(!home.path().join("runyard.yaml").exists());
}

#[test]
fn init_writes_valid_pipeline_only_once() {
    let home = Home::new();
    home.write("train.py", "");
    let init =
        |flags: &[&str]| home.run(&[&["init"], flags, &["--", "python3", "train.py"]].concat());
    let dry = init(&["--name", "wine", "--dry-run"]);
    assert!(code(&dry) == 0 && out(&dry).contains("name: wine"), "{}", err(&dry));
    assert!(!home.path().join("runyard.yaml").exists());
    assert_eq!(code(&init(&["--name", "wine"])), 0);
    let written = fs_err::read_to_string(home.path().join("runyard.yaml")).expect("is there");
    assert_eq!(written, out(&dry));
    assert!(home.path().join(".runyardignore").exists());
    assert_eq!(code(&home.run(&["validate", "--strict"])), 0);
    home.write("runyard.yaml", "mine");
    let again = init(&["--name", "wine"]);
    assert_eq!(code(&again), 6);
    assert_eq!(fs_err::read_to_string(home.path().join("runyard.yaml")).expect("is there"), "mine");
    assert_eq!(code(&init(&["--name", "wine", "--force"])), 0);
    assert_eq!(code(&init(&["--name", "No Name", "--force"])), 3);
}

#[test]
fn missing_cluster_error_suggests_runyard_dev() {
    let home = Home::new();
    let none = home.run(&["ps"]);
    assert_eq!(code(&none), 3);
    assert!(err(&none).contains("runyard dev") && out(&none).is_empty(), "{}", err(&none));
    let doctor = home.run(&["doctor", "--json"]);
    let checks: serde_json::Value = serde_json::from_slice(&doctor.stdout).expect("JSON");
    assert!(checks["items"].as_array().is_some_and(|items| items.len() >= 4));
}

#[test]
fn doctor_runs_host_checks_if_agent_state_exists() {
    let home = Home::new();
    let names = || {
        let doctor = home.run(&["doctor", "-o", "jsonl"]);
        let lines: Vec<serde_json::Value> =
            out(&doctor).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        lines.iter().map(|check| check["name"].as_str().expect("a name").to_owned()).collect()
    };
    let before: Vec<String> = names();
    home.write(".local/state/runyard/agent/agent.json", "{}");
    let after: Vec<String> = names();
    for part in ["disk", "isolation", "GPUs", "shared memory"] {
        assert!(!before.iter().any(|name| name == part), "{before:?}");
        assert!(after.iter().any(|name| name == part), "{part} is missing in {after:?}");
    }
}

/// Saves a context, with a new CA, for an address where nothing listens. Returns its path.
fn login(home: &Home) -> std::path::PathBuf {
    use runyard_transport::{ContextStore, CredentialsFile, ca::Ca, token::UserToken};
    let ca = Ca::create("test", std::time::SystemTime::now()).expect("a CA");
    let contexts = ContextStore::at(home.path().join(".config/runyard"));
    let name = runyard_types::Name::new("lab").expect("a name");
    let credentials = CredentialsFile {
        addresses: vec!["127.0.0.1:1".into()],
        ca: vec![ca.certificate().clone()],
        token: Some(UserToken::generate()),
    };
    contexts.save(&name, &credentials).expect("saves");
    contexts.set_current(&name).expect("sets");
    contexts.path(&name)
}

#[test]
fn config_explain_names_the_token_that_is_sent() {
    let home = Home::new();
    let stored = fs_err::read_to_string(login(&home)).expect("it is there");
    let mine = runyard_transport::token::UserToken::generate().expose();
    let token_from = |arguments: &[&str]| {
        let arguments = [&["config", "explain", "--json"], arguments].concat();
        let said = home.run_with(&arguments, &[("RUNYARD_TOKEN", &mine)]);
        assert!(!out(&said).contains(&mine), "the token itself is not shown");
        let settings: serde_json::Value = serde_json::from_slice(&said.stdout).expect("JSON");
        let items = settings["items"].as_array().expect("a list").clone();
        let token = items.into_iter().find(|item| item["name"] == "token").expect("a token");
        token["from"].as_str().expect("text").to_owned()
    };
    assert_eq!(token_from(&[]), "RUNYARD_TOKEN");
    // With a config like the one `runyard dev` writes, the directory's cluster gets the directory's
    // token.
    home.write(".runyard/config.toml", "credentials = 'dev.toml'");
    home.write(".runyard/dev.toml", &stored);
    let file = home.path().join(".runyard/dev.toml");
    use std::os::unix::fs::PermissionsExt;
    fs_err::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).expect("chmod");
    assert!(token_from(&[]).contains("dev.toml"), "{}", token_from(&[]));
    // A cluster that the user selects explicitly gets the user's token.
    assert_eq!(token_from(&["--context", "lab"]), "RUNYARD_TOKEN");
    assert_eq!(token_from(&["--address", "127.0.0.1:1"]), "RUNYARD_TOKEN");
}

#[test]
fn unreachable_cluster_exits_69_and_doctor_reports_it() {
    use std::os::unix::fs::PermissionsExt;
    let home = Home::new();
    let lab = login(&home);
    let stored = fs_err::read_to_string(&lab).expect("it is there");
    assert_eq!(code(&home.run(&["doctor"])), 1);
    let contexts = home.run(&["context", "ls", "-q"]);
    assert_eq!(out(&contexts), "lab\n");
    assert_eq!(code(&home.run(&["context", "use", "nope"])), 5);
    // The files of a stopped `runyard dev` cluster: the client must not retry.
    home.write(".runyard/config.toml", "credentials = 'dev/credentials.toml'");
    home.write(".runyard/dev/credentials.toml", &stored);
    let file = home.path().join(".runyard/dev/credentials.toml");
    fs_err::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).expect("chmod");
    // The `dev` context names the same cluster from other directories.
    fs_err::copy(&lab, lab.with_file_name("dev.toml")).expect("copied");
    let check = |call: &[&str], from: &str| {
        let ps = home.run(call);
        let said = err(&ps);
        assert_eq!(code(&ps), 69, "{said}");
        let parts = ["127.0.0.1:1", from, "`runyard dev`"];
        assert!(parts.iter().all(|part| said.contains(part)), "{said}");
        assert!(!said.contains("retrying"), "{said}");
    };
    check(&["ps"], "dev/credentials.toml");
    check(&["ps", "--context", "dev"], "context `dev`");
    // The PID file is from before a reboot.
    let before = r#"{"pid":1,"started":1,"boot":"another"}"#;
    home.write(".runyard/dev/pids/coordinator.json", before);
    check(&["ps"], "dev/credentials.toml");
}

#[test]
fn a41_a_readable_context_is_refused_before_anything_is_sent() {
    use std::os::unix::fs::PermissionsExt;
    let home = Home::new();
    let path = login(&home);
    fs_err::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("chmod");
    let ps = home.run(&["ps"]);
    assert_eq!(code(&ps), 4, "{}", err(&ps));
    assert!(err(&ps).contains("chmod 600"), "{}", err(&ps));
}

#[test]
fn explain_schema_and_version_work_offline() {
    let home = Home::new();
    let page = home.run(&["explain", "ry0202"]);
    assert!(code(&page) == 0 && out(&page).starts_with("# RY0202"), "{}", out(&page));
    assert_eq!(code(&home.run(&["explain", "RY9999"])), 5);
    assert!(out(&home.run(&["explain"])).lines().count() > 20);
    let schema: serde_json::Value =
        serde_json::from_slice(&home.run(&["schema"]).stdout).expect("JSON");
    assert_eq!(schema["$schema"], "http://json-schema.org/draft-07/schema#");
    let version: serde_json::Value =
        serde_json::from_slice(&home.run(&["version", "--json"]).stdout).expect("JSON");
    assert_eq!(version["client"]["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(version["client"]["build"], "full");
    assert_eq!(code(&home.run(&["nonsense"])), 3);
    assert_eq!(code(&home.run(&["--help"])), 0);
}

#[test]
fn a_results_file_is_described() {
    let home = Home::new();
    let rows: String = (0..200)
        .map(|i| format!("{i},{},{}\n", i % 3, (i % 3 + usize::from(i % 10 == 0)) % 3))
        .collect();
    home.write("rows.csv", &format!("example_id,y_true,y_pred\n{rows}"));
    let checked = home.run(&["results", "check", "rows.csv", "--json"]);
    let value: serde_json::Value = serde_json::from_slice(&checked.stdout).expect("JSON");
    assert_eq!(value["examples"], 200, "{value:#}");
    assert_eq!(value["metrics"]["correct"]["mean"], 0.9);
    assert_eq!(code(&home.run(&["results", "check", "none.csv"])), 5);
    home.write("odd.csv", "a,b\n1,2\n");
    let odd = home.run(&["results", "check", "odd.csv"]);
    assert!(code(&odd) == 3 && err(&odd).contains("odd.csv"), "{}", err(&odd));
}

#[test]
fn results_check_takes_the_options_of_a_stage() {
    let home = Home::new();
    home.write("rows.csv", "key,gold,out,weight,error\na,1,1,3,\nb,1,0,1,\nc,0,0,4,\nd,1,,2,oom\n");
    let check = |more: &[&str]| {
        let columns = ["--column=id=key", "--column=y_true=gold", "--column=y_pred=out"];
        home.run(&[&["results", "check", "rows.csv", "--json"], &columns[..], more].concat())
    };
    let figures = |more: &[&str]| {
        let value: serde_json::Value = serde_json::from_slice(&check(more).stdout).expect("JSON");
        [&value["metrics"]["correct"]["mean"], &value["set_metrics"]["recall"]["value"]]
            .map(|figure| (figure.as_f64().expect("a number") * 1000.0).round())
    };
    assert_eq!(figures(&[]), [700.0, 500.0]);
    assert_eq!(figures(&["--error-rows", "drop <= 25%"]), [875.0, 750.0]);
    for wrong in ["--error-rows=fail", "--error-rows=skip", "--column=gold", "--id=gold"] {
        assert_eq!(code(&check(&[wrong])), 3, "{wrong}");
    }
}

#[test]
fn results_check_lists_flat_metrics_that_are_not_finite() {
    let home = Home::new();
    home.write("metrics.json", r#"{"bleu": NaN, "rouge": 0.5}"#);
    let checked = home.run(&["results", "check", "metrics.json"]);
    let text = String::from_utf8_lossy(&checked.stdout);
    assert!(text.contains("bleu") && text.contains("NaN or infinite"), "{text}");
}

#[test]
fn broken_stdout_pipe_is_not_an_error() {
    let home = Home::new();
    let script =
        format!("{} explain | head -n 1; exit ${{PIPESTATUS[0]}}", env!("CARGO_BIN_EXE_runyard"));
    let output = Command::new("bash").args(["-c", &script]).current_dir(home.path()).output();
    let output = output.expect("bash starts");
    assert_eq!((code(&output), err(&output).as_str()), (0, ""));
}
