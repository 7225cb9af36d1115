//! Runs the command lines of workers with this host's shells.

use runyard_proto::agent::Checkpoints;

use super::*;

fn stage(shell: &str, command: &str) -> WorkerSpec {
    let (shell, command) = (shell.into(), command.into());
    WorkerSpec { pipeline_version: 2, shell, command, ..WorkerSpec::default() }
}

fn per_gpu(command: &str) -> WorkerSpec {
    let devices = ["a", "b", "c"].map(String::from).into();
    WorkerSpec { per_gpu: true, devices, ..stage("", command) }
}

/// Starts all ranks and ends them when one fails, as torchrun does.
fn torchrun(pipeline_version: u32, command: &str) -> WorkerSpec {
    let rank = if pipeline_version < 2 { r#"/bin/sh -c "$1""# } else { r#""$@""# };
    // A second failing rank may find the launcher gone.
    let start_rank = format!("LOCAL_RANK=$i {rank} || kill $$ 2>/dev/null");
    let script = format!("trap 'exit 1' TERM; for i in 0 1 2; do ({start_rank}) & done; wait");
    let mut argv = ["/bin/sh", "-c", &script, "torchrun"].map(String::from).to_vec();
    argv.extend((pipeline_version < 2).then(|| command.to_owned()));
    WorkerSpec { pipeline_version, argv, per_gpu: false, ..per_gpu(command) }
}

/// Runs a worker, and returns its exit status and the sorted lines that it had printed by then.
fn run(spec: &WorkerSpec, env: &[(&str, &str)]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().expect("a folder");
    let space = Workspace::create(&dir.path().join("it's a space")).expect("made");
    fs_err::write(space.work_dir().join("helper.py"), "NAME = 'helper'").expect("written");
    let marker = dir.path().join("asked");
    let CommandLine { argv, script } = command_line(spec, &space, &marker);
    if let Some(script) = script {
        fs_err::write(script, &spec.command).expect("written");
    }
    // Write to a file, since a pipe would reach EOF only when the last rank exits.
    let path = dir.path().join("out");
    let file = std::fs::File::create(&path).expect("made");
    let status = std::process::Command::new(&argv[0])
        .args(&argv[1..])
        .current_dir(space.work_dir())
        .env_remove("OMP_NUM_THREADS")
        .envs([("TMPDIR", &space.tmp()), ("ASKED", &marker)])
        .envs([("NPROC_PER_NODE", "3"), ("NODE_RANK", "1"), ("NNODES", "2")])
        .envs(env.iter().copied())
        .stderr(file.try_clone().expect("cloned"))
        .stdout(file)
        .status()
        .expect("ran");
    let text = fs_err::read_to_string(&path).expect("read");
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    (status.code(), lines.join(" "))
}

fn ended(code: i32, output: &str) -> (Option<i32>, String) {
    (Some(code), output.to_owned())
}

#[test]
fn failure_in_an_earlier_line_or_before_a_pipe_fails_only_version_2() {
    for command in ["sh -c 'exit 3'\necho late", "sh -c 'exit 3' | cat\necho late"] {
        for shell in ["", "bash", "/bin/bash"] {
            assert_eq!(run(&stage(shell, command), &[]), ended(3, ""), "{shell}");
        }
        assert_eq!(run(&per_gpu(command), &[]), ended(3, ""));
        assert_eq!(run(&torchrun(2, command), &[]).1, "");
        let old = WorkerSpec { pipeline_version: 1, ..stage("", command) };
        assert_eq!(run(&old, &[]), ended(0, "late"));
    }
    assert_eq!(run(&stage("sh", "false\necho late"), &[]), ended(1, ""));
}

#[test]
fn interpreter_with_arguments_and_first_line_are_taken_literally() {
    assert_eq!(run(&stage("bash -u", "false\necho late"), &[]), ended(0, "late"));
    assert_eq!(run(&stage("", "#!/bin/sh\nfalse\necho late"), &[]), ended(0, "late"));
    assert_eq!(run(&stage("", "#!/usr/bin/env bash -e\nfalse\necho late"), &[]), ended(1, ""));
    assert_eq!(run(&stage("cat", "any text"), &[]), ended(0, "any text"));
    let (code, output) = run(&stage("no-such-program", "x"), &[]);
    assert_eq!(code, Some(127));
    assert!(output.contains("interpreter `no-such-program` was not found"), "{output}");
}

#[test]
fn python_command_imports_from_the_working_directory() {
    let code = "import helper, sys\nprint(helper.NAME)\nsys.exit(4)";
    assert_eq!(run(&stage("python3", code), &[]), ended(4, "helper"));
    assert_eq!(
        run(&stage("", &format!("#!/usr/bin/env python3\n{code}")), &[]),
        ended(4, "helper")
    );
}

#[test]
fn interpreter_is_found_on_the_path_of_the_stage() {
    let venv = tempfile::tempdir().expect("a folder");
    std::os::unix::fs::symlink("/bin/cat", venv.path().join("cat")).expect("linked");
    let path = [("PATH", venv.path().to_str().expect("text"))];
    assert_eq!(run(&stage("", "#!cat"), &path), ended(0, "#!cat"));
    assert_eq!(run(&stage("tac", "x"), &path).0, Some(127));
    assert_eq!(run(&stage("", "echo ${BASH:+bash}"), &path), ended(0, "bash"));
}

#[test]
fn version_1_command_and_explicit_argv_are_not_wrapped() {
    let argv = |spec: &WorkerSpec| {
        command_line(spec, &Workspace::open(Path::new("/s")), Path::new("/asked")).argv
    };
    let mut one = WorkerSpec { command: "python train.py".into(), ..WorkerSpec::default() };
    assert_eq!(argv(&one), ["/bin/sh", "-c", "python train.py"]);
    one.argv = vec!["a b".into(), "c'd".into()];
    assert_eq!(argv(&one), ["a b", "c'd"]);
    let old = torchrun(1, "true");
    assert_eq!(argv(&old), old.argv.iter().map(OsString::from).collect::<Vec<_>>());
    assert!(direct_argv(&stage("python", "./train.py")).is_empty());
}

#[test]
fn shell_is_skipped_only_for_commands_without_shell_semantics() {
    let words = |command: &str| {
        let words = direct_argv(&WorkerSpec { command: command.into(), ..WorkerSpec::default() });
        words.iter().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>()
    };
    assert_eq!(words("/bin/true"), ["/bin/true"]);
    assert_eq!(words("  ./train.py  --lr=0.1 a,b "), ["./train.py", "--lr=0.1", "a,b"]);
    for shells in [
        "",
        "true",
        "python3 train.py",
        "/bin/echo $HOME",
        "/bin/echo *",
        "/bin/echo a;b",
        "/bin/a | /bin/b",
        "/bin/echo 'a b'",
        "/bin/echo \"a\"",
        "/bin/echo ~/x",
        "/bin/sleep 1 &",
        "/bin/a > x",
        "A=/b /bin/true",
        "/bin/true\n/bin/false",
        "/bin/echo \\a",
        "/bin/echo {a,b}",
        "/bin/echo a #b",
        "/bin/echo `a`",
        "/bin/echo !a",
        "/bin/echo ä",
        "/bin/echo\ta",
    ] {
        assert_eq!(words(shells), [""; 0], "{shells:?}");
    }
    let own = WorkerSpec { argv: vec!["/bin/true".into()], ..WorkerSpec::default() };
    assert!(direct_argv(&own).is_empty());
    let ranks = WorkerSpec { command: "/bin/true".into(), per_gpu: true, ..own };
    assert!(direct_argv(&ranks).is_empty());
}

#[test]
fn each_rank_gets_its_position_and_a_share_of_the_threads() {
    let spec = per_gpu("echo $LOCAL_RANK/$LOCAL_WORLD_SIZE:$RANK/$WORLD_SIZE");
    assert_eq!(run(&spec, &[]), ended(0, "0/3:3/6 1/3:4/6 2/3:5/6"));
    let mut spec = per_gpu("echo $OMP_NUM_THREADS");
    assert_eq!(run(&spec, &[]), ended(0, "1 1 1"));
    spec.resources.get_or_insert_default().cpu_milli = 13_000;
    assert_eq!(run(&spec, &[]), ended(0, "4 4 4"));
    assert_eq!(run(&spec, &[("OMP_NUM_THREADS", "7")]), ended(0, "7 7 7"));
}

#[test]
fn first_failure_of_a_rank_ends_all() {
    // The other ranks hang until the output has been read and the directory removed, or print
    // "hung" after 30 s. In a real worker, the shim kills them as soon as the first one fails.
    let command = "[ $LOCAL_RANK = 1 ] && exit 7; exec 2>&-; n=0; while [ $n -lt 300 ]; do \
                   [ -e \"$TMPDIR\" ] || exit; sleep 0.1; n=$((n+1)); done; echo hung";
    for checkpoints in [None, Some(Checkpoints::default())] {
        assert_eq!(run(&WorkerSpec { checkpoints, ..per_gpu(command) }, &[]), ended(7, ""));
    }
}

#[test]
fn rank_that_exits_after_a_checkpoint_request_spares_ranks_that_still_save() {
    let command = "case $LOCAL_RANK in 0) sleep 1; echo 'it is saved'; exit 1 ;; \
                   1) touch \"$ASKED\"; exit 1 ;; esac";
    // Saving takes real time, so the launchers run side by side.
    std::thread::scope(|scope| {
        for spec in [per_gpu(command), torchrun(1, command), torchrun(2, command)] {
            let spec = WorkerSpec { checkpoints: Some(Checkpoints::default()), ..spec };
            scope.spawn(move || assert_eq!(run(&spec, &[]).1, "it is saved", "{spec:?}"));
        }
    });
}
