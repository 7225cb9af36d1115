//! Tests `shell --jupyter` and the guide's notebook stage, with the real JupyterLab and papermill.

use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{BackgroundCommand, skip};
use serde_json::json;

use super::*;

const GUIDE: &str = include_str!("../../../docs/guide/inside.md");
const BROWSER: &str = include_str!("jupyter_browser.py");

/// Returns the virtual environment that has JupyterLab and papermill, or reports a skip.
fn environment() -> Option<String> {
    let Ok(python) = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON") else {
        skip("RUNYARD_TEST_MLFLOW3_PYTHON does not name a Python with JupyterLab and papermill");
        return None;
    };
    Some(Path::new(&python).ancestors().nth(2)?.display().to_string())
}

/// Starts `runyard shell --jupyter`, and returns it with its link.
fn jupyter(cluster: &Cluster, folder: &Path, args: &[&str]) -> (BackgroundCommand, String) {
    let mut command = cluster.cli_begun(folder, &[&["shell", "--jupyter"], args].concat());
    let mut link = String::new();
    BufReader::new(command.stdout.take().expect("piped")).read_line(&mut link).expect("a line");
    if link.is_empty() {
        panic!("{:?}", command.wait_with_output());
    }
    (command, link.trim().to_owned())
}

/// Returns the text of the only file in `folder` or below whose name is `name`.
fn downloaded(folder: &Path, name: &str) -> String {
    let mut find = Command::new("find");
    find.arg(folder).args(["-type", "f", "-name", name, "-exec", "cat", "{}", ";"]);
    String::from_utf8_lossy(&find.output().expect("it runs").stdout).into_owned()
}

#[test]
#[ignore = "long: runs the real JupyterLab"]
fn jupyter_runs_a_kernel_through_the_forward_and_its_notebook_is_kept() {
    let Some(venv) = environment() else { return };
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let desk = cluster.folder("desk");
    write_files(&desk, &[("notes", "mine\n")]);
    let (path, home) = (format!("PATH={venv}/bin:/usr/bin:/bin"), "HOME=/tmp");
    let flags = ["--gpus", "1", "--idle", "8s", "--env", &path, "--env", home];
    let browse = |link: &str| {
        let mut python = Command::new(format!("{venv}/bin/python"));
        let output = python.args(["-c", BROWSER]).env("LINK", link).output();
        CliOutput::new("the browser".into(), output.expect("it starts")).exits(0)
    };

    let (first, link) = jupyter(&cluster, &desk, &flags);
    let (_, token) = link.split_once("token=").expect("a token");
    assert!(!processes_of(cluster.root()).iter().any(|line| line.contains(token)));
    assert_eq!(browse(&link).stdout, "main 42\n");

    // The connection breaks while a cell runs for longer than the idle timeout.
    drop(first);
    let work = cluster.agent_dir("node-1");
    wait_for("the cell's file", OVER, || match downloaded(&work, "cell-ended") {
        text if text.is_empty() => Err(cluster.run("shell-1")?["state"].to_string()),
        _ => Ok(()),
    });
    let (second, again) = jupyter(&cluster, &desk, &["shell-1"]);
    assert!(again.ends_with(token), "it is the same server: {again}");

    // A forward without a browser does not keep the stage.
    assert_eq!(cluster.wait_over("shell-1", OVER)["state"], "succeeded");
    assert!(second.wait_with_output().status.success());

    let (third, _) =
        jupyter(&cluster, &desk, &[&flags[..], &["--resume-from", "shell-1"]].concat());
    let edited = cluster.cli(&desk, &["exec", "shell-2", "cat", "idea.ipynb"]).exits(0);
    assert!(edited.stdout.contains("an idea"), "{edited}");
    kill(Pid::from_raw(third.id().cast_signed()), Signal::SIGINT).expect("it runs");
    let ended = CliOutput::new("shell --jupyter".into(), third.wait_with_output()).exits(0);
    assert!(ended.stderr.contains("runyard artifacts get shell-2"), "{ended}");
    let downloads = cluster.folder("downloads");
    cluster.cli(&downloads, &["artifacts", "get", "shell-2"]).exits(0);
    assert!(downloaded(&downloads, "idea.ipynb").contains("an idea"));
}

#[test]
#[ignore = "long: runs the real papermill"]
fn notebook_stage_of_the_guide_gets_its_parameter_and_keeps_a_failed_notebook() {
    let Some(venv) = environment() else { return };
    let (_, example) = GUIDE.split_once("```yaml\n").expect("an example");
    let (example, _) = example.split_once("```").expect("its end");
    let set_up = format!("python: {{ venv: \"{venv}\" }}\n    env: {{ HOME: /tmp }}");
    let pipeline = example.replace("python: requirements.txt", &set_up);
    let cell = |id: &str, source: &str, tags: &[&str]| {
        json!({ "id": id, "cell_type": "code", "source": source, "metadata": { "tags": tags },
                "outputs": [], "execution_count": null })
    };
    let notebook = json!({
        "nbformat": 4, "nbformat_minor": 5,
        "metadata": { "kernelspec": { "name": "python3", "display_name": "Python", "language": "python" } },
        "cells": [cell("a", "lr = 9", &["parameters"]), cell("b", "print('steps', 1 / lr)", &[])],
    });

    let cluster = Cluster::builder(BINARY).agents(1).start();
    let desk = cluster.folder("desk");
    write_files(&desk, &[("runyard.yaml", &pipeline), ("train.ipynb", &notebook.to_string())]);
    let executed = |run: &str, flags: &[&str]| {
        let folder = cluster.folder(run);
        wait_for("the executed notebook", OVER, || {
            let said = cluster.cli(&folder, &[&["artifacts", "get", run], flags].concat());
            if said.code == Some(0) {
                Ok(downloaded(&folder, "executed.ipynb"))
            } else {
                Err(said.to_string())
            }
        })
    };

    let good = cluster.cli(&desk, &["run", "-p", "lr=0.5"]).exits(0);
    assert!(good.to_string().contains("steps 2.0"), "{good}");
    assert!(executed("analysis-1", &[]).contains("steps 2.0"));
    cluster.cli(&desk, &["run", "-p", "lr=0"]).exits(1);
    assert!(executed("analysis-2", &["--partial"]).contains("ZeroDivisionError"));
}
