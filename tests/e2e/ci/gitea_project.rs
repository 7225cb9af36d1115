//! A cluster, a Gitea and a working copy of a tiny model, with the steps that a team takes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use runyard_harness::{
    HaCluster, HaClusterOptions, free_address, http_request, wait_for, write_files,
};
use serde_json::{Value, json};

use super::gitea_server::{Gitea, output_of};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

const PIPELINE: &str = r#"version: 3
name: sizes
triggers:
  push: { branches: [main] }
  pull_request: {}
defaults:
  resources: { cpu: 0.1 }
stages:
  train:
    run: python3 -S train.py
    outputs: { model: { path: model, type: model } }
  eval:
    evaluates: { model: train.model }
    run: python3 -S evaluate.py
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: sizes@champion, if-none: absolute }
      checks:
        accuracy: { metric: correct, min: 0.5, margin: 0.02 }
      promote: { model: train.model, to: sizes@champion }
  serve:
    needs: gate
    deploy:
      name: sizes
      model: sizes@champion
      run: exec python3 -S -u -m http.server --bind "$HOST" "$PORT" --directory "$RUNYARD_MODEL"
      ready: { path: /threshold, within: 1m }
      drain: 1s
"#;

const TRAIN: &str = r#"import pathlib
pathlib.Path("model").mkdir()
pathlib.Path("model/threshold").write_text("THRESHOLD")
"#;

/// Numbers from 200 up are large, so a model is better the closer its threshold is to 200.
const EVALUATE: &str = r#"import os, pathlib
threshold = int(pathlib.Path(os.environ["RUNYARD_INPUT_MODEL"], "threshold").read_text())
with open("rows.csv", "w") as rows:
    print("example_id,correct", file=rows)
    for number in range(400):
        print(number, int((number >= threshold) == (number >= 200)), sep=",", file=rows)
"#;

pub(super) struct Project {
    pub(super) cluster: HaCluster,
    pub(super) gitea: Gitea,
    gateway: SocketAddr,
    /// The working copy.
    pub(super) folder: PathBuf,
}

impl Project {
    /// Starts a project whose model is a threshold.
    pub(super) fn start(coordinators: u32) -> Self {
        Self::start_with(coordinators, &[("runyard.yaml", PIPELINE), ("evaluate.py", EVALUATE)])
    }

    pub(super) fn start_with(coordinators: u32, files: &[(&str, &str)]) -> Self {
        let gateway = free_address();
        let offer = ["--simulate-gpus", "1", "--cpus", "2", "--gateway", &gateway.to_string()];
        let options =
            HaClusterOptions { offer: offer.map(Into::into).into(), ..Default::default() };
        let cluster = HaCluster::start_in(options, BINARY, coordinators, 1);
        let folder = cluster.folder("ml");
        write_files(&folder, files);
        let project = Self { cluster, gitea: Gitea::start(), gateway, folder };
        project.git(&["init", "--initial-branch=main"]);
        project
    }

    /// Connects the repository with Gitea's token and further `flags`.
    pub(super) fn connect(&self, flags: &[&str]) {
        self.set_secret("GITEA_TOKEN", &self.gitea.token);
        let url = self.gitea.url();
        let add = ["repos", "add", &url, "--forge", "gitea", "--credential", "GITEA_TOKEN"];
        self.cluster.cli(&self.folder, &[&add, flags].concat()).exits(0);
    }

    pub(super) fn set_secret(&self, name: &str, value: &str) {
        let (root, file) = (self.cluster.root(), self.cluster.root().join("secret"));
        fs_err::write(&file, value).expect("the value is written");
        let token = fs_err::read_to_string(self.cluster.home("c1").join("admin.token"));
        output_of(
            Command::new(BINARY)
                .args(["secrets", "set", name])
                .env_clear()
                .env("HOME", root)
                .env("RUNYARD_ADDRESS", self.cluster.addresses())
                .env("RUNYARD_CA", root.join("ca.pem"))
                .env("RUNYARD_TOKEN", token.expect("a token").trim())
                .stdin(fs_err::File::open(file).expect("the value is readable").into_file()),
        );
    }

    /// Pushes a commit whose model has this threshold to `branch`, and returns its ID.
    pub(super) fn push(&self, branch: &str, threshold: u32) -> String {
        let train = TRAIN.replace("THRESHOLD", &threshold.to_string());
        write_files(&self.folder, &[("train.py", &train)]);
        self.commit_and_push(branch, &format!("Set the threshold to {threshold}"))
    }

