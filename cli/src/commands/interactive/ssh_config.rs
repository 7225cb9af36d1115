//! `runyard ssh-config`: connects ssh, and tools built on it, to a running stage.
//!
//! No port is opened. The ssh traffic goes through the `exec` tunnel to an `sshd` that serves only
//! this connection, with keys generated for it.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ErrorContext, ExitOutcome, Result};
use runyard_proto::v1::{Exec, errand::What};
use tokio::io::{empty, sink};
use tokio::process::Command;

use super::remote_command::{self, StdioOptions, WorkerTargetArgs};
use crate::commands::runs::run::shell_line;

/// Arguments of `runyard ssh-config`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: `runyard ssh-config digits-42/train >> ~/.ssh/config`\n\n\
                  OpenSSH's sshd must be installed on the node or in the stage's image; it \
                  does not have to be running. The stage's user needs a login shell, and `scp` \
                  needs OpenSSH's sftp-server. A session reads ~/.bashrc but no login profile, \
                  which would replace the stage's PATH.")]
pub(crate) struct Args {
    #[command(flatten)]
    selector: WorkerTargetArgs,
    /// Used by ssh as its ProxyCommand: connect to an sshd in the worker that accepts this public
    /// key
    #[arg(long, value_name = "FILE", hide = true)]
    serve: Option<PathBuf>,
}

/// Shell script that runs `sshd` as the stage's user for a single connection, accepting the public
/// key in `$1`. It fails with an explanation if `sshd` is missing, or if root is the only user in
/// the stage's user namespace.
///
/// `sshd` clears the environment, so a forced command restores the variables and the directory.
/// They include secrets, and are therefore read from a file in memory that has no name. The
/// session's shell is not a login shell, because `/etc/profile` resets `PATH`. A forced command
/// rules out `sshd`'s built-in SFTP server.
const SSHD_SCRIPT: &str = r#"if [ "$(id -u)" = 0 ] && [ "$(grep -scv ' 1$' /proc/self/uid_map)" = 0 ]; then
  echo 'sshd needs users other than root, but this stage has none: for a rootless container, add ID ranges for the agent user to /etc/subuid and /etc/subgid on the host and run `podman system migrate`, or use `runyard shell` instead' >&2; exit 127
fi
sshd=$(PATH=$PATH:/usr/sbin:/usr/local/sbin command -v sshd) ||
  { echo 'sshd not found in this stage: install openssh-server on the host or in the image; it does not have to be running' >&2; exit 127; }
set -e
mask=$(umask)
umask 077
here=$(mktemp -d)
trap 'rm -rf -- "$here"' EXIT
trap 'exit 1' HUP TERM
ssh-keygen -q -t ed25519 -N '' -f "$here/host"
printf '%s\n' "$1" > "$here/keys"
if [ "$(id -u)" = 0 ]; then mkdir -p /run/sshd; fi
variables=$(mktemp /dev/shm/ssh.XXXXXX 2>/dev/null) || variables=$here/variables
exec 3> "$variables"
rm -- "$variables"
(export RUNYARD_SSH_DIR="$PWD"; unset TERM PWD OLDPWD SHLVL _; export -p) >&3
printf 'login_shell=$SHELL\n. /proc/%s/fd/3\numask %s\n' "$$" "$mask" > "$here/session"
cat >> "$here/session" <<'END'
cd "$RUNYARD_SSH_DIR" || exit
set -- "${SSH_ORIGINAL_COMMAND-}"
unset RUNYARD_SSH_DIR SSH_ORIGINAL_COMMAND
case $1 in
  '') exec "$login_shell" ;;
  runyard-sftp*)
    server=$(PATH=/usr/lib/openssh:/usr/libexec/openssh:/usr/lib/ssh:/usr/libexec/ssh:/usr/libexec:/usr/local/libexec:$PATH command -v sftp-server) && exec "$server"
    echo 'sftp-server not found in this stage: install openssh-sftp-server, or use `scp -O`' >&2; exit 127 ;;
