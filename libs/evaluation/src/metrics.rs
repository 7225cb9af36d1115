//! Incrementally parses `$RUNYARD_METRICS`, the JSON Lines file in which a stage reports its
//! metrics.
//!
//! Each line is an object: `{"loss": 0.1, "step": 3}` or
//! `{"name": "loss", "value": 0.1, "step": 3}`. `NaN`, `Infinity` and `-Infinity` (as Python writes
//! them) and numbers outside the range of a double are accepted and passed on, so that the consumer
//! can report them. `{"val": {"loss": 0.1}}` is the metric `val.loss`.
//!
//! The metric series that is stored when a worker ends has the same form. The agent adds lines to it
//! for TensorBoard and MLflow points and for GPU samples, and those carry their own time.

pub mod sources;

use serde_json::{Map, Value};

use crate::results::{parse_lenient_json, parse_non_finite};

/// Maximum number of distinct metrics per worker.
pub const NAMES_MAX: usize = 1_000;
/// Maximum length of a metric name, in bytes.
pub const NAME_BYTES_MAX: usize = 200;
/// The key of a point's own time in Unix milliseconds, in a line with `name` and `value`.
pub const AT_MS_KEY: &str = "_at_ms";
/// The key of [`Line::source`], in a line with `name` and `value`.
pub const SOURCE_KEY: &str = "_source";
/// The key of [`Line::skipped`], in a line with `name` and `value`.
pub const SKIPPED_KEY: &str = "_skipped";
/// Maximum number of curves per worker. A metric has one for each of its [`sources`].
pub const CURVES_MAX: usize = 4 * NAMES_MAX;
/// The start of the names of GPU samples, such as `runyard/gpu0/utilization`.
pub const GPU_PREFIX: &str = "runyard/gpu";
/// Maximum length of a line in bytes, including the newline. Longer lines are skipped and reported.
const LINE_BYTES_MAX: usize = 1 << 20;
/// Keys that hold a line's step, in order of preference.
const STEP_KEYS: [&str; 3] = ["step", "_step", "epoch"];
/// Timestamp keys. They are ignored; the time at which the line is read is used instead.
const TIME_KEYS: [&str; 3] = ["time", "timestamp", "_timestamp"];

/// One parsed line of the metrics file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Line {
    /// The 1-based line number.
    pub number: u64,
    /// The step, if the line has one.
    pub step: Option<i64>,
    /// The time of the line's point in Unix milliseconds, if the agent recorded it.
    pub at_ms: Option<u64>,
    /// Each metric's name and value, which may be NaN or infinite.
    pub values: Vec<(String, f64)>,
    /// The reason the line, or its first rejected metric, was skipped.
    pub refused: Option<String>,
    /// How many of `values`, at their end, come from nested objects.
    pub nested_values: usize,
    /// The [source](sources) that logged the point; empty for `$RUNYARD_METRICS`.
    pub source: String,
    /// How many points of the curve the agent has thinned out just before this one.
    pub skipped: u32,
}

/// Returns whether `name` can be the name of a metric.
pub fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control)
}

/// Returns the name of a GPU sample's curve, such as `gpu0/utilization`, or `None` for a metric.
pub fn gpu_curve_name(name: &str) -> Option<&str> {
    if name.starts_with(GPU_PREFIX) { name.strip_prefix("runyard/") } else { None }
}

/// A streaming parser for metric lines. Input chunks may be split at any byte.
#[derive(Debug, Default)]
pub struct Lines {
    /// The buffered start of an incomplete line.
    partial_line: Vec<u8>,
    /// Whether the remainder of an overlong line is being skipped.
    is_skipping: bool,
    /// The number of completed lines.
    completed_lines: u64,
}

impl Lines {
    /// Feeds the next chunk of input and calls `on_line` for each line it completes. Blank lines
    /// are counted but not passed on.
    pub fn push(&mut self, bytes: &[u8], mut on_line: impl FnMut(Line)) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if !self.is_skipping {
                self.partial_line.extend_from_slice(part);
            }
            if self.partial_line.len() > LINE_BYTES_MAX {
                let refused = Some(format!("longer than {LINE_BYTES_MAX} bytes"));
                on_line(Line { number: self.completed_lines + 1, refused, ..Line::default() });
                self.partial_line = Vec::new();
                self.is_skipping = true;
            }
            if part.ends_with(b"\n") {
                self.end_line(&mut on_line);
            }
        }
    }

    /// Signals the end of input. Any remaining bytes are parsed as a final line.
    pub fn finish(&mut self, mut on_line: impl FnMut(Line)) {
        self.end_line(&mut on_line);
    }

    fn end_line(&mut self, on_line: &mut impl FnMut(Line)) {
        self.completed_lines += 1;
        let was_skipped = std::mem::take(&mut self.is_skipping);
        if !was_skipped && !self.partial_line.iter().all(u8::is_ascii_whitespace) {
            on_line(parse_line(self.completed_lines, &self.partial_line));
        }
        self.partial_line.clear();
    }
}

