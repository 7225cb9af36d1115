//! Tests of the terminal prompt for secrets, which does not echo.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use nix::pty::openpty;
use nix::sys::termios::{LocalFlags, tcgetattr};

/// Types `text` at the secret prompt. Returns the exit code and stderr.
fn answered(text: &[u8]) -> (Option<i32>, String) {
    let home = tempfile::tempdir().expect("a folder");
    let terminal = openpty(None, None).expect("a terminal");
    let mut child = Command::new(env!("CARGO_BIN_EXE_runyard"))
        .args(["secrets", "set", "KEY"])
        .env_clear()
        .env("HOME", home.path())
        .current_dir(home.path())
        .stdin(Stdio::from(terminal.slave.try_clone().expect("another descriptor")))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut stderr = child.stderr.take().expect("it is piped");
    let mut said = Vec::new();
    // The terminal is configured once the prompt appears.
    while !said.ends_with(b"Enter:") {
        let mut byte = [0];
        stderr.read_exact(&mut byte).expect("it asks");
        said.push(byte[0]);
    }
    let mut keyboard = File::from(terminal.master);
    keyboard.write_all(text).expect("typed");
    stderr.read_to_end(&mut said).expect("it ends");
    let code = child.wait().expect("it has ended").code();
    let after = tcgetattr(&terminal.slave).expect("a terminal").local_flags;
    assert!(after.contains(LocalFlags::ECHO | LocalFlags::ISIG), "the terminal is not as it was");
    (code, String::from_utf8_lossy(&said).into_owned())
}

#[test]
fn multiline_secret_at_prompt_is_rejected_not_truncated() {
    let (code, said) = answered(b"-----BEGIN KEY-----\nabc\n-----END KEY-----\n");
    assert_eq!(code, Some(3), "{said}");
    assert!(said.contains("< FILE") && !said.contains("BEGIN"), "{said}");
}

#[test]
fn ctrl_c_cancels_prompt() {
    let (code, said) = answered(b"half\x03");
    assert_eq!(code, Some(2), "{said}");
}
