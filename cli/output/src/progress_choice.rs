//! The value of the `--progress` option.

/// The values of `--progress`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ProgressChoice {
    /// tty on a terminal outside CI, otherwise plain
    #[default]
    Auto,
    /// Redraw in place
    Tty,
    /// One line per change
    Plain,
    None,
}
