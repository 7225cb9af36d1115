//! Determines a hyperparameter's distribution, by the names and rules of a W&B sweep file.

use super::ranges::{self, RangeScale};
use super::values;
use crate::codes::Code;
use crate::diagnostic::shown;
use crate::model::Distribution;
use crate::read::context::{MapFields, MapShape, ReadContext, list};

pub(crate) const HYPERPARAMETER: MapShape = MapShape {
    what: "a hyperparameter",
    keys: &[
        "distribution",
        "value",
        "values",
        "probabilities",
        "min",
        "max",
        "q",
        "mu",
        "sigma",
        "a",
        "b",
        "when",
        "parameters",
    ],
    unbuilt: &[],
};

#[derive(Debug, Clone, Copy)]
enum DistributionFamily {
    Constant,
    Categorical,
    Int,
    Uniform(RangeScale),
    Normal { log: bool },
    Beta,
}

/// The distributions by name. A name that starts with `q_` also takes the key `q`.
const DISTRIBUTIONS: &[(&str, DistributionFamily)] = &[
    ("constant", DistributionFamily::Constant),
    ("categorical", DistributionFamily::Categorical),
    ("categorical_w_probabilities", DistributionFamily::Categorical),
    ("int_uniform", DistributionFamily::Int),
    ("uniform", DistributionFamily::Uniform(RangeScale::Linear)),
    ("q_uniform", DistributionFamily::Uniform(RangeScale::Linear)),
    ("log_uniform", DistributionFamily::Uniform(RangeScale::Exponents)),
    ("q_log_uniform", DistributionFamily::Uniform(RangeScale::Exponents)),
    ("log_uniform_values", DistributionFamily::Uniform(RangeScale::Log)),
    ("q_log_uniform_values", DistributionFamily::Uniform(RangeScale::Log)),
    ("inv_log_uniform", DistributionFamily::Uniform(RangeScale::InverseExponents)),
    // The inverse of a log-uniform number is log-uniform too.
    ("inv_log_uniform_values", DistributionFamily::Uniform(RangeScale::Log)),
    ("normal", DistributionFamily::Normal { log: false }),
    ("q_normal", DistributionFamily::Normal { log: false }),
    ("log_normal", DistributionFamily::Normal { log: true }),
    ("q_log_normal", DistributionFamily::Normal { log: true }),
    ("beta", DistributionFamily::Beta),
    ("q_beta", DistributionFamily::Beta),
];

impl DistributionFamily {
    fn keys(self) -> &'static [&'static str] {
        match self {
            Self::Constant => &["value"],
            Self::Categorical => &["values", "probabilities"],
            Self::Int | Self::Uniform(_) => &["min", "max"],
            Self::Normal { .. } => &["mu", "sigma"],
            Self::Beta => &["a", "b"],
        }
    }
}

/// Parses the distribution of the hyperparameter `name`.
pub(super) fn distribution(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
) -> Option<Distribution> {
    let written = fields.get("distribution");
    let word = match written {
        Some(node) => cx.text(node, "`distribution`")?,
        None => inferred(cx, name, fields)?,
    };
    let Some((_, family)) = DISTRIBUTIONS.iter().find(|(known, _)| *known == word) else {
        let span = written.map_or(fields.span, |node| &node.span);
        cx.error(Code::BadSearchSpace, span, format!("unknown distribution `{}`", shown(word)));
        let names: Vec<_> = DISTRIBUTIONS.iter().map(|(known, _)| *known).collect();
        // Other tools' `loguniform` takes values, whereas the similar `log_uniform` takes exponents.
        if ["loguniform", "log-uniform", "log"].contains(&word.to_lowercase().as_str()) {
            cx.help("did you mean `log_uniform_values`?");
        } else if !cx.suggest(word, names.iter().copied()) {
            cx.help(format!("expected {}", list(&names)));
        }
        return None;
    };
    reject_foreign_keys(cx, fields, word, *family)?;
    let step = if word.starts_with("q_") { Some(ranges::step(cx, fields)?) } else { None };
    match *family {
        DistributionFamily::Constant => {
            let node = fields.require(cx, "value")?;
            let values = vec![values::value(cx, node)?];
            Some(Distribution::Values { values, probabilities: Vec::new() })
        }
        DistributionFamily::Categorical => {
            let node = fields.require(cx, "values")?;
            values::categorical(cx, name, node, fields.get("probabilities"))
        }
        DistributionFamily::Int => ranges::integers(cx, name, fields),
        DistributionFamily::Uniform(scale) => ranges::uniform(cx, name, fields, scale, step),
        DistributionFamily::Normal { log } => ranges::normal(cx, name, fields, log, step),
        DistributionFamily::Beta => ranges::beta(cx, name, fields, step),
    }
}

/// Returns the name of the distribution that a hyperparameter's keys imply.
fn inferred(cx: &mut ReadContext<'_>, name: &str, fields: MapFields<'_>) -> Option<&'static str> {
    let has = |key: &str| fields.get(key).is_some();
    if has("values") {
        Some("categorical")
    } else if has("value") {
        Some("constant")
    } else if has("min") || has("max") {
        let are_integers =
            ["min", "max"].iter().all(|key| fields.get(key).is_some_and(ranges::is_integer));
        Some(if are_integers { "int_uniform" } else { "uniform" })
    } else {
        let message = format!("hyperparameter `{name}` has no values, range or `distribution`");
        cx.error(Code::MissingKey, fields.span, message);
        cx.help("write `{ value: X }`, `{ values: [X, Y] }` or `{ min: X, max: Y }`");
        None
    }
}

/// Rejects a key that the distribution called `word` would ignore.
fn reject_foreign_keys(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    word: &str,
    family: DistributionFamily,
) -> Option<()> {
    let mut own = family.keys().to_vec();
    own.extend(word.starts_with("q_").then_some("q"));
    let is_foreign = |key: &&&str| !own.contains(*key) && !["distribution", "when"].contains(*key);
    let mut foreign = HYPERPARAMETER.keys.iter().filter(is_foreign);
    let Some(entry) = foreign.find_map(|key| fields.entry(key)) else { return Some(()) };
    let message = format!("the distribution `{word}` does not take `{}`", entry.key);
    cx.error(Code::BadSearchSpace, &entry.key_span, message);
    let stepped = format!("q_{}", word.trim_start_matches("int_"));
    cx.help(match entry.key.as_str() {
        "q" if DISTRIBUTIONS.iter().any(|(known, _)| *known == stepped) => {
            format!("to round to multiples of `q`, set `distribution: {stepped}`")
        }
        "value" | "values" if fields.get("distribution").is_some() => {
            format!("remove `distribution` or `{}`", entry.key)
        }
        _ => format!("remove it; `{word}` takes only {}", list(&own).replace(" or ", " and ")),
    });
    None
}