fn parse_line(number: u64, bytes: &[u8]) -> Line {
    let mut line = Line { number, ..Line::default() };
    match parse_object(bytes) {
        Ok(object) => line.read_object(object),
        Err(reason) => line.refuse(reason),
    }
    line
}

fn parse_object(bytes: &[u8]) -> Result<Map<String, Value>, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "invalid UTF-8")?;
    match parse_lenient_json(text) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err("not a JSON object".into()),
        Err(error) => Err(format!("invalid JSON ({error})")),
    }
}

impl Line {
    fn read_object(&mut self, mut object: Map<String, Value>) {
        self.step = STEP_KEYS.iter().find_map(|key| parse_step(object.get(*key)?));

        if let (Some(Value::String(name)), Some(value)) = (object.get("name"), object.get("value"))
        {
            self.at_ms = object.get(AT_MS_KEY).and_then(Value::as_u64);
            let source = object.get(SOURCE_KEY).and_then(Value::as_str);
            self.source = source.map(sources::bounded_name).unwrap_or_default();
            let skipped = object.get(SKIPPED_KEY).and_then(Value::as_u64);
            self.skipped = skipped.map_or(0, |count| count.try_into().unwrap_or(u32::MAX));
            match parse_number(value) {
                Some(value) => self.add_metric(name.clone(), value),
                None => self.refuse("`value` is not a number".into()),
            }
            return;
        }

        object.retain(|name, _| {
            !STEP_KEYS.contains(&name.as_str()) && !TIME_KEYS.contains(&name.as_str())
        });
        for (name, value) in &object {
            if let Some(value) = parse_number(value) {
                self.add_metric(name.clone(), value);
            }
        }

        let flat_values = self.values.len();
        object.iter().for_each(|(name, value)| self.add_members(name, value, &object));
        self.nested_values = self.values.len() - flat_values;
        if self.values.is_empty() {
            self.refuse("no metric with a numeric value".into());
        }
    }

    /// Adds the numbers inside `value`, unless the line's `root` object has their dotted names.
    fn add_members(&mut self, prefix: &str, value: &Value, root: &Map<String, Value>) {
        let Value::Object(members) = value else { return };
        // Each member would repeat an overlong name.
        if prefix.len() > NAME_BYTES_MAX {
            return self.refuse(format!("a nested name has more than {NAME_BYTES_MAX} bytes"));
        }

        for (key, member) in members {
            let name = format!("{prefix}.{key}");
            match parse_number(member) {
                Some(_) if root.contains_key(&name) => {}
                Some(number) => self.add_metric(name, number),
                None => self.add_members(&name, member, root),
            }
        }
    }

    fn add_metric(&mut self, name: String, value: f64) {
        if !is_valid_name(&name) {
            let escaped_name: String =
                name.chars().take(40).flat_map(char::escape_default).collect();
            self.refuse(format!(
                "invalid metric name `{escaped_name}` (must be 1 to {NAME_BYTES_MAX} bytes, \
                 without control characters)"
            ));
        } else {
            self.values.push((name, value));
        }
    }

    /// Records a rejection reason, unless there already is one.
    fn refuse(&mut self, reason: String) {
        self.refused.get_or_insert(reason);
    }
}

fn parse_number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => number.as_f64(),
        Value::Bool(flag) => Some(f64::from(u8::from(*flag))),
        Value::String(text) => parse_non_finite(text),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Parses a step. Whole floats such as `3.0` are accepted; fractional values give `None`.
