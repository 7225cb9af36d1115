//! Rendering settings: the current time, the terminal width and colour.

/// How things look.
#[derive(Debug, Clone)]
pub struct RenderOptions {
    /// For ages.
    pub now_ms: u64,
    /// All columns.
    pub wide: bool,
    /// Columns of the terminal; `None` where stdout is none.
    pub width: Option<u16>,
    pub color: bool,
}
