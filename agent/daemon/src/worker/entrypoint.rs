//! Implements `entrypoint: true`, and tells a stage that failed without it what was skipped.

use std::ffi::{OsStr, OsString};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use runyard_proto::agent::WorkerSpec;
use runyard_runtime::ExitReason;
use runyard_runtime::container::{AFTER_ENTRYPOINT_VARIABLE, ImageConfig};
use runyard_runtime::workspace::Workspace;
use runyard_support::truncate_with_ellipsis;
use runyard_text::shell_quote;
use runyard_transport::task::blocking;
use runyard_types::{Cause, Outcome};

use super::shell_words::shell_script;
use super::{WorkerContext, WorkerHandle, container, secrets, stable_work_dir};
use crate::fault::WorkerFailure;

/// Sets `HOME` to `$1`, or else to the home of the user whose name or ID is `$2`.
const HOME_SCRIPT: &str = r#"
home_of() {
  [ -n "$1" ] && [ -r /etc/passwd ] && while IFS=: read -r name _ id _ _ home _ || [ -n "$name" ]; do
    case $1 in "$name" | "$id") echo "$home"; return ;; esac
  done </etc/passwd
  echo "$HOME"
}
export HOME="${1:-$(home_of "$2")}"; shift 2; exec "$@""#;
/// Tells the command's script which process the container's exit status comes from.
const PID_SCRIPT: &str = r#"export RUNYARD_MAIN_PID=$$; exec "$@""#;
/// Runs the command, and leaves one byte in the start marker if the container's exit status 0 can be
/// believed, or else two. An entrypoint that stays the parent may hide a failure, as with `"$@" | tee`.
const RUN_SCRIPT: &str = r#"
case $RUNYARD_MAIN_PID:$(cat /proc/$PPID/comm 2>/dev/null) in
  $$:* | $PPID:tini* | $PPID:dumb-init) printf . >"$marker" && exec "$@"; exit ;;
esac
printf .. >"$marker" || exit
(exec "$@") && printf . >"$marker"
"#;
/// Words of entrypoints that set up no environment: inits, and the banner of NVIDIA's images.
const NEUTRAL_WORDS: [&str; 5] = ["tini", "dumb-init", "-g", "--", "nvidia_entrypoint.sh"];
/// The variables that an entrypoint cannot change. Conda's compilers, for one, set `HOST`.
const ASSIGNED_VARIABLES: [&str; 3] = ["HOST", "PORT", "CUDA_VISIBLE_DEVICES"];
/// How long a failure's report waits for the image's settings.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of an image's setting in a message.
const SETTING_BYTES_MAX: usize = 80;

/// Returns whether the worker runs its own command instead of the image's default command.
pub(super) fn has_command(spec: &WorkerSpec) -> bool {
    !spec.command.is_empty() || !spec.argv.is_empty()
}

/// Gives `argv` the image's entrypoint and home if the stage asks for them. `env` is the worker's.
pub(super) fn wrap(
    mut argv: Vec<OsString>,
    spec: &WorkerSpec,
    config: Option<&ImageConfig>,
    env: &[(OsString, OsString)],
    workspace: &Workspace,
) -> io::Result<Vec<OsString>> {
    let (true, Some(config)) = (spec.uses_entrypoint, config) else { return Ok(argv) };

    if has_command(spec) {
        // A single word also passes through `bash -c` and an unquoted `$@`.
        let file = workspace.start_marker().with_file_name("after-entrypoint");
        fs_err::write(&file, command_script(&argv, env, workspace))?;
        fs_err::set_permissions(&file, Permissions::from_mode(0o755))?;
        argv = shell_script(
            PID_SCRIPT,
            config.entrypoint.iter().cloned().chain([file.into_os_string()]),
        );
        if !spec.secrets.is_empty() {
            argv = secrets::disable_core_dumps(argv);
        }
    }
    if spec.env.contains_key("HOME") {
        return Ok(argv);
    }

    let (home, user) = (config.home.clone(), config.user.clone().map(OsString::from));
    Ok(shell_script(
        HOME_SCRIPT,
        [home, user].map(Option::unwrap_or_default).into_iter().chain(argv),
    ))
}

