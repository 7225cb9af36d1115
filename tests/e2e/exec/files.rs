//! Tests copying files to and from workers with `cp` and SSH.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use super::*;

fn text(path: &Path) -> String {
    fs_err::read_to_string(path).expect("text")
}

#[test]
fn cp_copies_a_directory_to_and_from_a_worker() {
    let (cluster, run) = running(PIPELINE);
    let desk = cluster.folder("desk");
    write_files(
        &desk,
        &[("data/a/one", "1\n"), ("data/two words", "2\n"), ("tool", "#!/bin/sh\n")],
    );
    symlink("a/one", desk.join("data/link")).expect("linked");
    fs_err::set_permissions(desk.join("tool"), std::fs::Permissions::from_mode(0o755))
        .expect("set");
    let cp = |from: &str, to: &str| cluster.cli(&desk, &["cp", from, to]);
    let there = |path: &str| format!("{run}:{path}");

    cp("data", &there("sent")).exits(0);
    cp("tool", &there("sent")).exits(0);
    let script = "cat sent/link 'sent/two words' && test -L sent/link && test -x sent/tool && ls -A . | grep runyard-cp";
    let seen = cluster.cli(&desk, &["exec", &run, "sh", "-c", script]).exits(1);
    assert_eq!(seen.stdout, "1\n2\n", "{seen}");

    cp(&there("sent"), "back").exits(0);
    assert_eq!(
        (text(&desk.join("back/a/one")), text(&desk.join("back/two words"))),
        ("1\n".into(), "2\n".into())
    );
    assert!(desk.join("back/link").is_symlink());
    fs_err::create_dir(desk.join("in")).expect("made");
    cp(&there("mark"), "in").exits(0);
    assert_eq!(text(&desk.join("in/mark")), "here\n");

    // Existing directories are not overwritten, and a missing source is reported.
    let taken = cp(&there("sent"), "back/").exits(0);
    assert!(desk.join("back/sent/tool").exists(), "{taken}");
    let taken = cp(&there("sent"), "back").exits(6);
    assert!(taken.stderr.contains("directory back/sent already exists"), "{taken}");
    let taken = cp("data", &there(".")).exits(0);
    let again = cp("data", &there(".")).exits(1);
    assert!(again.stderr.contains("directory ./data already exists"), "{taken}{again}");
    let missing = cp(&there("nothing"), "x").exits(1);
    assert!(missing.stderr.contains("nothing"), "{missing}");
    assert!(!desk.join("x").exists());
    cp("data", "other").exits(3);
    let left = fs_err::read_dir(&desk).expect("listed").flatten().map(|entry| entry.file_name());
    assert!(!left.into_iter().any(|name| name.to_string_lossy().contains("runyard-cp")));
}

#[test]
fn ssh_and_scp_reach_a_worker() {
    let found = |program: &str| {
        let script = format!("PATH=$PATH:/usr/sbin command -v {program}");
        Command::new("sh").args(["-c", &script]).stdout(Stdio::null()).status()
    };
    if !["ssh", "sshd", "ssh-keygen"].iter().all(|one| found(one).is_ok_and(|is| is.success())) {
        return runyard_harness::skip("OpenSSH's client and server are not installed");
    }
    if runyard_testkit::skip_without_login_shell() {
        return;
    }

    let cluster = Cluster::builder(BINARY).agents(1).start();
    cluster.set_secret("API_KEY", "it's \"two\"\n$lines");
    let set_up = "secrets: [API_KEY]\n    env: { PATH: \"/own/bin:/usr/bin:/bin\", COLOUR: teal }";
    let pipeline = PIPELINE.replace("env: { COLOUR: teal }", set_up);
    let run = begin(&cluster, &format!("{pipeline}secrets: [API_KEY]\n"));
    let desk = cluster.folder("desk");
    let entry = cluster.cli(&desk, &["ssh-config", &run]).exits(0);
    write_files(&desk, &[("config", &entry.stdout), ("letter", "to the stage\n")]);
    let host = "long-1-wait-1-0";
    let call_with_input = |program: &str, args: &[&str], input: &str| {
        let called = cluster.command(&desk, &[]);
        let mut command = Command::new(program);
        command.args(["-F", "config"]).args(args).current_dir(&desk);
        for (name, value) in called.get_envs() {
            value.map(|value| command.env(name, value));
        }
        let output = fed(command, input.as_bytes());
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned(), said)
    };
    let call = |program: &str, args: &[&str]| call_with_input(program, args, "");
    let (code, shown, said) = call("ssh", &[host, "echo $RUNYARD_STAGE; exit 9"]);
    assert_eq!((code, shown.as_str()), (Some(9), "wait\n"), "{said}\n{}", entry.stdout);

    // A command and a login both get what `exec` gets. No file holds the secret.
    let script = r#"echo "$PWD $PATH $COLOUR ${CUDA_VISIBLE_DEVICES-unset} $API_KEY $(umask)"
        grep -rlsF "$COLOUR" /tmp/tmp.* /dev/shm; true"#;
    let expected = cluster.cli(&desk, &["exec", &run, "sh", "-c", script]).exits(0).stdout;
    assert!(expected.contains("/work /own/bin:/usr/bin:/bin teal  it's"), "{expected}");
    let (_, shown, said) = call("ssh", &[host, script]);
    assert_eq!(shown, expected, "{said}");
    let (_, shown, said) = call_with_input("ssh", &["-T", host], script);
    assert_eq!(shown, expected, "{said}");

    let (code, _, said) = call("scp", &["letter", &format!("{host}:letter")]);
    assert_eq!(code, Some(0), "{said}");
    let read = cluster.cli(&desk, &["exec", &run, "cat", "letter"]).exits(0);
    assert_eq!(read.stdout, "to the stage\n");
}
