//! Makes `source` work in an ad hoc command of version 1, which runs with `/bin/sh -c`.

use runyard_pipeline::sourced_files;
use runyard_text::shell_quote;

/// Defines `source` for a POSIX shell. Unlike `.`, it finds a bare name in the working directory,
/// passes on arguments, and does not end the shell if the file is missing. It is an alias, because
/// some shells refuse a function of that name.
const DEFINITION: &str = r#"_source() { _file=$1; shift; case $_file in */*) ;; *) [ ! -f "$_file" ] || _file=./$_file ;; esac; command . "$_file"; }; alias source=_source"#;

/// Returns `script` with two lines before it if it calls `source`, and otherwise unchanged.
///
/// Sourced files are usually written for bash, so bash replaces an `sh` that lacks `source`. It runs
/// without `-e` and `pipefail`, and treats `echo` and the script's braces as such an `sh` does.
pub(super) fn with_source_builtin(script: &str) -> String {
    let files = sourced_files(script);
    if files.is_empty() {
        return script.to_owned();
    }

    // Brace expansion stays on for the sourced files, unless it could change the script itself.
    let braces = if script.replace("${", "").contains('{') { " +B" } else { "" };
    // The `source` of BusyBox, and of bash as `sh`, looks for a bare name only on `PATH`.
    let has_bare_name = files.iter().any(|file| !file.contains('/'));
    let builtin_suffices =
        if has_bare_name { "shopt -uo posix 2>/dev/null" } else { "command -v source >/dev/null" };
    format!(
        "command -v source >/dev/null || ! command -v bash >/dev/null || \
         exec bash{braces} -O xpg_echo -c {}\n{builtin_suffices} || eval {}\n{script}",
        shell_quote(script),
        shell_quote(DEFINITION)
    )
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Runs `script` as an ad hoc command, and returns its exit code and its output.
    fn run(shell: &[&str], has_bash: bool, script: &str) -> (Option<i32>, String) {
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::write(dir.path().join("env.sh"), "RATE=${1:-7}").expect("writes");
        fs_err::write(dir.path().join("bash.sh"), "a=(1 2); RATE=${a[1]}").expect("writes");
        let path = if has_bash { "" } else { "PATH=/nonexistent\n" };
        let mut command = Command::new(shell[0]);
        command.args(&shell[1..]).arg("-c").arg(path.to_owned() + &with_source_builtin(script));
        let output = command.current_dir(dir.path()).output().expect("the shell starts");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    #[test]
    fn script_that_does_not_call_source_is_unchanged() {
        for script in ["train --domain source", "echo 'a; source b'", ". ./env.sh", "echo 'a"] {
            assert_eq!(with_source_builtin(script), script);
        }
    }

    #[test]
    fn source_works_in_each_shell_with_and_without_bash() {
        let shells = [&["sh"][..], &["bash", "--posix"], &["busybox", "sh"]];
        let is_installed = |shell: &&[&str]| Command::new(shell[0]).arg("-h").output().is_ok();
        for shell in shells.into_iter().filter(is_installed) {
            for has_bash in [true, false] {
                for (script, code, stdout) in [
                    ("source ./env.sh && echo $RATE", 0, "7\n"),
                    ("if true; then source env.sh 8; fi; echo \"it's $RATE\"", 0, "it's 8\n"),
                    ("source env.sh; false; false | true", 0, ""),
                    ("source env.sh; exit 3", 3, ""),
                ] {
                    let expected = (Some(code), stdout.to_owned());
                    assert_eq!(run(shell, has_bash, script), expected, "{shell:?}: {script}");
                }

                let rest = r"echo 'a\tb' {c,d}";
                let sourcing = run(shell, has_bash, &format!("source env.sh; {rest}"));
                assert_eq!(sourcing, run(shell, has_bash, rest), "{shell:?}");
            }
        }
    }

    #[test]
    fn sourced_file_may_use_bash_syntax() {
        assert_eq!(run(&["sh"], true, "source bash.sh && echo $RATE").1, "2\n");
    }

    #[test]
    fn added_lines_neither_cause_nor_hide_a_warning() {
        let warnings = |script: &str| {
            let stage = serde_json::json!({ "run": with_source_builtin(script) });
            let file = serde_json::json!({ "version": 1, "name": "a", "stages": { "a": stage } });
            runyard_pipeline::version_1_warnings("a", &file.to_string(), &|_| None).len()
        };
        assert_eq!(warnings("source ./a && train"), 0);
        assert_eq!(warnings("source a && train"), 0);
        assert_eq!(warnings("source a && train | tee log"), 1);
    }
}
