//! The global command-line options, which every verb accepts.

use std::path::PathBuf;

use runyard_output::{ColorChoice, FormatParser, OutputFormat, ProgressChoice};

/// Flags that every verb takes.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArgs {
    /// Coordinator to talk to, HOST:PORT [env: RUNYARD_ADDRESS]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub address: Option<String>,
    /// Context to use [env: RUNYARD_CONTEXT]
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Project [env: RUNYARD_PROJECT] [default: default]
    #[arg(long, global = true, value_name = "NAME")]
    pub project: Option<String>,
    /// The group's CA certificate, PEM [env: RUNYARD_CA]
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// File that holds the token, mode 0600 (or set RUNYARD_TOKEN)
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// How to print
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
    /// Do what is irrevocable without asking
    #[arg(short, long, global = true)]
    pub yes: bool,
    /// Never ask: what would need an answer is an error
    #[arg(long, global = true)]
    pub no_input: bool,
    /// When an old answer will do, whose age is told; `--stale` alone is `now` [env: RUNYARD_STALE]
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
    /// Leave escape sequences in what others wrote
    #[arg(long, global = true)]
    pub raw: bool,
    /// Log what this program does to stderr (-vv: more)
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub verbose: u8,
}

impl GlobalArgs {
    /// Returns whether the user asked for JSON output, in which case errors are JSON too.
    pub fn wants_json(&self) -> bool {
        self.json || matches!(self.output, Some(OutputFormat::Json | OutputFormat::Jsonl))
    }
}

/// `--stale`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum StaleChoice {
    /// For what only reads, once no coordinator has led for some seconds
    #[default]
    Auto,
    /// At once, from any coordinator
    Now,
    /// Without a leader it is an error
    Never,
}
