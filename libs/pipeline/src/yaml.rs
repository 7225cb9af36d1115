//! Parses YAML text into a tree with source spans. This is the only module that uses the YAML
//! library.
//!
//! It consumes the parser's events and keeps an explicit stack. The library's own deserializer
//! recurses with about 40 KiB per level in a debug build, so a file with 64 levels would overflow
//! the stack and abort. Budgets bound the cost of a malicious file: its size is checked before
//! parsing, and its depth, values and bytes are counted during parsing, including those that
//! aliases repeat.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_saphyr::granit_parser::{self, Event, Marker, Parser, ScalarStyle, ScanError, Tag};

use crate::codes::Code;
use crate::diagnostic::excerpt;

/// Maximum file size, in bytes. Larger files are not parsed at all.
pub(crate) const FILE_BYTES_MAX: usize = 1 << 20;
/// Maximum nesting depth of maps and lists.
pub(crate) const DEPTH_MAX: usize = 64;
/// Maximum number of maps, lists and scalars after alias expansion.
pub(crate) const NODES_MAX: usize = 20_000;
/// Maximum bytes of text after alias expansion.
const TEXT_BYTES_MAX: usize = 4 * FILE_BYTES_MAX;
/// The parser's anchor ID for a node without an anchor.
const NO_ANCHOR: usize = 0;

/// A YAML value and its byte range in the source.
#[derive(Debug, Clone)]
pub(crate) struct YamlNode {
    pub(crate) span: Range<usize>,
    pub(crate) value: YamlValue,
}

impl YamlNode {
    /// Returns the entries of a map, and none for any other value.
    pub(crate) fn entries(&self) -> &[MapEntry] {
        if let YamlValue::Map(entries) = &self.value { entries } else { &[] }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|entry| entry.key == key).map(|entry| &entry.node)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        let YamlValue::Map(entries) = &mut self.value else { return None };
        entries.iter_mut().find(|entry| entry.key == key).map(|entry| &mut entry.node)
    }

    pub(crate) fn text(&self) -> Option<&str> {
        if let YamlValue::Text(text) = &self.value { Some(text) } else { None }
    }
}

/// The content of a YAML node.
#[derive(Debug, Clone)]
pub(crate) enum YamlValue {
    Null,
    Bool(bool),
    /// An unquoted number, kept as written: `3.10` stays `3.10`.
    Number(String),
    Text(String),
    List(Vec<YamlNode>),
    Map(Vec<MapEntry>),
}

/// A key-value pair of a map.
#[derive(Debug, Clone)]
pub(crate) struct MapEntry {
    pub(crate) key: String,
    pub(crate) key_span: Range<usize>,
    pub(crate) node: YamlNode,
}

/// An error from parsing YAML.
#[derive(Debug)]
pub(crate) struct YamlError {
    pub(crate) code: Code,
    pub(crate) message: String,
    pub(crate) span: Range<usize>,
}

/// Parses one YAML document. Duplicate keys are kept in the tree, so that the caller can report all
/// of them at once.
pub(crate) fn read(source: &str) -> Result<YamlNode, YamlError> {
    read_part(source, 0..source.len(), &mut TreeSize::default())
}

/// Like [`read`], for the file at `range` of `bundle`, to which the spans refer. `size` is the part
/// of the budget that its files have used.
pub(crate) fn read_part(
    bundle: &str,
    range: Range<usize>,
    size: &mut TreeSize,
) -> Result<YamlNode, YamlError> {
    let start = range.start;
    let in_bundle = |span: Range<usize>| start + span.start..start + span.end;
    let source = bundle.get(range).unwrap_or_default();
    if source.len() > FILE_BYTES_MAX {
        let message = format!(
            "the file is {} bytes; the limit for a pipeline file is {FILE_BYTES_MAX} (1 MiB)",
            source.len()
        );
        return Err(YamlError { code: Code::FileTooLarge, message, span: start..start });
    }

    let options = granit_parser::options! {
        emit_comments: false,
        flow_nesting_limit: DEPTH_MAX + 1,
        block_nesting_limit: DEPTH_MAX + 1,
    };
    let mut builder = YamlTreeBuilder { size: *size, ..YamlTreeBuilder::default() };
    for event in Parser::new_from_str_with_options(source, options) {
        let (event, span) = event.map_err(|error| {
            let error = scan_error(source, &error);
            YamlError { span: in_bundle(error.span), ..error }
        })?;
        let span = in_bundle(offset(source, &span.start)..offset(source, &span.end));
        let result = builder.handle_event(event, span);
        *size = builder.size;
        result?;
    }

    Ok(builder.root.unwrap_or(YamlNode { span: start..start, value: YamlValue::Null }))
}

