//! The web UI's built files. Everything else in this directory is their TypeScript source.

/// The name and the contents of each file in `dist`.
pub static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/ui_files.rs"));
