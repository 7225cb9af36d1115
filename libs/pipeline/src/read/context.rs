//! The state shared by all readers: checks map keys against their expected shape and collects
//! diagnostics.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::IdError;

use crate::codes::Code;
use crate::diagnostic::{Diagnostic, Label, Severity, SourceFile, nearest, shown};
use crate::model::Pipeline;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// Maximum number of diagnostics kept. More are not useful, and a malicious file must not be able
/// to produce millions.
const DIAGNOSTICS_MAX: usize = 200;

/// The expected shape of a YAML map: its supported keys, and keys that are recognized but not
/// implemented yet.
#[derive(Debug)]
pub(crate) struct MapShape {
    /// The map's name in messages, such as "a stage".
    pub(crate) what: &'static str,
    pub(crate) keys: &'static [&'static str],
    pub(crate) unbuilt: &'static [(&'static str, Code)],
}

/// The file being parsed and the diagnostics collected so far.
#[derive(Debug)]
pub(crate) struct ReadContext<'a> {
    pub(crate) source: SourceFile<'a>,
    /// The file's `version:`. The latest if it is missing or invalid, to avoid follow-up errors.
    pub(crate) version: u32,
    diagnostics: Vec<Diagnostic>,
    /// The index of the diagnostic that was reported last, or `None` if it was dropped.
    latest: Option<usize>,
    /// The local files that the pipeline refers to, each with the location of its first mention.
    pub(crate) files: BTreeMap<String, Label>,
}

/// The entries of a map whose keys were checked against a [`MapShape`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct MapFields<'n> {
    entries: &'n [MapEntry],
    pub(crate) span: &'n Range<usize>,
    what: &'static str,
}

impl<'n> MapFields<'n> {
    /// Returns the value of `key`, or the first value if the key is duplicated.
    pub(crate) fn get(&self, key: &str) -> Option<&'n YamlNode> {
        self.entry(key).map(|entry| &entry.node)
    }

    /// Returns the entry for `key`.
    pub(crate) fn entry(&self, key: &str) -> Option<&'n MapEntry> {
        self.entries.iter().find(|entry| entry.key == key)
    }

    /// Returns the value of `key`, reporting an error if it is missing.
    pub(crate) fn require(&self, cx: &mut ReadContext<'_>, key: &str) -> Option<&'n YamlNode> {
        let found = self.get(key);
        if found.is_none() {
            cx.error(
                Code::MissingKey,
                self.span,
                format!("{} is missing the required key `{key}`", self.what),
            );
        }
        found
    }
}

impl<'a> ReadContext<'a> {
    pub(crate) fn new(source: SourceFile<'a>) -> Self {
        let version = Pipeline::LATEST_VERSION;
        Self { source, version, diagnostics: Vec::new(), latest: None, files: BTreeMap::new() }
    }

    /// Returns the collected diagnostics in file order, without duplicates.
    pub(crate) fn finish(mut self) -> Vec<Diagnostic> {
        self.diagnostics.sort_by_key(|d| (d.labels.first().map(|l| l.span.start), d.code));
        self.diagnostics.dedup();
        self.diagnostics
    }

    /// Records that `path`, mentioned at `span`, must exist relative to the pipeline file.
    pub(crate) fn beside(&mut self, path: &str, span: &Range<usize>) {
        let label = self.source.label(span.clone(), "");
        self.files.entry(path.to_owned()).or_insert(label);
    }

    /// Returns whether any error has been reported.
    pub(crate) fn has_errors(&self) -> bool {
        self.diagnostics.iter().any(|d| d.severity == Severity::Error)
    }

    pub(crate) fn error(&mut self, code: Code, span: &Range<usize>, message: impl Into<String>) {
        self.push(Severity::Error, code, span, message.into());
    }

    pub(crate) fn warn(&mut self, code: Code, span: &Range<usize>, message: impl Into<String>) {
        self.push(Severity::Warning, code, span, message.into());
    }

    fn push(&mut self, severity: Severity, code: Code, span: &Range<usize>, message: String) {
        let labels = vec![self.source.label(span.clone(), "")];
        let file = self.source.name.to_owned();
        let diagnostic = Diagnostic { code, severity, message, labels, help: None, file };
        self.latest = None;
        if self.diagnostics.len() < DIAGNOSTICS_MAX {
            self.latest = Some(self.diagnostics.len());
            self.diagnostics.push(diagnostic);
        } else if severity == Severity::Error
            && self.diagnostics.iter().all(|d| d.severity != Severity::Error)
        {
            // Replace a warning, so that reaching the limit never hides that the file has an error.
            self.diagnostics[0] = diagnostic;
            self.latest = Some(0);
        }
    }