/// Returns the byte offset of a marker.
fn offset(source: &str, marker: &Marker) -> usize {
    // The offset is always available for in-memory text.
    marker.byte_offset().unwrap_or(0).min(source.len())
}

fn scan_error(source: &str, error: &ScanError) -> YamlError {
    let start = offset(source, error.marker());
    let span = start..(start + 1).min(source.len());
    if matches!(error.kind(), granit_parser::ErrorKind::RecursionLimitExceeded) {
        return too_complex_error(span);
    }

    // Strip the position from the library's message, because the diagnostic's label already shows
    // it.
    let text = error.to_string();
    let sentence = match text.split(" at char ").next().unwrap_or(&text) {
        // `run: echo "a: b"` is a common mistake, so explain how to fix it.
        sentence if sentence.starts_with("mapping values are not allowed") => {
            "a value contains `: `; quote the whole value, or use a `|` block"
        }
        _ if source.get(start.saturating_sub(1)..).is_some_and(|rest| rest.starts_with("${{")) => {
            "inside `{ }` or `[ ]`, a value with `${{ }}` needs quotes"
        }
        sentence => sentence,
    };
    syntax_error(span, format!("invalid YAML: {}", excerpt(sentence)))
}

fn syntax_error(span: Range<usize>, message: impl Into<String>) -> YamlError {
    YamlError { code: Code::Syntax, message: message.into(), span }
}

fn too_complex_error(span: Range<usize>) -> YamlError {
    let message = format!(
        "the file is too deeply nested or too large after expanding aliases: the limits are {DEPTH_MAX} \
         levels, {NODES_MAX} values and {TEXT_BYTES_MAX} bytes"
    );
    YamlError { code: Code::FileTooComplex, message, span }
}

/// The amount of the budget that a subtree uses.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TreeSize {
    nodes: usize,
    bytes: usize,
}

/// A map or list that is still being parsed.
struct OpenCollection {
    span: Range<usize>,
    /// The parser's ID of the collection's anchor, or `NO_ANCHOR`.
    anchor: usize,
    /// The size of the tree when this collection started.
    size_before: TreeSize,
    /// The height of this collection's subtree so far.
    height: usize,
    contents: CollectionItems,
}

enum CollectionItems {
    List(Vec<YamlNode>),
    Map {
        entries: Vec<MapEntry>,
        /// The values of merge keys (`<<`), which supply keys that `entries` lacks.
        merge_sources: Vec<YamlNode>,
        /// The key that waits for its value.
        key: Option<MapKey>,
    },
}

struct MapKey {
    text: String,
    span: Range<usize>,
    is_merge: bool,
}

/// A completed node with an anchor, which aliases can repeat.
struct AnchoredNode {
    node: YamlNode,
    size: TreeSize,
    height: usize,
}

#[derive(Default)]
struct YamlTreeBuilder {
    open_collections: Vec<OpenCollection>,
    anchors: BTreeMap<usize, AnchoredNode>,
    size: TreeSize,
    root: Option<YamlNode>,
}