/// Returns the script that the entrypoint must run.
fn command_script(
    argv: &[OsString],
    env: &[(OsString, OsString)],
    workspace: &Workspace,
) -> String {
    let quote = |word: &OsStr| shell_quote(&word.to_string_lossy());
    let work_dir = stable_work_dir(env).unwrap_or_else(|| workspace.work_dir());
    let mut lines = vec![
        "#!/bin/sh".to_owned(),
        format!("export {AFTER_ENTRYPOINT_VARIABLE}=1"),
        format!("marker={}", quote(workspace.start_marker().as_os_str())),
        format!("cd {} || exit", quote(work_dir.as_os_str())),
    ];
    let assigned = env.iter().filter(|(name, _)| ASSIGNED_VARIABLES.iter().any(|it| name == it));
    lines.extend(
        assigned.map(|(name, value)| format!("export {}={}", name.display(), quote(value))),
    );
    lines.push(format!(
        "set -- {}{RUN_SCRIPT}",
        Vec::from_iter(argv.iter().map(|word| quote(word))).join(" ")
    ));
    lines.join("\n")
}

/// Fails a stage whose entrypoint skipped its command or hid its failure, or it would be cached.
pub(super) fn adjust_outcome(
    outcome: Outcome,
    spec: &WorkerSpec,
    workspace: &Workspace,
) -> Outcome {
    if !spec.uses_entrypoint || !has_command(spec) {
        return outcome;
    }

    // Only its size is read, because the stage can replace the file. See `RUN_SCRIPT`.
    let marker_bytes = workspace.start_marker().symlink_metadata().map(|marker| marker.len());
    let problem = match (&outcome, marker_bytes) {
        (Outcome::Succeeded, Ok(0)) => "did not run the command".to_owned(),
        (Outcome::Succeeded, Ok(2..)) => "succeeded, but the command did not".to_owned(),
        (Outcome::Ended { cause: Cause::Failure, reason }, Ok(0)) => {
            format!("did not run the command ({reason})")
        }
        _ => return outcome,
    };
    let reason = format!(
        "the image's ENTRYPOINT {problem}; with `entrypoint: true`, it must end with `exec \"$@\"` and \
         keep the user"
    );
    Outcome::Ended { cause: Cause::Failure, reason }
}

/// Adds the image's skipped settings to the failure of a command that exited with an error. The image
/// is inspected only now, so that no container starts later for it.
pub(super) async fn name_skipped(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    mut failure: WorkerFailure,
) -> WorkerFailure {
    let has_failed = |part: &&WorkerHandle| {
        container::final_status(ctx, part).ok().flatten().is_some_and(|status| {
            status.reason == ExitReason::Exit
                && !status.oom()
                && status.code.is_some_and(|it| it != 0)
        })
    };
    // A server's end comes first, because it also ends its evaluation.
    let spec = worker.with_server().filter(has_failed).last().map(WorkerHandle::spec);

    if failure.cause == Cause::Failure
        && let Some(spec) = spec.filter(|spec| !spec.uses_entrypoint)
        && let Ok(Some(image)) = container::image(&spec)
        && let Ok(engine) = ctx.stores.containers.engine()
    {
        let inspection = blocking(move || engine.image_config(&image));
        if let Ok(Ok(Ok(config))) = tokio::time::timeout(INSPECT_TIMEOUT, inspection).await {
            failure.reason.extend(describe_skipped(&spec, &config));
        }
    }
    failure
}