    /// Commits the working copy, pushes it to `branch`, and returns the commit's ID.
    pub(super) fn commit_and_push(&self, branch: &str, message: &str) -> String {
        self.git(&["add", "."]);
        self.git(&["commit", "-m", message]);
        self.git(&["push", &self.gitea.push_url(), &format!("HEAD:refs/heads/{branch}")]);
        self.git(&["rev-parse", "HEAD"])
    }

    /// Makes `main` require the status `context`.
    pub(super) fn require_status(&self, context: &str) {
        let protection = json!({
            "rule_name": "main",
            "enable_push": true,
            "enable_status_check": true,
            "status_check_contexts": [context],
        });
        self.gitea.post("branch_protections", &protection).expect("a required check");
    }

    /// Tries to merge a pull request, once Gitea has checked it for conflicts.
    pub(super) fn merge(&self, number: u64) -> Result<Value, String> {
        wait_for("Gitea to check the pull request", PATIENCE, || {
            match self.gitea.post(&format!("pulls/{number}/merge"), &json!({ "Do": "squash" })) {
                Err(error) if error.contains("try again later") => Err(error),
                result => Ok(result),
            }
        })
    }

    /// Waits until the only status of `commit` has this context and state.
    pub(super) fn wait_status(&self, commit: &str, context: &str, state: &str) {
        wait_for(&format!("the status {state} of {context}"), PATIENCE, || {
            let combined = self.gitea.get(&format!("commits/{commit}/status"))?;
            match combined["statuses"].as_array().map(Vec::as_slice) {
                Some([only]) if only["context"] == context && only["status"] == state => Ok(()),
                _ => Err(format!("{}\n{}", combined["statuses"], self.describe())),
            }
        });
    }

    /// Waits until a pull request's only comment contains `text`. Returns its ID and body.
    pub(super) fn wait_comment(&self, number: u64, text: &str) -> (Value, String) {
        wait_for(&format!("one comment with `{text}`"), PATIENCE, || {
            let comments = self.gitea.get(&format!("issues/{number}/comments"))?;
            let body = comments[0]["body"].as_str().unwrap_or_default();
            match body.contains(text) && comments[1].is_null() {
                true => Ok((comments[0]["id"].clone(), body.to_owned())),
                false => Err(format!("{comments}\n{}", self.describe())),
            }
        })
    }

    /// Waits until the gateway answers with the model that has this threshold.
    pub(super) fn wait_served(&self, threshold: u32) {
        wait_for(&format!("the model with the threshold {threshold}"), PATIENCE, || {
            match http_request(self.gateway, "/sizes/threshold") {
                Ok((200, body)) if body == threshold.to_string() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }

    /// Returns the commit that the champion of `model` was registered from.
    pub(super) fn champion_commit(&self, model: &str) -> Value {
        let model = self.json(&["models", "get", model]);
        let mut versions = model["versions"].as_array().into_iter().flatten();
        let champion = versions.find(|entry| entry["version"] == model["aliases"][0]["version"]);
        champion.expect("a champion")["commit"].clone()
    }

    /// Returns all runs, oldest first.
    pub(super) fn runs(&self) -> Vec<Value> {
        let names = self.cluster.cli(&self.folder, &["ps", "--all", "-q"]).exits(0).stdout;
        let mut runs: Vec<_> = names.lines().map(|run| self.json(&["describe", run])).collect();
        runs.sort_by_key(|run| run["created_ms"].as_u64());
        runs
    }

    pub(super) fn json(&self, args: &[&str]) -> Value {
        self.cluster.cli(&self.folder, &[args, &["-o", "json"]].concat()).exits(0).json()
    }

    fn describe(&self) -> String {
        self.cluster.cli(&self.folder, &["repos", "get", "ml"]).to_string()
    }

    pub(super) fn git(&self, args: &[&str]) -> String {
        output_of(
            Command::new("git")
                .args(["-c", "user.name=owner", "-c", "user.email=owner@example.invalid"])
                .args(args)
                .current_dir(&self.folder)
                .env_clear()
                .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
                .env("GIT_CONFIG_NOSYSTEM", "1"),
        )
    }
}