impl YamlTreeBuilder {
    fn handle_event(&mut self, event: Event<'_>, span: Range<usize>) -> Result<(), YamlError> {
        match event {
            Event::DocumentStart(..) if self.root.is_some() => Err(syntax_error(
                span,
                "unexpected second YAML document; a pipeline file must contain only one",
            )),
            Event::Scalar(text, style, anchor, tag) => {
                let is_text = is_string_tag(tag.as_deref(), &span)?;
                let size_before = self.size;
                self.charge_budget(TreeSize { nodes: 1, bytes: text.len() }, &span)?;
                let is_plain = style == ScalarStyle::Plain && !is_text;
                let node = YamlNode { span, value: scalar(text.into_owned(), is_plain) };
                let height = 0;
                self.add_node(node, anchor, size_before, height)
            }
            Event::SequenceStart(_, anchor, tag) => {
                // For a collection, this only rejects unsupported tags.
                is_string_tag(tag.as_deref(), &span)?;
                self.begin_collection(span, anchor, CollectionItems::List(Vec::new()))
            }
            Event::MappingStart(_, anchor, tag) => {
                is_string_tag(tag.as_deref(), &span)?;
                let contents = CollectionItems::Map {
                    entries: Vec::new(),
                    merge_sources: Vec::new(),
                    key: None,
                };
                self.begin_collection(span, anchor, contents)
            }
            Event::SequenceEnd | Event::MappingEnd => self.end_collection(),
            Event::Alias(id) => self.expand_alias(id, span),
            // The library may add event kinds. None of the remaining ones currently carries data.
            _ => Ok(()),
        }
    }

    fn charge_budget(&mut self, size: TreeSize, span: &Range<usize>) -> Result<(), YamlError> {
        self.size.nodes = self.size.nodes.saturating_add(size.nodes);
        self.size.bytes = self.size.bytes.saturating_add(size.bytes);
        if self.size.nodes > NODES_MAX || self.size.bytes > TEXT_BYTES_MAX {
            return Err(too_complex_error(span.clone()));
        }
        Ok(())
    }

    fn begin_collection(
        &mut self,
        span: Range<usize>,
        anchor: usize,
        contents: CollectionItems,
    ) -> Result<(), YamlError> {
        if self.open_collections.len() >= DEPTH_MAX {
            return Err(too_complex_error(span));
        }

        let size_before = self.size;
        self.charge_budget(TreeSize { nodes: 1, bytes: 0 }, &span)?;
        self.open_collections.push(OpenCollection {
            span,
            anchor,
            size_before,
            height: 1,
            contents,
        });
        Ok(())
    }

    fn end_collection(&mut self) -> Result<(), YamlError> {
        let Some(collection) = self.open_collections.pop() else { return Ok(()) };
        let value = match collection.contents {
            CollectionItems::List(items) => YamlValue::List(items),
            CollectionItems::Map { mut entries, merge_sources, .. } => {
                merge(&mut entries, merge_sources)?;
                YamlValue::Map(entries)
            }
        };
        self.add_node(
            YamlNode { span: collection.span, value },
            collection.anchor,
            collection.size_before,
            collection.height,
        )
    }

    fn expand_alias(&mut self, id: usize, span: Range<usize>) -> Result<(), YamlError> {
        let Some(anchored) = self.anchors.get(&id) else {
            return Err(syntax_error(
                span,
                "recursive alias: it refers to a value that contains it",
            ));
        };
        let (size, height) = (anchored.size, anchored.height);
        if self.open_collections.len() + height > DEPTH_MAX {
            return Err(too_complex_error(span));
        }

        let size_before = self.size;
        // Charge the budget before copying.
        self.charge_budget(size, &span)?;
        let node = self.anchors.get(&id).map(|anchored| anchored.node.clone());
        node.map_or(Ok(()), |node| self.add_node(node, NO_ANCHOR, size_before, height))
    }

