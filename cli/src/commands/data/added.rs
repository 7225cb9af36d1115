//! The result of `datasets add` and `models add`.

use runyard_blobs::PublishedTree;
use runyard_client::CommandContext;
use runyard_errors::Result;
use runyard_output::{bytes, count, escape_controls};
use serde_json::{Value, json};

/// A version that was added, or that already had the content.
pub(crate) struct AddedVersion<'v> {
    pub(crate) name: &'v str,
    pub(crate) number: u64,
    pub(crate) existed: bool,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    /// Where the data stays if only its manifest is stored (`--in-place`); otherwise empty.
    pub(crate) in_place_location: &'v str,
    pub(crate) upload: &'v PublishedTree,
}

impl AddedVersion<'_> {
    /// Prints a summary on stderr, and on stdout `NAME@VERSION`, or `document` with the outcome's
    /// fields added.
    pub(crate) fn print(&self, env: &CommandContext, mut document: Value) -> Result<()> {
        let reference = format!("{}@{}", self.name, self.number);
        let size = format!("{}, {}", count(self.files, "file"), bytes(self.bytes));
        let new_bytes = if self.in_place_location.is_empty() { self.upload.new_bytes } else { 0 };
        env.printer.note(&match (self.existed, self.in_place_location) {
            (true, _) => {
                format!("✓ {reference} already has this content ({size}); no version was added")
            }
            (false, "") => format!("✓ added {reference}: {size}, {} new", bytes(new_bytes)),
            (false, location) => {
                format!("✓ added {reference}: {size}, in place at {}", escape_controls(location))
            }
        });

        if !env.printer.is_structured_format() {
            return env.printer.write_stdout(format!("{reference}\n").as_bytes());
        }

        document["name"] = json!(self.name);
        document["existed"] = json!(self.existed);
        document["new_bytes"] = json!(new_bytes);
        document["uploaded_bytes"] = json!(self.upload.uploaded_bytes);
        env.printer.show_if_structured(&document)
    }
}
