//! `runyard completions`: prints a shell completion script.

use clap::CommandFactory as _;
use clap_complete::{Generator, Shell as ClapShell};
use clap_complete_nushell::Nushell;
use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};

use crate::commands::App;

/// The shells for which completions can be generated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Shell {
    Bash,
    Elvish,
    Fish,
    Nushell,
    Powershell,
    Zsh,
}

/// Flags of `completions`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The shell to generate completions for
    #[arg(value_enum)]
    shell: Shell,
}

/// Runs `runyard completions`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let script = script(args.shell);
    if env.printer.is_structured_format() {
        let text = String::from_utf8_lossy(&script);
        let shell = format!("{:?}", args.shell).to_ascii_lowercase();
        let document = serde_json::json!({ "shell": shell, "script": text });
        env.printer.show_if_structured(&document)?;
        return Ok(ExitOutcome::OK);
    }
    env.printer.write_stdout(&script)?;
    Ok(ExitOutcome::OK)
}

/// Generates the completion script for `shell`.
fn script(shell: Shell) -> Vec<u8> {
    match shell {
        Shell::Bash => generate(ClapShell::Bash),
        Shell::Elvish => generate(ClapShell::Elvish),
        Shell::Fish => generate(ClapShell::Fish),
        Shell::Nushell => generate(Nushell),
        Shell::Powershell => generate(ClapShell::PowerShell),
        Shell::Zsh => generate(ClapShell::Zsh),
    }
}

fn generate(generator: impl Generator) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(generator, &mut App::command(), "runyard", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn each_shell_gets_a_script_that_knows_the_verbs() {
        for shell in Shell::value_variants() {
            let text = String::from_utf8(script(*shell)).expect("UTF-8");
            for verb in ["artifacts", "rollback", "uncordon"] {
                assert!(text.contains(verb), "{shell:?} lacks {verb}");
            }
        }
    }
}
