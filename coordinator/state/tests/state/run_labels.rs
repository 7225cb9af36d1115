//! Tests the titles and tags of runs.

use runyard_state::{Command, DeleteRun, LabelRun, RunLabelChange, SubmitRun};
use runyard_types::{RunName, TimestampMs};

use super::archive::archive;
use super::common::{TestEnv, project};
use super::pipelines::TWO;

fn first() -> RunName {
    "two-1".parse().expect("a run")
}

fn label(title: Option<&str>, tags: &[(&str, Option<&str>)]) -> Command {
    let tags = tags.iter().map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned)));
    let change = RunLabelChange { title: title.map(str::to_owned), tags: tags.collect() };
    Command::LabelRun(LabelRun { project: project(), run: first(), change })
}

#[test]
fn labels_outlive_archiving_pass_to_a_retry_and_end_with_their_run() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    assert!(env.refused(label(Some("wider"), &[])).contains("cluster finalize"));
    env.finalize();
    env.ok(label(Some(" wider "), &[("draft", Some("")), ("data", Some("v1"))]));
    env.cancel("two-1");
    env.ok(Command::ArchiveRuns(archive(&env, &["two-1"])));
    env.ok(label(None, &[("draft", None), ("data", Some("v2"))]));

    let retry = SubmitRun { resubmits: Some(first()), ..env.submission(TWO) };
    env.ok(Command::SubmitRun(Box::new(retry)));
    let (created_at, principal) = (TimestampMs(0), "ann".to_owned());
    env.ok(Command::DeleteRun(DeleteRun {
        project: project(),
        run: first(),
        created_at,
        principal,
    }));
    env.restart();

    let labels = env.state.labels_of(&project(), &env.run("two-2").name).expect("labels");
    assert_eq!(format!("{} {:?}", labels.title, labels.tags), r#"wider {"data": "v2"}"#);
    assert_eq!(env.state.labels_of(&project(), &first()), None);
    assert!(env.refused(label(Some("gone"), &[])).contains("not found"));
}

#[test]
fn limits_count_the_tags_that_a_run_already_has() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    env.submit(TWO);
    let long = "é".repeat(300);
    env.ok(label(None, &[("a", Some(&long))]));
    for (command, expected) in [
        (label(None, &[("b", Some(&long))]), "2 of 1202 bytes"),
        (label(Some(&long), &[]), "300 characters"),
        (label(Some("a\nb"), &[]), "control character"),
        (label(None, &[("a,b", Some(""))]), "invalid tag name `a,b`"),
    ] {
        assert!(env.refused(command).contains(expected), "{expected}");
    }

    env.ok(label(None, &[("a", None)]));
    assert_eq!(env.state.labels_of(&project(), &first()), None);
}
