//! The column types that Hugging Face's `datasets` stores in Parquet and Arrow files.

/// The key of that library's entry in a file's metadata.
pub(crate) const METADATA_KEY: &str = "huggingface";

pub(crate) struct Features(serde_json::Value);

impl Features {
    pub(crate) fn parse(metadata: Option<&str>) -> Self {
        Self(metadata.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default())
    }

    pub(crate) fn is_class_label(&self, column: &str) -> bool {
        self.0["info"]["features"][column]["_type"] == "ClassLabel"
    }
}
