//! Tests the demo, which checks itself and exits 0 only if every step ends as described.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use runyard_harness::{
    ProcessSweeper, exclusive_host, processes_of, skip, wait_for, wait_none_left, write_script,
};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(120);

/// Returns a demo command whose cache outlives the test, so that the environment is built only
/// once.
fn demo(dir: &Path) -> Command {
    let mut command = Command::new(BINARY);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RUNYARD_") {
            command.env_remove(name);
        }
    }
    let own = crate::target_tmpdir();
    command
        .arg("demo")
        .arg("--dir")
        .arg(dir)
        .env("XDG_CACHE_HOME", own.join("cache"))
        .env("XDG_CONFIG_HOME", dir.join("config"))
        .env("NO_COLOR", "1")
        .stdin(Stdio::null());
    command
}

fn folder(prefix: &str) -> tempfile::TempDir {
    tempfile::Builder::new().prefix(prefix).tempdir_in(crate::target_tmpdir()).expect("a folder")
}

/// Returns the local ports that the demo's output mentions.
fn ports(said: &str) -> Vec<u16> {
    let parts = said.split("127.0.0.1:").skip(1);
    let mut ports: Vec<u16> = parts
        .filter_map(|part| part.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok())
        .collect();
    ports.sort_unstable();
    ports.dedup();
    ports
}

#[test]
#[ignore = "long: installs Python packages and trains models"]
fn demo_runs_to_completion_as_documented() {
    // Any of these settings would make the demo's commits or pushes fail.
    let user = folder("demo-user-");
    let config = user.path().join("gitconfig");
    let text = "[commit]\ngpgSign = true\n[gpg]\nprogram = false\n[protocol]\nallow = never\n";
    std::fs::write(&config, text).expect("written");
    let starts = [("$ git push origin main", 5), ("$ runyard repos add ", 1), ("$ runyard run", 0)];
    run_to_completion(("GIT_CONFIG_GLOBAL", &config), &starts);
}

#[test]
#[ignore = "long: installs Python packages and trains models"]
fn demo_without_git_submits_its_runs() {
    let programs = folder("demo-path-");
    // An environment links to the path of its interpreter. That must not be in this directory,
    // which a stage's private `/tmp` may hide.
    let python = runyard_testkit::python3();
    if !python.is_absolute() {
        return skip("python3 is not installed");
    }
    let wrapper = programs.path().join("python3");
    write_script(&wrapper, &format!("#!/bin/sh\nexec '{}' \"$@\"\n", python.display()));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).filter_map(|dir| std::fs::read_dir(dir).ok());
    for program in folders.flatten().flatten().filter(|one| one.file_name() != "git") {
        // The first program of each name wins, as on the real `PATH`.
        let _ =
            std::os::unix::fs::symlink(program.path(), programs.path().join(program.file_name()));
    }
    let starts = [("git is not available", 1), ("$ runyard run", 5), ("$ git", 0)];
    run_to_completion(("PATH", programs.path()), &starts);
}

/// Runs the whole demo with one more variable. `counts` says how often each text must be printed.
fn run_to_completion((name, value): (&str, &Path), counts: &[(&str, usize)]) {
    let _host = exclusive_host();
    let dir = folder("demo-");
    let _sweep = ProcessSweeper::of(dir.path());
    let output = demo(dir.path()).env(name, value).output().expect("the binary starts");
    let (said, errors) = (
        String::from_utf8_lossy(&output.stdout).into_owned(),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    );
    let told = format!("{said}\n{errors}");
    if told.contains("cannot build the Python environment")
        || told.contains("cannot start the demo")
    {
        let why = told.lines().rfind(|line| line.contains("cannot")).unwrap_or_default();
        return skip(why);
    }
    assert!(output.status.success(), "{told}");
    for (text, count) in counts {
        assert_eq!(said.matches(text).count(), *count, "`{text}` in\n{told}");
    }
    for part in [
        "kill -9",
        "each of the 16 trials ran once",
        "$ runyard sweep show digits-2",
        "version 2 rolled out",
        "smallest detectable difference",
        "rejected by the gate; nothing was deployed",
        "rolled back automatically",
        "digits is pinned, because it was rolled back",
        "the faulty model stayed out",
        "$ runyard releases digits",
        "runyard approve digits-5/gate",
        "moved from version 3 to 2 by rollback",
        "restored from the cache",
        "(simulated)",
        "web UI",
        "runyard init --from-run RUN --serve",
    ] {
        assert!(said.contains(part), "`{part}` is missing in\n{told}");
    }
    wait_none_left(dir.path());
    let named = ports(&said);
    assert!(named.len() >= 2, "a coordinator and a gateway: {named:?}");
    for port in named {
        // Retry: a client whose ephemeral port equals the target port connects to itself.
        wait_for(&format!("port {port} to be closed"), PATIENCE, || {
            match TcpStream::connect(("127.0.0.1", port)) {
                Ok(_) => Err("it is open".to_owned()),
                Err(_) => Ok(()),
            }
        });
    }
    let left: Vec<_> =
        std::fs::read_dir(dir.path()).expect("is there").flatten().map(|e| e.file_name()).collect();
    assert!(left.iter().all(|name| name == "config"), "left behind: {left:?}");
}

#[test]
fn ctrl_c_leaves_no_process_behind() {
    let dir = folder("demo-");
    let _sweep = ProcessSweeper::of(dir.path());
    let mut child = demo(dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    wait_for("the demo's agents", PATIENCE, || {
        let all = processes_of(dir.path());
        let agents = all.iter().filter(|text| text.contains(" agent --dir")).count();
        match (agents, child.try_wait()) {
            (2.., _) => Ok(()),
            (_, Ok(Some(status))) => panic!("it ended: {status}"),
            _ => Err(format!("{all:?}")),
        }
    });
    let pid = nix_pid(&child);
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).expect("it lives");
    let status = wait_for("the demo's end", PATIENCE, || {
        child.try_wait().expect("it is ours").ok_or_else(|| "it goes on".to_owned())
    });
    assert_eq!(status.code(), Some(130));
    wait_none_left(dir.path());
}

#[test]
fn demo_reports_missing_prerequisites_before_starting_anything() {
    let dir = folder("demo-");
    let output = demo(dir.path()).env("PATH", dir.path()).output().expect("the binary starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    for part in
        ["cannot start the demo", "neither `python3` nor `uv`", "install Python 3.9 or newer"]
    {
        assert!(errors.contains(part), "`{part}` is missing in {errors}");
    }
    assert!(output.stdout.is_empty(), "nothing was begun");
}

fn nix_pid(child: &std::process::Child) -> nix::unistd::Pid {
    nix::unistd::Pid::from_raw(child.id().cast_signed())
}
