//! Makes untrusted text safe to show in a terminal, a pull request comment or a chat message.
//!
//! Invariant: this crate does no I/O and depends on no other.

mod markdown;
mod redraws;
mod sanitise;

pub use markdown::{break_links, code_block, escape_markdown};
pub use redraws::{ScreenLine, TailScreen};
pub use sanitise::{Sanitiser, join_lines, plain, shorten};