esac
# At the first level, bash would read ~/.bashrc again.
export SHLVL=1
exec "$login_shell" -c "$1"
END
cat > "$here/config" <<END
HostKey $here/host
AuthorizedKeysFile $here/keys
AuthenticationMethods publickey
StrictModes no
UsePAM no
PidFile none
PrintMotd no
LogLevel ERROR
Subsystem sftp runyard-sftp
ForceCommand exec /bin/sh $here/session
SetEnv "HOME=${HOME:-/}"
END
"$sshd" -i -f "$here/config""#;

/// Shell script that prints the stage's user name and its passwd entry. For a user without a name,
/// `id` prints the UID and fails.
const USER_SCRIPT: &str = r#"id -un || exit; getent passwd "$(id -un)"; true"#;

/// Runs `runyard ssh-config`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    if let Some(key) = &args.serve {
        let key = fs_err::read_to_string(key).context(CliErrorKind::NotFound, || {
            "failed to read the SSH key for this connection; run `runyard ssh-config` again".into()
        })?;
        let argv = ["/bin/sh", "-c", SSHD_SCRIPT, "ssh", key.trim()].map(str::to_owned).to_vec();
        let streams = StdioOptions { forwards_stdin: true, has_terminal: false };
        return remote_command::run(&client, &args.selector, argv, BTreeMap::new(), streams).await;
    }

    let (worker, user) = worker_and_user(&client, &args.selector).await?;
    let host = ssh_host_name(&worker);
    let key = make_key(&env.paths.cache.join("ssh"), &host).await?;
    let proxy = proxy_command(env, &key.with_extension("pub"), &worker)?;

    let entry = format!(
        "Host {host}\n  User {user}\n  IdentityFile \"{}\"\n  IdentitiesOnly yes\n  StrictHostKeyChecking no\n  \
         UserKnownHostsFile /dev/null\n  LogLevel ERROR\n  ProxyCommand {}\n",
        escape_percent(&key.display().to_string()),
        escape_percent(&proxy),
    );
    env.printer.write_stdout(entry.as_bytes())?;
    env.printer.suggest_command(&format!("ssh {host}"));
    Ok(ExitOutcome::OK)
}

/// Returns the selected worker and the name of the user that its stage runs as. Fails if that user
/// has no name or no login shell.
async fn worker_and_user(client: &Client, selector: &WorkerTargetArgs) -> Result<(String, String)> {
    let argv = ["/bin/sh", "-c", USER_SCRIPT].map(str::to_owned).to_vec();
    let exec = Exec { argv, ..Exec::default() };
    let stream = client.open_exec_stream(&selector.target, selector.rank, What::Exec(exec)).await?;
    let worker = stream.worker.clone();
    let mut stdout = Vec::new();
    let code = stream.copy_until_exit(empty(), &mut stdout, sink()).await?;

    let stdout = String::from_utf8_lossy(&stdout);
    let (user, passwd_entry) = stdout.split_once('\n').unwrap_or_default();
    let is_name =
        !user.is_empty() && user.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if code != 0 || !is_name {
        return Err(CliError::failed(format!(
            "the user that {worker} runs as has no user name on its host"
        ))
        .help("ssh requires a user name; `runyard shell` does not"));
    }
    if !has_shell(passwd_entry) {
        let text = format!(
            "{user}, the user that {worker} runs as, has no login shell, which ssh requires"
        );
        return Err(CliError::failed(text).help(format!(
            "run `usermod --shell /bin/bash --expiredate 1 {user}` as root on its host, or use `runyard \
             shell`, which needs no login shell"
        )));
    }
    Ok((worker, user.to_owned()))
}

/// Returns `true` if the passwd entry has a login shell. An empty entry is accepted, leaving ssh to
/// report any problem.
fn has_shell(passwd_entry: &str) -> bool {
    let shell = passwd_entry.trim().rsplit(['/', ':']).next().unwrap_or_default();
    !["nologin", "false"].contains(&shell)
}

/// Converts a worker key to an ssh host name: `digits-42/train[3].1:0` becomes
/// `digits-42-train-3-1-0`.
fn ssh_host_name(worker: &str) -> String {
    let parts = worker.split(|c: char| !c.is_ascii_alphanumeric());
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("-")
}

