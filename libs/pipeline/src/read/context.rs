//! The state shared by all readers: checks map keys against their expected shape and collects
//! diagnostics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use runyard_types::IdError;

use crate::codes::Code;
use crate::diagnostic::{Diagnostic, Label, Severity, SourceFile, closest_match, excerpt};
use crate::model::IgnoredWarnings;
use crate::read::param_choices::ParamChoices;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// Maximum number of diagnostics kept. More are not useful, and a malicious file must not be able
/// to produce millions.
const DIAGNOSTICS_MAX: usize = 200;

/// The expected shape of a YAML map: its supported keys, and keys that are recognized but not
/// implemented yet.
#[derive(Debug)]
pub(crate) struct MapShape {
    /// The map's name in messages, such as "a stage".
    subject: &'static str,
    /// The `KEYS` of the map's type in the `schema` module.
    pub(crate) keys: &'static [&'static str],
    unimplemented_keys: &'static [(&'static str, Code)],
}

impl MapShape {
    pub(crate) const fn new(subject: &'static str, keys: &'static [&'static str]) -> Self {
        Self { subject, keys, unimplemented_keys: &[] }
    }

    /// Sets the keys that are reported with their own code instead of as unknown.
    pub(crate) const fn with_unimplemented(self, keys: &'static [(&'static str, Code)]) -> Self {
        Self { unimplemented_keys: keys, ..self }
    }
}

/// The file being parsed and the diagnostics collected so far.
#[derive(Debug)]
pub(crate) struct ReadContext<'a> {
    pub(crate) source: SourceFile<'a>,
    diagnostics: Vec<Diagnostic>,
    /// The index of the diagnostic that was reported last, or `None` if it was dropped.
    last_index: Option<usize>,
    /// The local files that the pipeline refers to, each with the location of its first mention.
    pub(crate) required_files: BTreeMap<String, Label>,
    pub(crate) local_copies: BTreeSet<(String, String)>,
    pub(crate) choices: ParamChoices,
    pub(crate) ignored_warnings: IgnoredWarnings,
}

/// The entries of a map whose keys were checked against a [`MapShape`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct MapFields<'n> {
    entries: &'n [MapEntry],
    pub(crate) span: &'n Range<usize>,
    subject: &'static str,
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

    /// Like [`Self::require`], for a key that a file can imply. `help` says why this one does not.
    pub(crate) fn require_implied(
        &self,
        cx: &mut ReadContext<'_>,
        key: &str,
        help: &str,
    ) -> Option<&'n YamlNode> {
        let value = self.require(cx, key);
        if value.is_none() {
            cx.help(help);
        }
        value
    }

    /// Returns the value of `key`, reporting an error if it is missing.
    pub(crate) fn require(&self, cx: &mut ReadContext<'_>, key: &str) -> Option<&'n YamlNode> {
        let value = self.get(key);
        if value.is_none() {
            cx.error(
                Code::MissingKey,
                self.span,
                format!("{} is missing the required key `{key}`", self.subject),
            );
        }
        value
    }
}

impl<'a> ReadContext<'a> {
    pub(crate) fn new(source: SourceFile<'a>) -> Self {
        Self {
            source,
            diagnostics: Vec::new(),
            last_index: None,
            required_files: BTreeMap::new(),
            local_copies: BTreeSet::new(),
            choices: ParamChoices::default(),
            ignored_warnings: IgnoredWarnings::default(),
        }
    }

    /// Returns the collected diagnostics in file order, without duplicates.
    pub(crate) fn finish(mut self) -> Vec<Diagnostic> {
        self.diagnostics.sort_by_key(|diagnostic| (diagnostic.position(), diagnostic.code));
        self.diagnostics.dedup();
        self.diagnostics
    }

    /// Records that `path`, mentioned at `span`, must exist relative to the pipeline file.
    pub(crate) fn require_file(&mut self, path: &str, span: &Range<usize>) {
        let label = self.source.label(span.clone(), "");
        self.required_files.entry(path.to_owned()).or_insert(label);
    }

    /// Returns whether any error has been reported.
    pub(crate) fn has_errors(&self) -> bool {
        self.diagnostics.iter().any(|reported| reported.severity == Severity::Error)
    }

    pub(crate) fn error(&mut self, code: Code, span: &Range<usize>, message: impl Into<String>) {
        self.push(Severity::Error, code, span, message.into());
    }

    pub(crate) fn warn(&mut self, code: Code, span: &Range<usize>, message: impl Into<String>) {
        debug_assert!(code.can_warn(), "`ignore-warnings` would refuse {code}");
        self.push(Severity::Warning, code, span, message.into());
    }

