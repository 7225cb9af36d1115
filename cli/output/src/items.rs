//! Streams a list item by item, while still producing a single valid document.

use runyard_errors::Result;
use serde_json::{Value, json};

use crate::view::API_VERSION;
use crate::{OutputFormat, yaml};

/// Formats a list of unknown length incrementally, without buffering.
#[derive(Debug)]
pub struct StreamingList {
    format: Option<OutputFormat>,
    count: u64,
    /// Maximum staleness of the items; 0 if they are current.
    age_ms: u64,
}

impl StreamingList {
    pub(super) fn new(format: Option<OutputFormat>, age_ms: u64) -> Self {
        Self { format, count: 0, age_ms }
    }

    /// Returns whether the output format is structured, so that items should be written through
    /// this list.
    pub fn is_structured(&self) -> bool {
        matches!(
            self.format,
            Some(
                OutputFormat::Json
                    | OutputFormat::Yaml
                    | OutputFormat::Jsonl
                    | OutputFormat::Template(_)
            )
        )
    }

    /// Formats the next item.
    pub fn format_item(&mut self, value: &Value) -> Result<String> {
        let is_first = self.count == 0;
        self.count += 1;

        Ok(match &self.format {
            Some(OutputFormat::Template(template)) => template.render_line(value)?,
            Some(OutputFormat::Json) => {
                let prefix = if is_first { self.json_header() } else { ",\n".to_owned() };
                format!("{prefix}    {value}")
            }
            Some(OutputFormat::Yaml) => {
                let prefix = if is_first { self.yaml_header("") } else { String::new() };
                let item = yaml::document(&json!([value]));
                let indented: String = item.lines().map(|line| format!("  {line}\n")).collect();
                format!("{prefix}{indented}")
            }
            _ => format!("{value}\n"),
        })
    }

    /// Returns the text that closes the document.
    pub fn closing_text(self) -> String {
        match (&self.format, self.count) {
            (Some(OutputFormat::Json), 0) => format!("{}]\n}}\n", self.json_header().trim_end()),
            (Some(OutputFormat::Json), _) => "\n  ]\n}\n".into(),
            (Some(OutputFormat::Yaml), 0) => self.yaml_header(" []"),
            _ => String::new(),
        }
    }

    /// Returns the start of the JSON document. A streamed list is not read at a single Raft log
    /// index, so `index` is 0.
    fn json_header(&self) -> String {
        let age = match self.age_ms {
            0 => String::new(),
            age_ms => format!("  \"age_ms\": {age_ms},\n"),
        };
        format!("{{\n  \"api_version\": \"{API_VERSION}\",\n{age}  \"index\": 0,\n  \"items\": [\n")
    }

    fn yaml_header(&self, items: &str) -> String {
        let age = match self.age_ms {
            0 => String::new(),
            age_ms => format!("age_ms: {age_ms}\n"),
        };
        format!("api_version: {API_VERSION}\n{age}index: 0\nitems:{items}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(format: OutputFormat, values: &[Value]) -> String {
        render_all_items(0, format, values)
    }

    fn render_all_items(age_ms: u64, format: OutputFormat, values: &[Value]) -> String {
        let mut items = StreamingList::new(Some(format), age_ms);
        let mut text: String =
            values.iter().map(|value| items.format_item(value).expect("a text")).collect();
        text.push_str(&items.closing_text());
        text
    }

    #[test]
    fn streamed_json_items_form_one_document() {
        for count in 0..3 {
            let values: Vec<Value> = (0..count).map(|n| json!({ "n": n, "t": "a\n\"b" })).collect();
            let text = all(OutputFormat::Json, &values);
            let document: Value = serde_json::from_str(&text).expect("one document");
            assert_eq!(document["api_version"], API_VERSION);
            assert_eq!(document["items"], Value::from(values.clone()), "{text}");
            assert_eq!(all(OutputFormat::Jsonl, &values).lines().count(), count);
        }
    }

    #[test]
    fn stale_list_output_includes_age_ms() {
        for values in [&[][..], &[json!({ "a": 1 })]] {
            let text = render_all_items(7, OutputFormat::Json, values);
            let document: Value = serde_json::from_str(&text).expect("one document");
            assert_eq!(document["age_ms"], 7, "{text}");
            assert!(render_all_items(7, OutputFormat::Yaml, values).contains("\nage_ms: 7\n"));
        }
    }

    #[test]
    fn streamed_yaml_items_form_one_document() {
        assert_eq!(all(OutputFormat::Yaml, &[]), "api_version: runyard.v1\nindex: 0\nitems: []\n");
        let two = all(OutputFormat::Yaml, &[json!({ "a": 1, "b": 2 }), json!({ "a": 3 })]);
        assert_eq!(
            two,
            "api_version: runyard.v1\nindex: 0\nitems:\n  - a: 1\n    b: 2\n  - a: 3\n"
        );
    }
}