    fn latest(&mut self) -> Option<&mut Diagnostic> {
        self.diagnostics.get_mut(self.latest?)
    }

    /// Sets the suggested fix of the last diagnostic.
    pub(crate) fn help(&mut self, help: impl Into<String>) {
        if let Some(last) = self.latest() {
            last.help = Some(help.into());
        }
    }

    /// Sets the text of the last diagnostic's primary label.
    pub(crate) fn note(&mut self, text: impl Into<String>) {
        if let Some(label) = self.latest().and_then(|last| last.labels.first_mut()) {
            label.text = text.into();
        }
    }

    /// Adds a related location to the last diagnostic.
    pub(crate) fn also(&mut self, span: &Range<usize>, text: impl Into<String>) {
        let label = self.source.label(span.clone(), text);
        if let Some(last) = self.latest() {
            last.labels.push(label);
        }
    }

    /// Adds a "did you mean" hint to the last diagnostic if a candidate is similar to `word`.
    /// Returns whether one was found.
    pub(crate) fn suggest<'c>(
        &mut self,
        word: &str,
        candidates: impl IntoIterator<Item = &'c str>,
    ) -> bool {
        let found = nearest(word, candidates);
        if let Some(best) = found {
            self.help(format!("did you mean `{best}`?"));
        }
        found.is_some()
    }

    /// Returns the entries of a map, reporting keys that `shape` does not support.
    pub(crate) fn fields<'n>(
        &mut self,
        node: &'n YamlNode,
        shape: &MapShape,
    ) -> Option<MapFields<'n>> {
        let entries = self.entries(node, shape.what)?;
        for (index, entry) in entries.iter().enumerate() {
            let key = entry.key.as_str();
            if key.starts_with("x-") || shape.keys.contains(&key) {
                continue;
            }
            if let Some((_, code)) = shape.unbuilt.iter().find(|(name, _)| *name == key) {
                self.report_unimplemented(*code, &entry.key_span, &format!("`{key}`"));
                continue;
            }
            if entries[..index].last().is_some_and(|last| self.report_split_value(last, entry)) {
                continue;
            }
            let message = format!("{} does not accept the key `{}`", shape.what, shown(key));
            self.error(Code::UnknownKey, &entry.key_span, message);
            self.note("unknown key");
            // Other CI systems list their events under `on`.
            let events = shape.keys.iter().find(|known| matches!(**known, "triggers" | "events"));
            if let Some(events) = events.filter(|_| key == "on") {
                self.help(format!("use `{events}` instead of `on`"));
            } else if !self.suggest(key, shape.keys.iter().copied()) {
                self.help(format!("expected {}", list(shape.keys)));
            }
        }
        Some(MapFields { entries, span: &node.span, what: shape.what })
    }

    /// Reports `{ metric: acc,none }`, which YAML reads as `metric: acc` and a key `none`. Returns
    /// whether `entry` is such a remainder of the value of `last`.
    fn report_split_value(&mut self, last: &MapEntry, entry: &MapEntry) -> bool {
        let between = self.source.text.get(last.node.span.end..entry.key_span.start);
        let (YamlValue::Text(start) | YamlValue::Number(start), YamlValue::Null, Some(",")) =
            (&last.node.value, &entry.node.value, between)
        else {
            return false;
        };
        let (key, start, rest) = (shown(&last.key), shown(start), shown(&entry.key));
        let message = format!("inside `{{ }}`, the comma in `{start},{rest}` ends the value");
        self.error(Code::UnknownKey, &(last.node.span.start..entry.key_span.end), message);
        self.help(match last.node.value {
            YamlValue::Number(_) => {
                format!("write numbers without commas, and decimals with a point: `{start}.{rest}`")
            }
            _ => format!("quote the value: `{key}: \"{start},{rest}\"`"),
        });
        true
    }

    /// Like [`Self::fields`], but treats an empty value as a map without keys.
    pub(crate) fn optional_fields<'n>(
        &mut self,
        node: &'n YamlNode,
        shape: &MapShape,
    ) -> Option<MapFields<'n>> {
        let is_empty = match &node.value {
            YamlValue::Null => true,
            YamlValue::Text(text) => text.is_empty(),
            YamlValue::List(items) => items.is_empty(),
            YamlValue::Bool(_) | YamlValue::Number(_) | YamlValue::Map(_) => false,
        };
        if is_empty {
            return Some(MapFields { entries: &[], span: &node.span, what: shape.what });
        }
        self.fields(node, shape)
    }

    /// Reports a valid key or value that this release does not implement.
    pub(crate) fn report_unimplemented(&mut self, code: Code, span: &Range<usize>, thing: &str) {
        self.error(code, span, format!("{thing} is not implemented yet"));
        self.help(format!("see `runyard explain {code}` for alternatives"));
    }

    /// Returns the entries of a map with user-defined names. Invalid names are reported and
    /// skipped.
    pub(crate) fn named<'n, N: Ord>(
        &mut self,
        node: &'n YamlNode,
        what: &'static str,
        parse: impl Fn(&str) -> Result<N, IdError>,
    ) -> Vec<(N, &'n MapEntry)> {
        let Some(entries) = self.entries(node, what) else { return Vec::new() };
        let mut named = BTreeMap::new();
        for (index, entry) in entries.iter().enumerate() {
            match parse(&entry.key) {
                Ok(name) => {
                    named.entry(name).or_insert((index, entry));
                }
                Err(error) => {
                    self.error(Code::BadName, &entry.key_span, error.to_string());
                }
            }
        }
        let mut named: Vec<_> = named.into_iter().collect();
        named.sort_by_key(|(_, (index, _))| *index);
        named.into_iter().map(|(name, (_, entry))| (name, entry)).collect()
    }

    /// Returns the entries of a map, reporting duplicate keys with both locations.
    pub(crate) fn entries<'n>(&mut self, node: &'n YamlNode, what: &str) -> Option<&'n [MapEntry]> {
        let YamlValue::Map(entries) = &node.value else {
            self.report_wrong_type(node, what, "a map");
            return None;
        };
        let mut seen: BTreeMap<&str, &MapEntry> = BTreeMap::new();
        for entry in entries {
            if let Some(first) = seen.get(entry.key.as_str()) {
                let message = format!("duplicate key `{}` in {what}", shown(&entry.key));
                self.error(Code::DuplicateKey, &entry.key_span, message);
                self.note("redefined here");
                let span = first.key_span.clone();
                self.also(&span, "first defined here");
                self.help("remove or rename one of them");
            } else {
                seen.insert(&entry.key, entry);
            }
        }
        Some(entries)
    }

    /// Reports that `what` does not have the type `wanted`.
    pub(crate) fn report_wrong_type(&mut self, node: &YamlNode, what: &str, wanted: &str) {
        let found = match &node.value {
            YamlValue::Null => "empty",
            YamlValue::Bool(_) => "a bool",
            YamlValue::Number(_) => "a number",
            YamlValue::Text(_) => "a string",
            YamlValue::List(_) => "a list",
            YamlValue::Map(_) => "a map",
        };
        self.error(
            Code::WrongType,
            &node.span,
            format!("{what} must be {wanted}, but it is {found}"),
        );
    }

    /// Maps `inner`, a range within a scalar's `text`, to a byte range in the file. The result is
    /// exact if the scalar appears verbatim, and covers the whole scalar if it is escaped or
    /// folded.
    pub(crate) fn inner(
        &self,
        span: &Range<usize>,
        text: &str,
        inner: &Range<usize>,
    ) -> Range<usize> {
        let written = self.source.text.get(span.clone()).unwrap_or("");
        match written.find(text) {
            Some(at) => span.start + at + inner.start..span.start + at + inner.end,
            None => span.clone(),
        }
    }

    /// Like [`Self::inner`], but also exact in an indented `|` block. The result ends with the line
    /// on which `inner` starts.
    pub(crate) fn inner_line(
        &self,
        span: &Range<usize>,
        text: &str,
        inner: &Range<usize>,
    ) -> Range<usize> {
        let (mut line_start, mut written_start) = (0, span.start);
        for line in text.split('\n') {
            let written = self.source.text.get(written_start..span.end);
            let Some(at) = written.and_then(|written| written.find(line)) else { break };
            let line_end = line_start + line.len();
            if inner.start <= line_end {
                let in_file =
                    |offset: usize| written_start + at + offset.min(line_end) - line_start;
                return in_file(inner.start)..in_file(inner.end);
            }
            (line_start, written_start) = (line_end + 1, written_start + at + line.len());
        }
        span.clone()
    }
}

/// Formats alternatives for a message: `a`, `b` or `c`.
pub(crate) fn list(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [one] => format!("`{one}`"),
        [init @ .., last] => {
            let init: Vec<_> = init.iter().map(|word| format!("`{word}`")).collect();
            format!("{} or `{last}`", init.join(", "))
        }
    }
}
