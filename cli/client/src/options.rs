//! The global command-line options, which every verb accepts.

use std::path::PathBuf;

use runyard_output::{ColorChoice, FormatParser, OutputFormat, ProgressChoice};

/// Flags that every command accepts.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArgs {
    /// Coordinator to connect to, HOST:PORT [env: RUNYARD_ADDRESS]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub address: Option<String>,
    /// Context to use [env: RUNYARD_CONTEXT]
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Project; `login` remembers it [env: RUNYARD_PROJECT] [default: default]
    #[arg(long, global = true, value_name = "NAME")]
    pub project: Option<String>,
    /// The cluster's CA certificate, in PEM format [env: RUNYARD_CA]
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// File that holds the token, mode 0600 (or set RUNYARD_TOKEN)
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", value_parser = FormatParser)]
    pub output: Option<OutputFormat>,
    /// Short for -o json
    #[arg(long, global = true, conflicts_with = "output")]
    pub json: bool,
    /// Print names only
    #[arg(short, long, global = true)]
    pub quiet: bool,
    /// When to use colour [env: RUNYARD_COLOR, NO_COLOR, CLICOLOR_FORCE]
    #[arg(long, global = true, value_name = "WHEN", value_enum)]
    pub color: Option<ColorChoice>,
    /// How to show progress [env: RUNYARD_PROGRESS]
    #[arg(long, global = true, value_name = "HOW", value_enum)]
    pub progress: Option<ProgressChoice>,
    /// Skip confirmation of irreversible actions
    #[arg(short, long, global = true)]
    pub yes: bool,
    /// Never prompt; fail if input is needed
    #[arg(long, global = true)]
    pub no_input: bool,
    /// When to accept stale data, whose age is shown; `--stale` alone means `now` [env:
    /// RUNYARD_STALE]
    #[arg(
        long,
        global = true,
        value_name = "WHEN",
        value_enum,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "now"
    )]
    pub stale: Option<StaleChoice>,
    /// Do not strip escape sequences from logs and other untrusted text
    #[arg(long, global = true)]
    pub raw: bool,
    /// Log diagnostics to stderr (-vv for more detail)
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub verbose: u8,
}

impl GlobalArgs {
    /// Returns whether the user asked for JSON output, in which case errors are JSON too.
    pub fn wants_json(&self) -> bool {
        self.json || matches!(self.output, Some(OutputFormat::Json | OutputFormat::Jsonl))
    }
}

/// The values of `--stale`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum StaleChoice {
    /// For read-only commands, after the cluster has had no leader for a few seconds
    #[default]
    Auto,
    /// Immediately, from any coordinator
    Now,
    /// Fail if the cluster has no leader
    Never,
}
