//! Rendering settings: the current time, the terminal width and colour.

/// The settings that affect rendering.
#[derive(Debug, Clone)]
pub struct RenderOptions {
    /// The current time, for computing ages.
    pub now_ms: u64,
    /// Whether to show all columns.
    pub wide: bool,
    /// The terminal's width, or `None` if stdout is not a terminal.
    pub width: Option<u16>,
    pub color: bool,
}
