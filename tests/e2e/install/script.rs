//! Tests `deploy/install.sh` as a non-root user would run it, in each available shell.

use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_harness::{exclusive_host, free_address, processes_of, skip};

use super::release::{find, release, repository};

/// A user's home directory and shell.
struct Person {
    home: tempfile::TempDir,
    shell: &'static [&'static str],
}

struct Said {
    code: Option<i32>,
    text: String,
}

impl Person {
    fn new(shell: &'static [&'static str]) -> Self {
        let home = tempfile::tempdir().expect("a folder");
        // As root the script would install system-wide, so `call` passes an explicit prefix.
        Self { home, shell }
    }

    fn program(&self) -> PathBuf {
        self.home.path().join("bin/runyard")
    }

    /// Runs the install script from the release or the repository.
    fn call(&self, script: &Path, args: &[&str]) -> Said {
        let mut command = Command::new(self.shell[0]);
        command.args(&self.shell[1..]).arg(script).args(args).arg("--prefix").arg(self.home.path());
        command.env("HOME", self.home.path()).env_remove("RUNYARD_RELEASES");
        let said = command.output().expect("a shell");
        let text = [said.stdout, said.stderr].concat();
        Said { code: said.status.code(), text: String::from_utf8_lossy(&text).into_owned() }
    }
}

/// Returns the common shells that are installed.
fn shells() -> Vec<&'static [&'static str]> {
    let all: [&[&str]; 3] = [&["dash"], &["busybox", "sh"], &["bash", "--posix"]];
    all.into_iter().filter(|shell| find(shell[0]).map_err(skip).is_ok()).collect()
}

#[test]
#[ignore = "long: packs and installs a release"]
fn install_script_installs_reinstalls_and_uninstalls_cli_without_root() {
    let _host = exclusive_host();
    let release = match release() {
        Ok(release) => release,
        Err(lacks) => return skip(format!("a release: {lacks}")),
    };
    let (script, from) = (release.join("install.sh"), release.display().to_string());
    for shell in shells() {
        let person = Person::new(shell);
        let would = person.call(&script, &["--from", &from, "--dry-run"]);
        assert!(would.code == Some(0) && would.text.contains("would: install"), "{}", would.text);
        assert!(!person.program().exists(), "a dry run did something");
        for _ in 0..2 {
            let said = person.call(&script, &["--from", &from]);
            assert!(said.code == Some(0), "{shell:?}: {}", said.text);
            assert!(
                said.text.contains("did: install") && said.text.contains("PATH"),
                "{}",
                said.text
            );
        }
        let version = Command::new(person.program()).args(["version", "--client", "-q"]).output();
        let version = String::from_utf8(version.expect("it runs").stdout).expect("text");
        assert_eq!(version.trim(), env!("CARGO_PKG_VERSION"));
        let off = person.call(&script, &["uninstall"]);
        assert!(off.code == Some(0) && !person.program().exists(), "{}", off.text);
        let again = person.call(&script, &["uninstall"]);
        assert!(
            again.code == Some(0) && again.text.contains("Runyard is not installed"),
            "{}",
            again.text
        );
    }
}