    /// Adds a completed node to the innermost open collection, or makes it the root.
    fn add_node(
        &mut self,
        mut node: YamlNode,
        anchor: usize,
        size_before: TreeSize,
        height: usize,
    ) -> Result<(), YamlError> {
        if anchor != NO_ANCHOR {
            let size = TreeSize {
                nodes: self.size.nodes - size_before.nodes,
                bytes: self.size.bytes - size_before.bytes,
            };
            // The copy stored for the anchor also counts against the budget.
            let span = node.span.clone();
            self.charge_budget(size, &span)?;
            self.anchors.insert(anchor, AnchoredNode { node: node.clone(), size, height });
        }

        let Some(collection) = self.open_collections.last_mut() else {
            self.root = Some(node);
            return Ok(());
        };
        collection.height = collection.height.max(height + 1);
        match &mut collection.contents {
            CollectionItems::List(items) => items.push(node),
            CollectionItems::Map { entries, merge_sources, key } => match key.take() {
                None => *key = Some(as_key(node)?),
                Some(MapKey { is_merge: true, .. }) => merge_sources.push(node),
                Some(MapKey { text, span, .. }) => {
                    // A collection's own span only marks where it starts, so its key is a more
                    // useful location in diagnostics.
                    if matches!(
                        node.value,
                        YamlValue::List(_) | YamlValue::Map(_) | YamlValue::Null
                    ) {
                        node.span = span.clone();
                    }
                    entries.push(MapEntry { key: text, key_span: span, node });
                }
            },
        }
        Ok(())
    }
}

/// Returns whether a tag forces a scalar to be a string. Rejects tags outside the YAML core schema.
fn is_string_tag(tag: Option<&Tag>, span: &Range<usize>) -> Result<bool, YamlError> {
    let Some(tag) = tag else { return Ok(false) };
    if tag.is_yaml_core_schema() {
        return Ok(tag.is_yaml_core_schema_tag("str"));
    }
    Err(syntax_error(span.clone(), "YAML tags (`!name`) are not supported in a pipeline file"))
}

/// Resolves a scalar by the YAML 1.2 core schema, in which `on` and `yes` are strings.
fn scalar(text: String, is_plain: bool) -> YamlValue {
    if !is_plain {
        return YamlValue::Text(text);
    }
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => YamlValue::Null,
        "true" | "True" | "TRUE" => YamlValue::Bool(true),
        "false" | "False" | "FALSE" => YamlValue::Bool(false),
        number if is_number(number) => YamlValue::Number(text),
        _ => YamlValue::Text(text),
    }
}

fn is_number(text: &str) -> bool {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let special_values = [".inf", ".Inf", ".INF", ".nan", ".NaN", ".NAN"];
    let is_decimal = unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && text.bytes().all(|b| b.is_ascii_digit() || b"+-.eE".contains(&b))
        && text.parse::<f64>().is_ok();
    is_decimal || special_values.contains(&unsigned)
}

fn as_key(node: YamlNode) -> Result<MapKey, YamlError> {
    let span = node.span;
    match node.value {
        YamlValue::Text(text) => {
            // A quoted `"<<"` has a longer span, and is an ordinary key.
            let is_merge = text == "<<" && span.len() == 2;
            Ok(MapKey { text, span, is_merge })
        }
        YamlValue::Number(text) => Ok(MapKey { text, span, is_merge: false }),
        YamlValue::Bool(value) => Ok(MapKey { text: value.to_string(), span, is_merge: false }),
        YamlValue::Null => Ok(MapKey { text: String::new(), span, is_merge: false }),
        YamlValue::List(_) | YamlValue::Map(_) => {
            Err(syntax_error(span, "a key must be a string, not a list or map"))
        }
    }
}

