//! Tests that a requirement on a git branch is resolved once per run and is part of the cache key.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TIMEOUT: Duration = Duration::from_secs(120);

/// The branch moves while `first` waits. `second` has other requirements, and so builds its own
/// environment afterwards.
const PIPELINE: &str = r#"version: 3
name: pinned
secrets: [LIBRARY]
defaults: { resources: { cpu: 0.1 } }
stages:
  first:
    secrets: [LIBRARY]
    python: requirements.txt
    cache: true
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    run: |
      python -c 'import lib; print("first has", lib.VALUE)'
      while [ ! -e hold/go ]; do sleep 0.1; done
  second:
    needs: [first]
    secrets: [LIBRARY]
    python: requirements-second.txt
    cache: true
    run: python -c 'import lib; print("second has", lib.VALUE)'
"#;

/// A build backend without dependencies, so that no package index is needed.
const BACKEND: &str = r#"import zipfile

def build_wheel(directory, config_settings=None, metadata_directory=None):
    name = "lib-1-py3-none-any.whl"
    with zipfile.ZipFile(f"{directory}/{name}", "w") as wheel:
        wheel.write("lib.py")
        wheel.writestr("lib-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: lib\nVersion: 1\n")
        wheel.writestr("lib-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("lib-1.dist-info/RECORD", "")
    return name
"#;
const PROJECT: &str =
    "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n";

fn git(folder: &Path, args: &str) {
    let mut command = Command::new("git");
    command.args(["-c", "user.name=a", "-c", "user.email=a@localhost"]).args(args.split(' '));
    let output = command.env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(folder).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
}

#[test]
#[ignore = "long: builds four Python environments"]
fn git_branch_is_resolved_once_per_run_and_a_new_commit_misses_the_cache() {
    let cluster = Cluster::builder(BINARY).start();
    // The repository's name stands for a token in its URL.
    let secret = "private-library";
    let library = cluster.folder(secret);
    write_files(&library, &[("pyproject.toml", PROJECT), ("backend.py", BACKEND)]);
    git(&library, "init -b next");
    for value in ["old", "new"] {
        write_files(&library, &[("lib.py", &format!("VALUE = '{value}'\n"))]);
        git(&library, "add .");
        git(&library, "commit -m value");
    }
    git(&library, "branch main next~");
    write_files(&library, &[("secret", secret)]);
    let value = fs_err::File::open(library.join("secret")).expect("the file exists").into_file();
    let set = cluster.command(cluster.root(), &["secrets", "set", "LIBRARY"]).stdin(value).output();
    assert!(set.as_ref().is_ok_and(|set| set.status.success()), "{set:?}");

    let root = library.parent().expect("a parent").display().to_string();
    let requirement = |name| format!("lib @ git+file://{root}/${{LIBRARY}}@{name}\n");
    let code = cluster.folder("code");
    write_files(
        &code,
        &[
            ("runyard.yaml", &cluster.hold().named_in(PIPELINE)),
            ("requirements.txt", &requirement("main")),
            ("requirements-second.txt", "-r requirements.txt\n-c requirements-limits.txt\n"),
            ("requirements-limits.txt", "unused<2\n"),
        ],
    );
    let said = |args: &[&str], parts: &[&str]| {
        let said = cluster.cli(&code, args).exits(0).to_string();
        assert!(parts.iter().all(|part| said.contains(part)) && !said.contains(secret), "{said}");
    };
    said(&["run", "-d"], &[]);
    wait_for("the first stage to run", TIMEOUT, || {
        let run = cluster.run("pinned-1")?;
        let is_running = run["stages"][0]["tasks"][0]["state"] == "running";
        if is_running { Ok(()) } else { Err(run.to_string()) }
    });
    git(&library, "update-ref refs/heads/main next");
    cluster.hold().release();
    cluster.wait_over("pinned-1", TIMEOUT);
    said(&["logs", "pinned-1"], &["first has old", "second has old"]);

    said(&["run"], &["first has new", "second has new"]);
    let second = cluster.run("pinned-2").expect("the run exists");
    let reason = second["stages"][1]["tasks"][0]["cache_reason"].to_string();
    assert!(reason.contains("changed: the commit of file://"), "{second}");
    said(&["plan"], &["restored if", "@main is unchanged"]);
    said(&["run"], &[]);
    let third = cluster.run("pinned-3").expect("the run exists");
    assert_eq!(third["stages"][1]["tasks"][0]["cached"], true, "{third}");

    write_files(&code, &[("requirements.txt", &requirement("gone"))]);
    let failed = cluster.cli(&code, &["run"]);
    assert!(
        failed.code != Some(0) && failed.to_string().contains("no branch or tag `gone`"),
        "{failed}"
    );
}