fn describe_skipped(spec: &WorkerSpec, config: &ImageConfig) -> Option<String> {
    let shorten = |text: &str| {
        truncate_with_ellipsis(&text.replace(char::is_control, " "), SETTING_BYTES_MAX)
    };
    let mut skipped = Vec::new();
    let is_neutral = |word: &OsString| NEUTRAL_WORDS.iter().any(|it| Path::new(word).ends_with(it));
    if has_command(spec) && !config.entrypoint.iter().all(is_neutral) {
        let words = config.entrypoint.join(OsStr::new(" "));
        skipped.push(format!("the image's ENTRYPOINT `{}`", shorten(&words.to_string_lossy())));
    }
    if let Some(user) = &config.user
        && config.home.is_none()
        && !spec.env.contains_key("HOME")
    {
        skipped.push(format!("the home of the image's USER `{}`", shorten(user)));
    }

    let skipped = skipped.join(" and ");
    (!skipped.is_empty()).then(|| {
        format!("; it ran without {skipped}: if it needs that environment, set `entrypoint: true` in a pipeline file")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> WorkerSpec {
        WorkerSpec { command: "x".into(), uses_entrypoint: true, ..WorkerSpec::default() }
    }

    /// Runs a command behind `entrypoint`, and returns its output and whether it counts as a success.
    fn run(entrypoint: &str, user: &str, home: Option<&str>) -> (String, bool) {
        let dir = tempfile::tempdir().expect("a folder");
        let workspace = Workspace::open(dir.path());
        for folder in ["run", "work"] {
            fs_err::create_dir(dir.path().join(folder)).expect("made");
        }
        fs_err::write(workspace.start_marker(), "").expect("written");
        let config = ImageConfig {
            entrypoint: shell_script(entrypoint, [""; 0]),
            user: Some(user.into()),
            home: home.map(Into::into),
            ..ImageConfig::default()
        };

        let show = shell_script(
            r#"printf %s "$A $HOST $HOME ${PWD##*/} $1"; exit ${STATUS:-0}"#,
            ["it's"],
        );
        let env = [("HOST".into(), "ours".into())];
        let argv = wrap(show, &spec(), Some(&config), &env, &workspace).expect("wrapped");
        let mut command = std::process::Command::new(&argv[0]);
        let output = command.args(&argv[1..]).env("HOME", "/tmp").output().expect("it runs");
        let outcome = adjust_outcome(Outcome::Succeeded, &spec(), &workspace);
        (String::from_utf8_lossy(&output.stdout).into_owned(), outcome == Outcome::Succeeded)
    }

    #[test]
    fn command_gets_the_environment_of_the_entrypoint_and_the_home_of_the_user() {
        // Through `sh`, because another test's child may still have the script open for writing.
        let entrypoint = "export A=active HOST=conda; cd /; exec sh $@";
        for (user, home, expected) in [
            ("root", None, "/root"),
            ("0", None, "/root"),
            ("absent", None, "/tmp"),
            ("0", Some("/h"), "/h"),
        ] {
            assert_eq!(
                run(entrypoint, user, home),
                (format!("active ours {expected} work it's"), true)
            );
        }
    }

    #[test]
    fn entrypoint_that_skips_the_command_or_hides_its_failure_fails_the_stage() {
        assert_eq!(run("true", "root", None), (String::new(), false));
        for (status, expected) in [(0, true), (1, false)] {
            let (_, has_succeeded) = run(&format!("STATUS={status} sh $@ | cat"), "root", None);
            assert_eq!(has_succeeded, expected);
        }
    }

    #[test]
    fn failure_names_only_what_was_skipped() {
        let mut config = ImageConfig::default();
        assert_eq!(describe_skipped(&spec(), &config), None);
        config.entrypoint = vec!["/opt/nvidia/nvidia_entrypoint.sh".into()];
        assert_eq!(describe_skipped(&spec(), &config), None);
        config.entrypoint = vec!["/activate".into()];
        assert_eq!(describe_skipped(&WorkerSpec::default(), &config), None, "the default command");
        config.user = Some("app".into());
        let text = describe_skipped(&spec(), &config).expect("both");
        assert!(text.contains("ENTRYPOINT `/activate`") && text.contains("USER `app`"), "{text}");
    }
}