/// Applies merge keys (`<<`), adding the entries whose keys are not already present.
fn merge(entries: &mut Vec<MapEntry>, merge_sources: Vec<YamlNode>) -> Result<(), YamlError> {
    if merge_sources.is_empty() {
        return Ok(());
    }

    let mut keys: BTreeSet<String> = entries.iter().map(|entry| entry.key.clone()).collect();
    let mut maps = Vec::new();
    for node in merge_sources {
        match node.value {
            YamlValue::List(items) => maps.extend(items),
            _ => maps.push(node),
        }
    }

    for node in maps {
        let YamlValue::Map(source_entries) = node.value else {
            return Err(syntax_error(node.span, "`<<` expects a map or a list of maps"));
        };
        entries.extend(source_entries.into_iter().filter(|entry| keys.insert(entry.key.clone())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(node: &YamlNode) -> &[MapEntry] {
        match &node.value {
            YamlValue::Map(entries) => entries,
            other => panic!("a map was expected, not {other:?}"),
        }
    }

    #[test]
    fn yaml_numbers_keep_source_text_and_spans_are_exact() {
        let source = "a: 3.10\nb: 1e-5\nc: \"1e-5\"\nd: [x, 'y z']\ne: yes\nf: true\ng:\n";
        let tree = read(source).unwrap();
        let entries = entries(&tree);
        assert!(matches!(&entries[0].node.value, YamlValue::Number(n) if n == "3.10"));
        assert!(matches!(&entries[1].node.value, YamlValue::Number(n) if n == "1e-5"));
        assert!(matches!(&entries[2].node.value, YamlValue::Text(n) if n == "1e-5"));
        assert_eq!(&source[entries[0].key_span.clone()], "a");
        assert_eq!(&source[entries[0].node.span.clone()], "3.10");
        let YamlValue::List(items) = &entries[3].node.value else { panic!("a list") };
        assert_eq!(&source[items[0].span.clone()], "x");
        assert_eq!(&source[items[1].span.clone()], "'y z'");
        assert!(matches!(&entries[4].node.value, YamlValue::Text(t) if t == "yes"));
        assert!(matches!(entries[5].node.value, YamlValue::Bool(true)));
        assert!(matches!(entries[6].node.value, YamlValue::Null));
    }

    #[test]
    fn anchors_and_merges_work_within_the_budget() {
        let source = "x-base: &b { cpu: 2 }\na:\n  <<: *b\n  memory: 1GB\nc: *b\n";
        let tree = read(source).unwrap();
        let entries = entries(&tree);
        let YamlValue::Map(merged) = &entries[1].node.value else { panic!("a map") };
        let mut keys: Vec<_> = merged.iter().map(|e| e.key.as_str()).collect();
        keys.sort_unstable();
        assert_eq!(keys, ["cpu", "memory"]);
    }

    #[test]
    fn yaml_merge_adds_only_missing_keys_and_rejects_non_maps() {
        let tree = read("a: &a { k: 1, l: 2 }\nb: { <<: [*a, { m: 3 }], k: 9 }\n").unwrap();
        let YamlValue::Map(merged) = &entries(&tree)[1].node.value else { panic!("a map") };
        let shown: Vec<_> = merged.iter().map(|e| (e.key.as_str(), &e.node.value)).collect();
        assert!(matches!(shown[0], ("k", YamlValue::Number(n)) if n == "9"), "{shown:?}");
        assert_eq!(shown.iter().map(|(k, _)| *k).collect::<Vec<_>>(), ["k", "l", "m"]);
        assert_eq!(read("b: { <<: 1 }\n").unwrap_err().code, Code::Syntax);
        // A quoted `<<` is an ordinary key.
        assert_eq!(entries(&read("\"<<\": 1\n").unwrap())[0].key, "<<");
    }

    #[test]
    fn an_alias_inside_its_own_anchor_and_unknown_tags_are_refused() {
        for source in ["a: &a [*a]\n", "a: *b\n", "a: !ref x\n", "a: !ref [x]\n", "? [a]\n: b\n"] {
            assert_eq!(read(source).unwrap_err().code, Code::Syntax, "{source}");
        }
        let tree = read("a: !!str 1\n").unwrap();
        assert!(matches!(&entries(&tree)[0].node.value, YamlValue::Text(t) if t == "1"));
    }

    #[test]
    fn unquoted_colon_in_command_error_suggests_quoting() {
        let error = read("run: echo \"loss: 1\"; true\n").unwrap_err();
        assert!(error.message.contains("quote the whole value"), "{}", error.message);
    }

    #[test]
    fn two_documents_are_refused() {
        let error = read("a: 1\n---\nb: 2\n").unwrap_err();
        assert_eq!(error.code, Code::Syntax);
    }
}