    /// Reports what is likely to give a wrong result: an error, unless `ignore-warnings:` lists `code`.
    pub(crate) fn refuse(&mut self, code: Code, span: &Range<usize>, message: &str) {
        if self.ignored_warnings.contains(code.as_str()) {
            self.warn(code, span, message);
        } else {
            self.error(code, span, format!("{message} (`ignore-warnings: [{code}]` allows that)"));
        }
    }

    fn push(&mut self, severity: Severity, code: Code, span: &Range<usize>, message: String) {
        let label = self.source.label(span.clone(), "");
        let file = label.file.clone().unwrap_or_else(|| self.source.name.to_owned());
        let message = self.choices.with_values(message, span, severity);
        let diagnostic =
            Diagnostic { code, severity, message, labels: vec![label], help: None, file };

        self.last_index = None;
        if self.diagnostics.len() < DIAGNOSTICS_MAX {
            self.last_index = Some(self.diagnostics.len());
            self.diagnostics.push(diagnostic);
        } else if severity == Severity::Error
            && self.diagnostics.iter().all(|reported| reported.severity != Severity::Error)
        {
            // Replace a warning, so that reaching the limit never hides that the file has an error.
            self.diagnostics[0] = diagnostic;
            self.last_index = Some(0);
        }
    }

    fn last_diagnostic(&mut self) -> Option<&mut Diagnostic> {
        self.diagnostics.get_mut(self.last_index?)
    }

    /// Sets the suggested fix of the last diagnostic.
    pub(crate) fn help(&mut self, help: impl Into<String>) {
        if let Some(diagnostic) = self.last_diagnostic() {
            diagnostic.help = Some(help.into());
        }
    }

    /// Sets the text of the last diagnostic's primary label.
    pub(crate) fn note(&mut self, text: impl Into<String>) {
        if let Some(label) =
            self.last_diagnostic().and_then(|diagnostic| diagnostic.labels.first_mut())
        {
            label.text = text.into();
        }
    }

    /// Adds a related location to the last diagnostic.
    pub(crate) fn related(&mut self, span: &Range<usize>, text: impl Into<String>) {
        let label = self.source.label(span.clone(), text);
        if let Some(diagnostic) = self.last_diagnostic() {
            diagnostic.labels.push(label);
        }
    }

