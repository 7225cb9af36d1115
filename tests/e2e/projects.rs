//! Tests a cluster whose teams have their own projects, as its admin and a team's member see it.

use runyard_harness::{CliOutput, Cluster, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PIPELINE: &str = "version: 3\nname: job\nstages:\n  a: { run: 'true' }\n";

#[test]
fn login_remembers_its_project_and_lists_span_only_readable_projects() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let folder = cluster.folder("code");
    let admin = |line: &str| cluster.cli(&folder, &line.split(' ').collect::<Vec<_>>()).exits(0);
    let grant = || admin("user set bob --role submitter --project vision").stderr;
    assert!(grant().contains("vision is not among your projects (default)"));
    assert!(!grant().contains("not among"));
    assert_eq!(admin("projects -o name").stdout, "default\nvision\n");
    let created = admin("token create user bob -o json").json();
    let bob = |line: &str| {
        let mut command = cluster.command(&folder, &line.split(' ').collect::<Vec<_>>());
        command.env_remove("RUNYARD_ADDRESS").env_remove("RUNYARD_CA");
        command.env("XDG_CONFIG_HOME", cluster.folder("bob"));
        command.env("RUNYARD_TOKEN", created["token"].as_str().expect("a token"));
        CliOutput::new(line.to_owned(), command.output().expect("it starts"))
    };
    let project = || bob("whoami -o json").exits(0).json()["project"].clone();
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("ca.crt", &admin("cert ca").stdout)]);

    bob(&format!("login {} --ca-file ca.crt", cluster.address())).exits(0);
    assert_eq!(project(), "vision");
    bob("run -d").exits(0);
    admin("run -d --project speech");
    assert_eq!(admin("ps --all-projects -o name").stdout, "speech/job-1\nvision/job-1\n");
    assert_eq!(admin("ps --all-projects -n 1 -o name").stdout, "speech/job-1\n");
    assert_eq!(bob("ps --all-projects -o name").exits(0).stdout, "vision/job-1\n");
    assert_eq!(bob("projects -o name").exits(0).stdout, "vision\n");
    let report = bob("doctor").stdout;
    assert!(report.contains("checked vision") && !report.contains("speech"), "{report}");

    admin("user set bob --role viewer --project speech");
    bob("login --project speech").exits(0);
    bob("login").exits(0);
    assert_eq!(project(), "speech");
    bob("context use default --project vision").exits(0);
    assert_eq!(project(), "vision");
    let script = bob("config explain --token-file other").exits(0);
    assert!(!script.stdout.contains("vision"), "{script}");
    let elsewhere = bob("config explain --address 127.0.0.1:1").exits(0);
    assert!(!elsewhere.stdout.contains("vision"), "{elsewhere}");

    let disabled = admin("user set bob --disable");
    assert!(disabled.stderr.contains("`runyard retry job-1 --project vision`"), "{disabled}");
    let declined = cluster.cli_typed(&folder, &["user", "rm", "bob"], "n\n");
    let (before_question, _) = declined.stderr.split_once("[y/N]").expect("a question");
    assert!(before_question.contains("run job-1 in project vision"), "{declined}");
}
