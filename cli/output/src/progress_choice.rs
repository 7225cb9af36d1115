//! The value of the `--progress` option.

/// `--progress`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ProgressChoice {
    /// tty on a terminal outside CI, else plain
    #[default]
    Auto,
    /// Live
    Tty,
    /// One line per change
    Plain,
    None,
}
