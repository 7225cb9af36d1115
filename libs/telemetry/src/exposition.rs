//! An encoder for the Prometheus text exposition format.

use std::fmt::Write;

use crate::Histogram;

/// The `Content-Type` of a response in this format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Encodes metric families, one after another.
#[derive(Debug, Default)]
pub struct PrometheusEncoder {
    text: String,
}

impl PrometheusEncoder {
    /// Starts a gauge family. Add its samples before starting the next family.
    pub fn gauge<'a>(&'a mut self, name: &'a str, help: &str) -> MetricFamily<'a> {
        self.family(name, help, "gauge")
    }

    /// Starts a counter family, whose values only increase until they reset. By convention, `name`
    /// ends in `_total`.
    pub fn counter<'a>(&'a mut self, name: &'a str, help: &str) -> MetricFamily<'a> {
        self.family(name, help, "counter")
    }

    /// Starts a histogram family of durations. By convention, `name` ends in `_seconds`.
    pub fn histogram<'a>(&'a mut self, name: &'a str, help: &str) -> MetricFamily<'a> {
        self.family(name, help, "histogram")
    }

    fn family<'a>(&'a mut self, name: &'a str, help: &str, kind: &str) -> MetricFamily<'a> {
        let help = help.replace('\\', r"\\").replace('\n', r"\n");
        // Writing to a `String` cannot fail.
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        MetricFamily { text: &mut self.text, name }
    }

    /// Returns the encoded text.
    pub fn into_text(self) -> String {
        self.text
    }
}

/// Writes the samples of one metric family.
#[derive(Debug)]
pub struct MetricFamily<'a> {
    text: &'a mut String,
    name: &'a str,
}

impl MetricFamily<'_> {
    /// Adds a sample. `labels` must be unique within the family.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: f64) -> &mut Self {
        self.write_line("", labels, value)
    }

    /// Adds the buckets, sum and count of a histogram.
    pub fn add_histogram_samples(
        &mut self,
        labels: &[(&str, &str)],
        histogram: &Histogram,
    ) -> &mut Self {
        self.add_bucket_samples(labels, histogram.buckets());
        self.write_line("_sum", labels, histogram.sum_seconds()).write_line(
            "_count",
            labels,
            histogram.count() as f64,
        )
    }

    /// Adds the buckets and count of a histogram whose sum is unknown. `buckets` has each upper
    /// bound in seconds with its cumulative count, and ends with an infinite bound.
    pub fn add_histogram_without_sum(&mut self, labels: &[(&str, &str)], buckets: &[(f64, u64)]) {
        self.add_bucket_samples(labels, buckets.iter().copied());
        self.write_line("_count", labels, buckets.last().map_or(0, |(_, count)| *count) as f64);
    }

    fn add_bucket_samples(
        &mut self,
        labels: &[(&str, &str)],
        buckets: impl Iterator<Item = (f64, u64)>,
    ) {
        for (bound, count) in buckets {
            let bound = if bound.is_finite() { bound.to_string() } else { "+Inf".to_owned() };
            let mut labels = labels.to_vec();
            labels.push(("le", &bound));
            self.write_line("_bucket", &labels, count as f64);
        }
    }

    fn write_line(&mut self, suffix: &str, labels: &[(&str, &str)], value: f64) -> &mut Self {
        self.text.push_str(self.name);
        self.text.push_str(suffix);

        for (index, (name, value)) in labels.iter().enumerate() {
            self.text.push(if index == 0 { '{' } else { ',' });
            let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            let _ = write!(self.text, "{name}=\"{value}\"");
        }
        if !labels.is_empty() {
            self.text.push('}');
        }

        let _ = if value.is_infinite() {
            writeln!(self.text, " {}Inf", if value > 0.0 { '+' } else { '-' })
        } else {
            writeln!(self.text, " {value}")
        };
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoder_writes_prometheus_text_format() {
        let mut all = PrometheusEncoder::default();
        all.gauge("a", "Back\\slash\nand line.").sample(&[], 3.0);
        let mut family = all.gauge("b", "B.");
        family
            .sample(&[("x", "a\"b\\c\nd"), ("y", "")], 0.25)
            .sample(&[("x", "1"), ("y", "2")], f64::INFINITY);
        family.sample(&[("x", "2"), ("y", "3")], f64::NAN);
        let expected = concat!(
            "# HELP a Back\\\\slash\\nand line.\n# TYPE a gauge\na 3\n",
            "# HELP b B.\n# TYPE b gauge\nb{x=\"a\\\"b\\\\c\\nd\",y=\"\"} 0.25\n",
            "b{x=\"1\",y=\"2\"} +Inf\nb{x=\"2\",y=\"3\"} NaN\n",
        );
        assert_eq!(all.into_text(), expected);
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let (mut took, mut all) = (Histogram::default(), PrometheusEncoder::default());
        [0.01, 0.5, 61.0, 1e9].into_iter().for_each(|seconds| took.add(seconds));
        let mut again = Histogram::for_short_durations();
        again.add(0.002);
        let mut family = all.histogram("a_seconds", "A.");
        family.add_histogram_samples(&[], &took).add_histogram_samples(&[("b", "c")], &again);
        let text = all.into_text();
        for line in [
            "a_seconds_bucket{le=\"0.01\"} 1",
            "a_seconds_bucket{le=\"0.1\"} 1",
            "a_seconds_bucket{le=\"1\"} 2",
            "a_seconds_bucket{le=\"300\"} 3",
            "a_seconds_bucket{le=\"604800\"} 3",
            "a_seconds_bucket{le=\"+Inf\"} 4",
            "a_seconds_sum 1000000061.51",
            "a_seconds_count 4",
            "a_seconds_bucket{b=\"c\",le=\"0.001\"} 0",
            "a_seconds_bucket{b=\"c\",le=\"0.0025\"} 1",
            "a_seconds_sum{b=\"c\"} 0.002",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }
}
