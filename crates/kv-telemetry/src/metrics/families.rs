//! [`Families`]: metric families, and their encoding in both text formats of Prometheus.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, MetricEncoder, text},
    metrics::{MetricType, exemplar::Exemplar},
    registry::Registry,
};

use crate::metrics::Counts;

/// An exposition format for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// The format that Prometheus requests.
    OpenMetrics,
    /// The classic text format, which is the default.
    Text,
}

impl Format {
    /// Selects the format from the `Accept` header of a request.
    pub fn accepted(accept: &str) -> Self {
        if accept.contains("application/openmetrics-text") { Self::OpenMetrics } else { Self::Text }
    }

    /// Returns the value of the `Content-Type` header.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

/// Names and values of labels.
pub(crate) type Labels = Vec<(&'static str, String)>;

/// The value of one sample.
#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    /// A count or a size.
    Integer(u64),
    /// A ratio, or a time in seconds.
    Float(f64),
    /// A distribution of durations.
    Histogram(Counts),
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Integer(number)
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Self::Integer(number as u64)
    }
}

impl From<bool> for Value {
    fn from(is: bool) -> Self {
        Self::Integer(is.into())
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Self::Float(number)
    }
}

impl From<Counts> for Value {
    fn from(counts: Counts) -> Self {
        Self::Histogram(counts)
    }
}

struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Labels, Value)>,
}

/// The metric families of one scrape.
#[derive(Default)]
pub struct Families(Vec<Family>);

impl Families {
    /// Adds a counter. The encoder appends `_total` to its name.
    pub fn counter<S: Samples>(&mut self, name: &'static str, help: &'static str, value: S) {
        self.add(name, help, MetricType::Counter, value);
    }

    /// Adds a gauge.
    pub fn gauge<S: Samples>(&mut self, name: &'static str, help: &'static str, value: S) {
        self.add(name, help, MetricType::Gauge, value);
    }

    /// Adds a latency histogram.
    pub fn histogram<S: Samples>(&mut self, name: &'static str, help: &'static str, value: S) {
        self.add(name, help, MetricType::Histogram, value);
    }

    fn add<S: Samples>(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        value: S,
    ) {
        self.0.push(Family { name, help, kind, samples: value.samples() });
    }

    /// Encodes all families.
    #[expect(clippy::missing_panics_doc, reason = "writing to a `String` cannot fail")]
    pub fn text(self, format: Format) -> String {
        let counters: Vec<&str> = self
            .0
            .iter()
            .filter(|family| matches!(family.kind, MetricType::Counter))
            .map(|family| family.name)
            .collect();
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        text::encode(&mut text, &registry).expect("writing to a String cannot fail");
        match format {
            Format::OpenMetrics => text,
            Format::Text => to_classic(&text, &counters),
        }
    }
}

/// Converts `OpenMetrics` text to the classic format, which has `_total` in the metadata of counters too, and no `# EOF`.
fn to_classic(text: &str, counters: &[&str]) -> String {
    let mut out = String::with_capacity(text.len());
    for line in text.lines().filter(|line| *line != "# EOF") {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some(what), Some(name), Some(rest)) if counters.contains(&name) => {
                out.extend(["# ", what, " ", name, "_total ", rest, "\n"]);
            }
            _ => out.extend([line, "\n"]),
        }
    }
    out
}

/// One value, or several with their labels.
pub trait Samples {
    /// Returns each value with its labels.
    fn samples(self) -> Vec<(Labels, Value)>;
}

impl<V: Into<Value>> Samples for V {
    fn samples(self) -> Vec<(Labels, Value)> {
        vec![(Labels::new(), self.into())]
    }
}

/// Several values with their labels.
#[derive(Debug)]
pub struct Each<I>(pub I);

impl<I: IntoIterator<Item = (Labels, V)>, V: Into<Value>> Samples for Each<I> {
    fn samples(self) -> Vec<(Labels, Value)> {
        self.0.into_iter().map(|(labels, value)| (labels, value.into())).collect()
    }
}

/// Creates a label.
pub fn label(name: &'static str, value: impl ToString) -> (&'static str, String) {
    (name, value.to_string())
}

const NO_EXEMPLAR: Option<&Exemplar<Labels, u64>> = None;

fn encode(mut encoder: MetricEncoder<'_>, kind: MetricType, value: &Value) -> fmt::Result {
    match (value, kind) {
        (Value::Integer(number), MetricType::Counter) => {
            encoder.encode_counter(number, NO_EXEMPLAR)
        }
        (Value::Float(number), MetricType::Counter) => encoder.encode_counter(number, NO_EXEMPLAR),
        (Value::Integer(number), _) => encoder.encode_gauge(number),
        (Value::Float(number), _) => encoder.encode_gauge(number),
        (Value::Histogram(counts), _) => {
            encoder.encode_histogram::<Labels>(counts.sum, counts.count(), &counts.buckets, None)
        }
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Family { name, help, kind, samples } in &self.0 {
            if samples.is_empty() {
                continue;
            }
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for (labels, value) in samples {
                if labels.is_empty() {
                    // A sample without labels is the only one of its family.
                    encode(family, *kind, value)?;
                    break;
                }
                encode(family.encode_family(labels)?, *kind, value)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Families {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|family| family.name)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn families() -> Families {
        let mut families = Families::default();
        families.counter("kv_things", "Things done.", 5_u64);
        let sizes =
            [(vec![label("level", 0), label("what", "a\"b")], 1.5), (vec![label("level", 1)], 2.0)];
        families.gauge("kv_size", "Size.", Each(sizes));
        let counts = Counts { sum: 0.5, buckets: vec![(0.1, 1), (f64::INFINITY, 2)] };
        families.histogram("kv_wait_seconds", "Waits.", counts);
        families.gauge("kv_none", "Nothing to tell.", Each(Vec::<(Labels, u64)>::new()));
        families
    }

    #[test]
    fn encodes_both_formats() {
        const SAMPLES: &str = "# HELP kv_size Size.
# TYPE kv_size gauge
kv_size{level=\"0\",what=\"a\\\"b\"} 1.5
kv_size{level=\"1\"} 2.0
# HELP kv_wait_seconds Waits.
# TYPE kv_wait_seconds histogram
kv_wait_seconds_sum 0.5
kv_wait_seconds_count 3
kv_wait_seconds_bucket{le=\"0.1\"} 1
kv_wait_seconds_bucket{le=\"+Inf\"} 3
";
        let open_metrics =
            "# HELP kv_things Things done.\n# TYPE kv_things counter\nkv_things_total 5\n";
        let expected = format!("{open_metrics}{SAMPLES}# EOF\n");
        assert_eq!(
            families().text(Format::accepted("application/openmetrics-text;q=0.5")),
            expected
        );
        let to_classic = "# HELP kv_things_total Things done.\n# TYPE kv_things_total counter\nkv_things_total 5\n";
        assert_eq!(families().text(Format::accepted("*/*")), format!("{to_classic}{SAMPLES}"));
    }
}