fn parse_step(value: &Value) -> Option<i64> {
    let is_exact = |number: f64| number.fract() == 0.0 && number.abs() <= 2_f64.powi(53);
    value
        .as_i64()
        .or_else(|| value.as_f64().filter(|number| is_exact(*number)).map(|number| number as i64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<Line> {
        let (mut lines, mut found) = (Lines::default(), Vec::new());
        lines.push(text.as_bytes(), |line| found.push(line));
        lines.finish(|line| found.push(line));
        found
    }

    fn line(text: &str) -> Line {
        lines(text).pop().expect("a line")
    }

    #[test]
    fn both_metric_line_formats_are_parsed_with_step() {
        let found = lines(
            "{\"loss\": 2, \"acc\": 0.5, \"step\": 1}\n\n{\"name\": \"loss\", \"value\": 1.5, \"step\": 2}\n{\"ok\": true}",
        );
        let line_fields = |line: &Line| (line.number, line.step, line.values.clone());
        let value = |name: &str, value: f64| (name.to_owned(), value);
        let expected = [
            (1, Some(1), vec![value("acc", 0.5), value("loss", 2.0)]),
            (3, Some(2), vec![value("loss", 1.5)]),
            (4, None, vec![value("ok", 1.0)]),
        ];
        assert_eq!(found.iter().map(line_fields).collect::<Vec<_>>(), expected);
        assert!(found.iter().all(|line| line.refused.is_none()), "{found:?}");
    }

    #[test]
    fn nested_numbers_have_dotted_names_and_yield_to_flat_ones() {
        let line = line(r#"{"val": {"acc": 9, "top": {"1": 0.5}, "set": "a"}, "val.acc": 1}"#);
        assert_eq!(line.values, [("val.acc".to_owned(), 1.0), ("val.top.1".to_owned(), 0.5)]);
        assert_eq!((line.nested_values, line.refused), (1, None));
    }

    #[test]
    fn step_epoch_and_timestamp_keys_are_not_metrics() {
        let line_of = |when: &str| line(&format!("{{{when}, \"loss\": 1, \"time\": 7}}"));
        for (when, step) in [
            ("\"step\": 3, \"epoch\": 1", Some(3)),
            ("\"_step\": 4, \"_timestamp\": 1.5", Some(4)),
            ("\"epoch\": 2.0", Some(2)),
            ("\"epoch\": 2.5, \"timestamp\": 9", None),
            ("\"step\": -1", Some(-1)),
            ("\"step\": 9223372036854775807", Some(i64::MAX)),
        ] {
            let line = line_of(when);
            assert_eq!((line.step, line.values.len()), (step, 1), "{when}: {line:?}");
        }
    }

    #[test]
    fn only_a_line_with_name_and_value_has_its_own_time() {
        let point = line(r#"{"name": "runyard/gpu0/utilization", "value": 1, "_at_ms": 7}"#);
        assert_eq!(point.at_ms, Some(7));
        assert_eq!(gpu_curve_name(&point.values[0].0), Some("gpu0/utilization"));
        assert_eq!(gpu_curve_name("runyard/loss"), None);
        let flat = line(r#"{"loss": 1, "_at_ms": 7}"#);
        assert_eq!((flat.at_ms, flat.values.len()), (None, 2));
    }

    #[test]
    fn a7_non_finite_metric_values_are_kept() {
        let line = line(
            "{\"a\": NaN, \"b\": Infinity, \"c\": -inf, \"d\": 1e309, \"e\": -1e309, \"NaN\": 1, \"s\": \"NaN 1e309\", \"t\": nan}\n",
        );
        let value =
            |name: &str| line.values.iter().find(|(known, _)| known == name).map(|entry| entry.1);
        assert!(value("a").is_some_and(f64::is_nan) && value("t").is_some_and(f64::is_nan));
        assert_eq!((value("b"), value("d")), (Some(f64::INFINITY), Some(f64::INFINITY)));
        assert_eq!((value("c"), value("e")), (Some(f64::NEG_INFINITY), Some(f64::NEG_INFINITY)));
        assert_eq!((value("NaN"), value("s")), (Some(1.0), None));
    }

    #[test]
    fn a7_invalid_or_oversized_metric_lines_are_reported_with_line_number() {
        let found = lines("{\"a\": 1}\nnot json\n[1]\n{\"b\": \"x\"}\n");
        let refused: Vec<(u64, &str)> =
            found.iter().filter_map(|line| Some((line.number, line.refused.as_deref()?))).collect();
        assert_eq!(refused.iter().map(|refusal| refusal.0).collect::<Vec<_>>(), [2, 3, 4]);
        assert!(refused[0].1.starts_with("invalid JSON"), "{refused:?}");
        let key = "k".repeat(10 << 20);
        let found = lines(&format!("{{\"{key}\": 1}}\n{{\"a\": 1}}\n"));
        assert!(found[0].refused.as_ref().expect("said").starts_with("longer than"));
        assert_eq!((found.len(), found[1].number, found[1].values.len()), (2, 2, 1));
        let key = "k".repeat(300);
        let mixed = line(&format!("{{\"{key}\": 1, \"a\": 1}}"));
        assert!(mixed.refused.expect("said").contains("invalid metric name"));
        assert_eq!(mixed.values, [("a".to_owned(), 1.0)]);
    }

    proptest::proptest! {
        #[test]
        fn metric_parsing_is_independent_of_input_chunking(
            text in "(\\{\"[a-c]\": (NaN|-?[0-9]{1,3}|1e999)\\}\n|x\n|\n){0,12}",
            cuts in proptest::collection::vec(0usize..200, 0..6),
        ) {
            let (mut pieces, mut found) = (Lines::default(), Vec::new());
            let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(text.len())).collect();
            cuts.sort_unstable();
            let mut from = 0;
            for to in cuts.into_iter().chain([text.len()]) {
                pieces.push(&text.as_bytes()[from..to], |line| found.push(line));
                from = to;
            }
            pieces.finish(|line| found.push(line));
            proptest::prop_assert_eq!(format!("{:?}", lines(&text)), format!("{found:?}"));
        }

        #[test]
        fn a7_metric_parser_never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..300)) {
            let mut lines = Lines::default();
            lines.push(&bytes, |_| ());
            lines.finish(|_| ());
        }
    }
}