#[test]
#[ignore = "long: packs and installs a release"]
fn install_script_rejects_corrupt_release_and_invalid_arguments() {
    let _host = exclusive_host();
    let release = match release() {
        Ok(release) => release,
        Err(lacks) => return skip(format!("a release: {lacks}")),
    };
    let changed = tempfile::tempdir().expect("a folder");
    let mut archive = String::new();
    for file in fs_err::read_dir(release).expect("read") {
        let name = file.expect("a file").file_name().into_string().expect("a name");
        if name.ends_with(".tar.gz") || name == "SHA256SUMS" {
            fs_err::copy(release.join(&name), changed.path().join(&name)).expect("copied");
        }
        if name.ends_with(".tar.gz") {
            archive = name;
        }
    }
    let archive = changed.path().join(archive);
    let mut bytes = fs_err::read(&archive).expect("read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs_err::write(&archive, bytes).expect("written");
    let script = repository().join("deploy/install.sh");
    let (folder, archive) = (changed.path().display().to_string(), archive.display().to_string());
    let nowhere = format!("{folder}/nowhere");
    let join = "ry1.x@host:7443";
    let closed = free_address();
    let (http, https) = (format!("http://{closed}/r"), format!("https://{closed}/r"));
    let refused_download = format!("cannot fetch {https}/");
    // The arguments, and the text expected in the error.
    let refused: [(&[&str], &str); 9] = [
        (&["--from", &folder], "nothing was installed"),
        (&["--from", &archive], "nothing was installed"),
        (&["--from", &nowhere], "cannot fetch"),
        (&["--from", &http], "--sha256"),
        (&["--from", &https], &refused_download),
        (&[], "has no release URL"),
        (&["--form", &folder], "unknown argument `--form`"),
        (&["--join", join], "--join applies only to agents"),
        (&["agent", "--from", &folder, "--", "--label", "a=b c"], "contains whitespace"),
    ];
    for shell in shells() {
        let person = Person::new(shell);
        for (args, named) in refused {
            let said = person.call(&script, args);
            assert_eq!(said.code, Some(1), "{shell:?} {args:?}: {}", said.text);
            assert!(said.text.contains(named), "{shell:?} {args:?}: {}", said.text);
            assert!(said.text.contains("\n  help: "), "no remedy: {}", said.text);
            assert!(!person.program().exists(), "{args:?}");
        }
        assert!(processes_of(person.home.path()).is_empty());
    }
}

#[test]
fn install_script_picks_the_archive_of_each_system() {
    let script = repository().join("deploy/install.sh");
    let cases = [
        ("Linux x86_64 cli", "runyard-x86_64-linux.tar.gz"),
        ("Linux aarch64 cli", "runyard-aarch64-linux.tar.gz"),
        ("Darwin arm64 cli", "runyard-aarch64-macos.tar.gz"),
        ("Darwin x86_64 cli", "--no-default-features"),
        ("Darwin arm64 agent", "the agent needs Linux"),
        ("MINGW64_NT-10.0 x86_64 cli", "WSL"),
    ];
    let with_fake_uname = r#"name=$1 cpu=$2; shift 2
        uname() { if [ "$1" = -s ]; then echo "$name"; else echo "$cpu"; fi; }
        . "$0""#;
    for (words, expected) in cases {
        let mut shell = Command::new("sh");
        shell.args(["-c", with_fake_uname]).arg(&script).args(words.split(' '));
        let output = shell.args(["--from", "release", "--dry-run"]).output().expect("a shell");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(text.contains(expected), "{words}: {text}");
    }
}

#[test]
fn hosts_with_one_home_have_separate_agents_and_keep_an_existing_identity() {
    let home = tempfile::tempdir().expect("a folder");
    let mut bash = Command::new("bash");
    bash.arg(repository().join("tests/e2e/install/shared_home.sh"))
        .arg(repository().join("deploy"));
    bash.env_clear().env("HOME", home.path()).env("PATH", "/usr/bin:/bin");
    let output = bash.output().expect("a shell");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn deploy_scripts_pass_shellcheck() {
    if let Err(lacks) = find("shellcheck") {
        return skip(format!("shellcheck: {lacks}"));
    }
    let deploy = repository().join("deploy");
    let scripts = [
        "install.sh",
        "release.sh",
        "deb/build.sh",
        "deb/postinst",
        "deb/prerm",
        "deb/postrm",
        "slurm/runyard-agent.sbatch",
        "../tests/e2e/install/shared_home.sh",
    ];
    let said =
        Command::new("shellcheck").args(scripts).current_dir(deploy).output().expect("it starts");
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stdout));
}
