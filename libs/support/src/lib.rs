//! Small helpers that the coordinator, the agent and the CLI share: the wall clock, atomic file writes, text formatting and the version.

mod atomic_file;
mod clock;
mod error_chain;
mod text;
mod time_format;
mod version;

pub use atomic_file::{replace_file, write_atomically};
pub use clock::wall_ms;
pub use error_chain::error_chain;
pub use text::truncate_with_ellipsis;
pub use time_format::format_rfc3339;
pub use version::{OLDEST_SUPPORTED_VERSION, VERSION, is_older};