    /// Adds a "did you mean" hint to the last diagnostic if a candidate is similar to `word`.
    /// Returns whether one was found.
    pub(crate) fn suggest<'c>(
        &mut self,
        word: &str,
        candidates: impl IntoIterator<Item = &'c str>,
    ) -> bool {
        let suggestion = closest_match(word, candidates);
        if let Some(candidate) = suggestion {
            self.help(format!("did you mean `{candidate}`?"));
        }
        suggestion.is_some()
    }

    /// Returns the entries of a map, reporting keys that `shape` does not support.
    pub(crate) fn fields<'n>(
        &mut self,
        node: &'n YamlNode,
        shape: &MapShape,
    ) -> Option<MapFields<'n>> {
        let entries = self.entries(node, shape.subject)?;

        for (index, entry) in entries.iter().enumerate() {
            let key = entry.key.as_str();
            if key.starts_with("x-") || shape.keys.contains(&key) {
                continue;
            }
            if let Some((_, code)) = shape.unimplemented_keys.iter().find(|(name, _)| *name == key)
            {
                self.report_unimplemented(*code, &entry.key_span, &format!("`{key}`"));
                continue;
            }
            if entries[..index]
                .last()
                .is_some_and(|previous| self.report_split_value(previous, entry))
            {
                continue;
            }

            let message = format!("{} does not accept the key `{}`", shape.subject, excerpt(key));
            self.error(Code::UnknownKey, &entry.key_span, message);
            self.note("unknown key");
            // Other CI systems list their events under `on`.
            let events_key = shape.keys.iter().find(|name| matches!(**name, "triggers" | "events"));
            if key == "on"
                && let Some(events_key) = events_key
            {
                self.help(format!("use `{events_key}` instead of `on`"));
            } else if !self.suggest(key, shape.keys.iter().copied()) {
                self.help(format!("expected {}", format_alternatives(shape.keys)));
            }
        }

        Some(MapFields { entries, span: &node.span, subject: shape.subject })
    }

    /// Reports `{ metric: acc,none }`, which YAML reads as `metric: acc` and a key `none`. Returns
    /// whether `entry` is such a remainder of the value of `previous`.
    fn report_split_value(&mut self, previous: &MapEntry, entry: &MapEntry) -> bool {
        let separator = self.source.text.get(previous.node.span.end..entry.key_span.start);
        let (YamlValue::Text(head) | YamlValue::Number(head), YamlValue::Null, Some(",")) =
            (&previous.node.value, &entry.node.value, separator)
        else {
            return false;
        };

        let (key, head, tail) = (excerpt(&previous.key), excerpt(head), excerpt(&entry.key));
        let message = format!("inside `{{ }}`, the comma in `{head},{tail}` ends the value");
        self.error(Code::UnknownKey, &(previous.node.span.start..entry.key_span.end), message);
        self.help(match previous.node.value {
            YamlValue::Number(_) => {
                format!("write numbers without commas, and decimals with a point: `{head}.{tail}`")
            }
            _ => format!("quote the value: `{key}: \"{head},{tail}\"`"),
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
            return Some(MapFields { entries: &[], span: &node.span, subject: shape.subject });
        }
        self.fields(node, shape)
    }

    /// Reports a valid key or value that this release does not implement.
    pub(crate) fn report_unimplemented(&mut self, code: Code, span: &Range<usize>, feature: &str) {
        self.error(code, span, format!("{feature} is not implemented yet"));
        self.help(format!("see `runyard explain {code}` for alternatives"));
    }

    /// Returns the entries of a map with user-defined names. Invalid names are reported and
    /// skipped.
    pub(crate) fn named_entries<'n, N: Ord>(
        &mut self,
        node: &'n YamlNode,
        subject: &'static str,
        parse: impl Fn(&str) -> Result<N, IdError>,
    ) -> Vec<(N, &'n MapEntry)> {
        let Some(entries) = self.entries(node, subject) else { return Vec::new() };

        let mut named_entries = BTreeMap::new();
        for (index, entry) in entries.iter().enumerate() {
            match parse(&entry.key) {
                Ok(name) => {
                    named_entries.entry(name).or_insert((index, entry));
                }
                Err(error) => {
                    self.error(Code::BadName, &entry.key_span, error.to_string());
                }
            }
        }

        let mut named_entries: Vec<_> = named_entries.into_iter().collect();
        named_entries.sort_by_key(|(_, (index, _))| *index);
        named_entries.into_iter().map(|(name, (_, entry))| (name, entry)).collect()
    }

    /// Returns the entries of a map, reporting duplicate keys with both locations.
    pub(crate) fn entries<'n>(
        &mut self,
        node: &'n YamlNode,
        subject: &str,
    ) -> Option<&'n [MapEntry]> {
        let YamlValue::Map(entries) = &node.value else {
            self.report_wrong_type(node, subject, "a map");
            return None;
        };

        let mut seen: BTreeMap<&str, &MapEntry> = BTreeMap::new();
        for entry in entries {
            if let Some(first) = seen.get(entry.key.as_str()) {
                let message = format!("duplicate key `{}` in {subject}", excerpt(&entry.key));
                self.error(Code::DuplicateKey, &entry.key_span, message);
                self.note("redefined here");
                let span = first.key_span.clone();
                self.related(&span, "first defined here");
                self.help("remove or rename one of them");
            } else {
                seen.insert(&entry.key, entry);
            }
        }
        Some(entries)
    }

    /// Reports that `subject` does not have the type `expected`.
    pub(crate) fn report_wrong_type(&mut self, node: &YamlNode, subject: &str, expected: &str) {
        let actual = match &node.value {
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
            format!("{subject} must be {expected}, but it is {actual}"),
        );
    }

    /// Maps `range`, a range within a scalar's `text`, to a byte range in the file. The result is
    /// exact if the scalar appears verbatim, and covers the whole scalar if it is escaped or
    /// folded.
    pub(crate) fn substring_span(
        &self,
        span: &Range<usize>,
        text: &str,
        range: &Range<usize>,
    ) -> Range<usize> {
        let source_text = self.source.text.get(span.clone()).unwrap_or("");
        match source_text.find(text) {
            Some(offset) => span.start + offset + range.start..span.start + offset + range.end,
            None => span.clone(),
        }
    }

    /// Like [`Self::substring_span`], but also exact in an indented `|` block. The result ends with the
    /// line on which `range` starts.
    pub(crate) fn substring_line_span(
        &self,
        span: &Range<usize>,
        text: &str,
        range: &Range<usize>,
    ) -> Range<usize> {
        let mut line_start = 0;
        let mut source_start = span.start;
        for line in text.split('\n') {
            let source_text = self.source.text.get(source_start..span.end);
            let Some(indent) = source_text.and_then(|source_text| source_text.find(line)) else {
                break;
            };
            let line_end = line_start + line.len();
            if range.start <= line_end {
                let file_offset =
                    |offset: usize| source_start + indent + offset.min(line_end) - line_start;
                return file_offset(range.start)..file_offset(range.end);
            }
            (line_start, source_start) = (line_end + 1, source_start + indent + line.len());
        }
        span.clone()
    }
}

/// Formats alternatives for a message: `a`, `b` or `c`.
pub(crate) fn format_alternatives(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [word] => format!("`{word}`"),
        [leading @ .., last] => {
            let leading: Vec<_> = leading.iter().map(|word| format!("`{word}`")).collect();
            format!("{} or `{last}`", leading.join(", "))
        }
    }
}
