//! Tests which changes count as a new server for a model that was rolled back.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_pipeline::StageKind;
use runyard_proto::v1::CodeFile;
use runyard_state::entity::Run;
use runyard_state::{Command, Deploy, ReportRevision, RevisionOutcome, RevisionStep};
use runyard_test_state::{StateFixture, task};
use runyard_types::{Digest, ProjectName};

use crate::deploy::{CodeSnapshots, NoSnapshots, SnapshotReader, changed_servers, spec};

const PIPELINE: &str = r#"version: 1
name: digits
stages:
  serve:
    env: { MODE: fast, COMMIT: "${{ git.commit }}" }
    deploy: { name: digits, model: digits@1, run: python app/serve.py, drain: 5s }
"#;

const FILES: [(&str, &str); 6] = [
    ("app/serve.py", "from . import codec  # not train.py\nopen('limits.json')\n"),
    ("app/codec.py", "import json, shared.text as text\n"),
    ("shared/text.py", ""),
    ("limits.json", "{}"),
    ("train.py", "import shared.text\n"),
    ("README.md", ""),
];

/// Every snapshot has `FILES`. That of the second run differs in one file.
struct Edited(&'static str);

impl CodeSnapshots for Edited {
    fn listing(&self, _: &ProjectName, root: Digest) -> Option<Vec<CodeFile>> {
        let file = |(path, _): (&str, &str)| {
            let is_edited = path == self.0 && root == Digest::of(b"digits-2");
            CodeFile { path: path.into(), executable: false, chunks: vec![is_edited.to_string()] }
        };
        Some(FILES.map(file).into())
    }

    fn reader<'a>(&'a self, _: &'a ProjectName, _: Digest) -> SnapshotReader<'a> {
        Box::new(|path| BTreeMap::from(FILES).get(path).map(|text| (*text).to_owned()))
    }
}

/// Submits the run `name` with its own commit and code snapshot.
fn submit(env: &mut StateFixture, name: &str, pipeline: &str) -> Arc<Run> {
    env.submit(pipeline);
    let key = (ProjectName::default_project(), name.parse().expect("a run"));
    let run = env.state.runs.get_mut(&key).expect("it was submitted");
    Arc::make_mut(run).code_root = Some(Digest::of(name.as_bytes()));
    Arc::make_mut(run).git.commit = name.to_owned();
    Arc::clone(run)
}

/// Rolls back the revision of `PIPELINE`, and returns whether a run of `pipeline` changes its
/// server.
fn is_changed(snapshots: &dyn CodeSnapshots, pipeline: &str) -> bool {
    let mut env = StateFixture::new();
    env.state.version = runyard_state::STATE_VERSION;
    env.model();
    let run = submit(&mut env, "digits-1", PIPELINE);
    let stage = run.pipeline.stage("serve").expect("a stage");
    let StageKind::Deploy(deploy) = &stage.kind else { unreachable!("it deploys") };
    let serve = &env.state.tasks[&task("digits-1/serve")];
    let spec = spec(&|_, _, _| Ok(String::new()), &env.state, &run, stage, deploy, serve);
    let (project, deployment) = (run.project.clone(), deploy.name.clone());
    env.ok(Command::Deploy(Box::new(Deploy {
        project: project.clone(),
        deployment: deployment.clone(),
        spec: spec.expect("a spec"),
        task: None,
        changed_servers: Vec::new(),
    })));
    env.advance(1, RevisionStep::Serving);
    let what = RevisionOutcome::RolledBack { reason: "errors".into(), affected: 1 };
    let report = ReportRevision { project, deployment, revision: 1, what, requests: 1, errors: 1 };
    env.ok(Command::ReportRevision(report));
    let run = submit(&mut env, "digits-2", pipeline);
    !changed_servers(snapshots, &env.state, &run, Digest::of(b"model")).is_empty()
}

#[test]
fn only_files_that_the_server_uses_change_it() {
    for path in ["app/serve.py", "app/codec.py", "shared/text.py", "limits.json"] {
        assert!(is_changed(&Edited(path), PIPELINE), "{path}");
    }
    for path in ["", "train.py", "README.md"] {
        assert!(!is_changed(&Edited(path), PIPELINE), "{path}");
    }
    assert!(!is_changed(&NoSnapshots, PIPELINE));
}

#[test]
fn only_settings_that_affect_a_replica_change_the_server() {
    for (from, to, expected) in [
        ("MODE: fast", "MODE: safe", true),
        ("MODE: fast, ", "", true),
        ("version: 1", "version: 2", true),
        ("serve.py", "serve.py --threads 2", true),
        ("drain: 5s", "drain: 5s, replicas: 2", true),
        ("    env:", "    resources: { memory: 9GiB }\n    env:", true),
        ("drain: 5s", "drain: 9s, keep-warm: 1h", false),
        (
            "name: digits, model: digits@1, run: python",
            "name: b, model: digits@1, run: pypy",
            false,
        ),
    ] {
        assert_eq!(is_changed(&Edited(""), &PIPELINE.replace(from, to)), expected, "{to}");
    }
}