/// Generates an ssh key for one worker, replacing any earlier one. Returns the path of the private
/// key.
async fn make_key(folder: &Path, host: &str) -> Result<PathBuf> {
    let error_message = || format!("failed to create an SSH key in {}", folder.display());
    let mut dir_builder = DirBuilder::new();
    dir_builder
        .recursive(true)
        .mode(0o700)
        .create(folder)
        .context(CliErrorKind::Failed, error_message)?;

    let key = folder.join(host);
    for old in [key.clone(), key.with_extension("pub")] {
        match fs_err::remove_file(old) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).context(CliErrorKind::Failed, error_message);
            }
            _ => {}
        }
    }

    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", "runyard", "-f"]).arg(&key);
    let output = keygen
        .output()
        .await
        .context(CliErrorKind::Failed, || "failed to run ssh-keygen".to_owned())?;
    if output.status.success() {
        Ok(key)
    } else {
        Err(CliError::failed(error_message())
            .because(String::from_utf8_lossy(&output.stderr).trim()))
    }
}

/// Builds ssh's `ProxyCommand`: this binary, with the current working directory and connection
/// flags.
fn proxy_command(env: &CommandContext, key: &Path, worker: &str) -> Result<String> {
    let cwd = std::env::current_dir()
        .context(CliErrorKind::Failed, || "failed to get the current directory".into())?;
    let program = std::env::current_exe()
        .context(CliErrorKind::Failed, || "failed to locate the runyard binary".into())?;

    let text = |path: &Path| path.display().to_string();
    let mut words = ["sh", "-c", r#"cd "$0" && exec "$@""#].map(str::to_owned).to_vec();
    words.extend([text(&cwd), text(&program), "--project".to_owned(), env.project.clone()]);

    let (global, _) = env.flags_and_config();
    let files = [("--ca", &global.ca), ("--token-file", &global.token_file)];
    let files = files.map(|(flag, file)| (flag, file.as_deref().map(text)));
    let names = [("--address", global.address.clone()), ("--context", global.context.clone())];
    for (flag, value) in names.into_iter().chain(files) {
        words.extend(value.into_iter().flat_map(|value| [flag.to_owned(), value]));
    }
    words.extend(["ssh-config".to_owned(), "--serve".to_owned(), text(key), worker.to_owned()]);
    Ok(shell_line(&words))
}

/// Escapes `%` for an ssh configuration file.
fn escape_percent(text: &str) -> String {
    text.replace('%', "%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_key_becomes_valid_ssh_host_name() {
        assert_eq!(ssh_host_name("digits-42/train[3].1:0"), "digits-42-train-3-1-0");
    }

    #[test]
    fn ssh_user_probe_rejects_nameless_uid_and_accepts_unlisted_name() {
        let is_told = |id: &str| {
            let script = format!("id() {{ {id}; }}\n{USER_SCRIPT}");
            let output = std::process::Command::new("/bin/sh").args(["-c", &script]).output();
            output.expect("a shell").status.success()
        };
        assert!(!is_told("echo 1234; return 1"));
        assert!(is_told("echo of-no-list"));
    }

    #[test]
    fn ssh_into_root_only_user_namespace_suggests_subuid() {
        let stderr_for = |users: &str| {
            // Stub `command` so that no sshd is found either.
            let script = format!(
                "id() {{ echo 0; }}\ngrep() {{ printf '{users}' | env grep \"$1\" \"$2\"; }}\n\
                 command() {{ return 1; }}\n{SSHD_SCRIPT}"
            );
            let output = std::process::Command::new("/bin/sh").args(["-c", &script]).output();
            String::from_utf8(output.expect("a shell").stderr).expect("text")
        };
        let root = "         0       1000          1\\n";
        assert!(stderr_for(root).contains("/etc/subuid"), "{}", stderr_for(root));
        let more = format!("{root}         1     100000      65536\\n");
        assert!(stderr_for(&more).contains("sshd not found"), "{}", stderr_for(&more));
    }

    #[test]
    fn account_without_login_shell_is_detected() {
        assert!(has_shell("root:x:0:0:root:/root:/bin/bash\n") && has_shell(""));
        assert!(!has_shell("runyard-stage:x:996:996::/home:/usr/sbin/nologin\n"));
        assert!(!has_shell("sync:x:4:4::/:/bin/false"));
    }
}
