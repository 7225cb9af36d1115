//! Embeds the git commit in the binary, for `runyard version`, and sets how it is linked.
//!
//! The commit is `RUNYARD_COMMIT` if the packager sets it. Otherwise release builds ask git.
//! Development builds embed no commit, because that would recompile this crate after every commit.

use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=RUNYARD_COMMIT");
    println!("cargo:rerun-if-changed=build.rs");
    let release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = match std::env::var("RUNYARD_COMMIT") {
        Ok(commit) => commit,
        Err(_) if release => from_git().unwrap_or_default(),
        Err(_) => String::new(),
    };
    println!("cargo:rustc-env=RUNYARD_COMMIT={}", commit.trim());

    // An unoptimized binary has 700,000 relocations, which cost half of a CLI call or of a shim's
    // start. A fixed address needs none. Releases keep their random addresses.
    if !release && std::env::var("TARGET").is_ok_and(|target| target == "x86_64-unknown-linux-gnu")
    {
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
}

/// Returns the checked-out commit, with a `-dirty` suffix if tracked files are modified.
fn from_git() -> Option<String> {
    // Git writes this file on every commit and branch switch.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo:rerun-if-changed={log}");
    }
    let commit = git(&["rev-parse", "--short=12", "HEAD"])?;
    let changes = git(&["status", "--porcelain", "--untracked-files=no"]).unwrap_or_default();
    Some(if changes.is_empty() { commit } else { format!("{commit}-dirty") })
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
