//! Determines a hyperparameter's distribution, by the names and rules of a W&B sweep file.

use super::ranges::{self, RangeScale};
use super::values;
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::Distribution;
use crate::read::context::{MapFields, MapShape, ReadContext, format_alternatives};
use crate::schema;

pub(super) const HYPERPARAMETER: MapShape =
    MapShape::new("a hyperparameter", schema::tune::Hyperparameter::KEYS);

#[derive(Debug, Clone, Copy)]
enum DistributionFamily {
    Constant,
    Categorical,
    Int,
    Uniform(RangeScale),
    Normal { log: bool },
    Beta,
}

/// The distributions by name. A quantized one (`q_…`) also takes `q`, the step to round to.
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
pub(super) fn read_distribution(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
) -> Option<Distribution> {
    let name_node = fields.get("distribution");
    let distribution_name = match name_node {
        Some(node) => cx.text(node, "`distribution`")?,
        None => infer_distribution(cx, name, fields)?,
    };
    let Some((_, family)) =
        DISTRIBUTIONS.iter().find(|(candidate, _)| *candidate == distribution_name)
    else {
        let span = name_node.map_or(fields.span, |node| &node.span);
        cx.error(
            Code::BadSearchSpace,
            span,
            format!("unknown distribution `{}`", excerpt(distribution_name)),
        );
        let names: Vec<_> = DISTRIBUTIONS.iter().map(|(candidate, _)| *candidate).collect();
        // Other tools' `loguniform` takes values, whereas the similar `log_uniform` takes exponents.
        if ["loguniform", "log-uniform", "log"].contains(&distribution_name.to_lowercase().as_str())
        {
            cx.help("did you mean `log_uniform_values`?");
        } else if !cx.suggest(distribution_name, names.iter().copied()) {
            cx.help(format!("expected {}", format_alternatives(&names)));
        }
        return None;
    };

    reject_foreign_keys(cx, fields, distribution_name, *family)?;
    let step = if distribution_name.starts_with("q_") {
        Some(ranges::read_step(cx, fields)?)
    } else {
        None
    };

    match *family {
        DistributionFamily::Constant => {
            let node = fields.require(cx, "value")?;
            let values = vec![values::read_value(cx, node)?];
            Some(Distribution::Values { values, probabilities: Vec::new() })
        }
        DistributionFamily::Categorical => {
            let node = fields.require(cx, "values")?;
            values::read_categorical(cx, name, node, fields.get("probabilities"))
        }
        DistributionFamily::Int => ranges::read_integers(cx, name, fields),
        DistributionFamily::Uniform(scale) => ranges::read_uniform(cx, name, fields, scale, step),
        DistributionFamily::Normal { log } => ranges::read_normal(cx, name, fields, log, step),
        DistributionFamily::Beta => ranges::read_beta(cx, name, fields, step),
    }
}

/// Returns the name of the distribution that a hyperparameter's keys imply.
fn infer_distribution(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
) -> Option<&'static str> {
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

/// Rejects a key that the distribution called `distribution_name` would ignore.
fn reject_foreign_keys(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    distribution_name: &str,
    family: DistributionFamily,
) -> Option<()> {
    let mut accepted_keys = family.keys().to_vec();
    accepted_keys.extend(distribution_name.starts_with("q_").then_some("q"));
    let is_foreign =
        |key: &&&str| !accepted_keys.contains(*key) && !["distribution", "when"].contains(*key);
    let mut foreign_keys = HYPERPARAMETER.keys.iter().filter(is_foreign);
    let Some(entry) = foreign_keys.find_map(|key| fields.entry(key)) else { return Some(()) };

    let message = format!("the distribution `{distribution_name}` does not take `{}`", entry.key);
    cx.error(Code::BadSearchSpace, &entry.key_span, message);
    let quantized_name = format!("q_{}", distribution_name.trim_start_matches("int_"));
    cx.help(match entry.key.as_str() {
        "q" if DISTRIBUTIONS.iter().any(|(candidate, _)| *candidate == quantized_name) => {
            format!("to round to multiples of `q`, set `distribution: {quantized_name}`")
        }
        "value" | "values" if fields.get("distribution").is_some() => {
            format!("remove `distribution` or `{}`", entry.key)
        }
        _ => format!(
            "remove it; `{distribution_name}` takes only {}",
            format_alternatives(&accepted_keys).replace(" or ", " and ")
        ),
    });
    None
}
