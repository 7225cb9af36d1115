//! Decodes text, and makes untrusted text safe in a terminal, a shell command, a pull request comment or a chat message.
//!
//! Invariant: this crate does no I/O and depends on no other crate of Runyard.

mod checkpoint_names;
mod credential_names;
mod decode;
mod failure_lines;
mod globs;
mod markdown;
mod paths;
mod redraws;
mod sanitise;
mod shell;

pub use checkpoint_names::numbered_checkpoint;
pub use credential_names::{WITHHELD, index_placeholder, looks_like_credentials};
pub use decode::{InvalidText, decode_text};
pub use failure_lines::{
    FAILURE_CONTEXT_LINES_MAX, FAILURE_CONTEXT_LINES_MIN, SERVER_PREFIX, failure_lines,
    server_request_status,
};
pub use globs::numbered_name_globs;
pub use markdown::{
    break_links, code_block, disarm_commands, escape_markdown, escape_markdown_keeping_code,
    markdown_facts, markdown_table,
};
pub use paths::{ResolvedPath, resolve_path};
pub use redraws::{ScreenLine, TailScreen};
pub use sanitise::{Sanitiser, escape_controls, join_lines, shorten};
pub use shell::{shell_quote, shell_quote_if_needed};
