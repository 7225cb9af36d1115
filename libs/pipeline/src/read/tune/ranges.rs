//! Parses and checks the numbers of numeric distributions.

use crate::codes::Code;
use crate::model::{Distribution, step_index_range};
use crate::number::parse_float;
use crate::read::context::{MapFields, ReadContext};
use crate::yaml::{YamlNode, YamlValue};

/// 2^53, up to which a float holds every integer.
const EXACT_INTEGER_MAX: f64 = 9_007_199_254_740_992.0;
/// The largest magnitude of an exponent of e that gives a finite, nonzero float.
const EXPONENT_MAX: f64 = 700.0;
/// An exponent above this, which gives about 10^13, was probably meant as a value.
const EXPONENT_PLAUSIBLE_MAX: f64 = 30.0;
/// No sample of a normal distribution is more than this many deviations from its mean.
const DEVIATIONS_MAX: f64 = 7.0;

/// The meaning of `min` and `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeScale {
    /// The bounds of a uniform number.
    Linear,
    /// The bounds of a number whose logarithm is uniform.
    Log,
    /// The bounds of the natural logarithm.
    Exponents,
    /// The bounds of the natural logarithm of the inverse.
    InverseExponents,
}

/// Returns a scalar's text without the `_` that YAML 1.1, and thus W&B, allows between digits.
fn without_underscores(node: &YamlNode) -> Option<String> {
    match &node.value {
        YamlValue::Number(text) | YamlValue::Text(text) => Some(text.replace('_', "")),
        _ => None,
    }
}

/// Returns whether a node is written as an integer. `1e3` and `1.0` are not.
pub(super) fn is_integer(node: &YamlNode) -> bool {
    without_underscores(node).is_some_and(|text| text.parse::<i128>().is_ok())
}

fn read_number(cx: &mut ReadContext<'_>, node: &YamlNode, key: &str) -> Option<f64> {
    let number = without_underscores(node).and_then(|text| parse_float(&text));
    let number = number.or_else(|| cx.number(node, &format!("`{key}`")));
    if number.is_none() {
        cx.help("write a finite number with a decimal point, such as `0.5`, `32` or `1e-5`");
    }
    number
}

fn read_number_or(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    key: &str,
    default: f64,
) -> Option<f64> {
    fields.get(key).map_or(Some(default), |node| read_number(cx, node, key))
}

/// Reports a problem at the value of `key`, or at the hyperparameter if it lacks the key.
fn report_invalid<T>(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    key: &str,
    message: String,
    help: &str,
) -> Option<T> {
    cx.error(Code::BadSearchSpace, fields.get(key).map_or(fields.span, |node| &node.span), message);
    cx.help(help);
    None
}

/// Parses `q`, the step to which a quantized distribution rounds.
pub(super) fn read_step(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> Option<f64> {
    let step = read_number_or(cx, fields, "q", 1.0)?;
    if step <= 0.0 {
        let message = format!("`q` must be above 0, but it is {step}");
        return report_invalid(
            cx,
            fields,
            "q",
            message,
            "set it to the distance between two values",
        );
    }
    Some(step)
}

fn read_bounds(cx: &mut ReadContext<'_>, name: &str, fields: MapFields<'_>) -> Option<(f64, f64)> {
    let [min, max] = ["min", "max"]
        .map(|key| fields.require(cx, key).and_then(|node| read_number(cx, node, key)));
    let (min, max) = (min?, max?);

    if min >= max {
        let message = format!("the range of `{name}` is empty: `max` is not above `min`");
        let help = if min > max { "swap `min` and `max`" } else { "use `value:` for a constant" };
        return report_invalid(cx, fields, "max", message, help);
    }
    Some((min, max))
}

pub(super) fn read_integers(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
) -> Option<Distribution> {
    let (min, max) = read_bounds(cx, name, fields)?;
    for (key, bound) in [("min", min), ("max", max)] {
        if bound.fract() != 0.0 || bound.abs() >= EXACT_INTEGER_MAX {
            let message = format!("`{key}` of `{name}` must be an integer below 2^53 in magnitude");
            return report_invalid(
                cx,
                fields,
                key,
                message,
                "for other numbers, set `distribution: uniform`",
            );
        }
    }

    if (min, max) == (0.0, 1.0) && fields.get("distribution").is_none() {
        let message = format!("`{name}` is either 0 or 1, because both of its bounds are integers");
        cx.warn(Code::SuspiciousRange, fields.span, message);
        cx.help("for the numbers in between, write `max: 1.0`; otherwise write `values: [0, 1]`");
    }
    Some(Distribution::Int { min: min as i64, max: max as i64 })
}

pub(super) fn read_uniform(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
    scale: RangeScale,
    step: Option<f64>,
) -> Option<Distribution> {
    let (low, high) = read_bounds(cx, name, fields)?;
    let (min, max) = match scale {
        RangeScale::Log if low <= 0.0 => {
            let message = format!("the log scale of `{name}` needs a `min` above 0");
            let help = "use a small positive `min` such as `1e-6`, or `distribution: uniform`";
            return report_invalid(cx, fields, "min", message, help);
        }
        RangeScale::Linear | RangeScale::Log => (low, high),
        RangeScale::Exponents => exponentiate_bounds(cx, name, fields, low, high, 1.0)?,
        RangeScale::InverseExponents => exponentiate_bounds(cx, name, fields, low, high, -1.0)?,
    };

    if let Some(step) = step {
        check_step(cx, name, fields, min, max, step)?;
    }
    Some(Distribution::Uniform { min, max, log: scale != RangeScale::Linear, step })
}

/// Returns e to the power of `sign` times each bound, in ascending order.
fn exponentiate_bounds(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
    low: f64,
    high: f64,
    sign: f64,
) -> Option<(f64, f64)> {
    const HELP: &str = "this distribution takes natural logarithms as bounds; to give the values \
                        themselves, append `_values` to its name";

    // Rounded, because the last bits of `exp` differ between machines, and a file must give the
    // same pipeline on all of them.
    let power = |bound: f64| format!("{:.11e}", (sign * bound).exp()).parse().unwrap_or(f64::NAN);
    let (min, max): (f64, f64) = (power(low).min(power(high)), power(low).max(power(high)));

    if low < -EXPONENT_MAX || high > EXPONENT_MAX || min >= max {
        let message = format!("e^{low} and e^{high} do not give a usable range for `{name}`");
        return report_invalid(cx, fields, "max", message, HELP);
    }
    if (low > 0.0 && high <= 1.0) || high > EXPONENT_PLAUSIBLE_MAX {
        let message =
            format!("`{name}` ranges from {min:.4e} to {max:.4e}, not from {low} to {high}");
        cx.warn(Code::SuspiciousRange, fields.span, message);
        cx.help(HELP);
    }
    Some((min, max))
}

/// Checks that rounding to `step` leaves something to search.
fn check_step(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
    min: f64,
    max: f64,
    step: f64,
) -> Option<()> {
    let (first, last) = step_index_range(min, max, step);
    if first.abs().max(last.abs()) >= EXACT_INTEGER_MAX {
        let message = format!("`q` is too small for the range of `{name}`");
        return report_invalid(
            cx,
            fields,
            "q",
            message,
            "use a larger `q`, or the distribution without `q_`",
        );
    }
    if last <= first {
        let message = format!("the range of `{name}` has fewer than two multiples of {step}");
        return report_invalid(cx, fields, "q", message, "set a smaller `q`; the default is 1");
    }
    Some(())
}

pub(super) fn read_normal(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
    log: bool,
    step: Option<f64>,
) -> Option<Distribution> {
    let mu = read_number_or(cx, fields, "mu", 0.0)?;
    let sigma = read_number_or(cx, fields, "sigma", 1.0)?;
    if sigma <= 0.0 {
        let message = format!("`sigma` of `{name}` must be above 0");
        return report_invalid(cx, fields, "sigma", message, "use `value:` for a constant");
    }

    let max_magnitude = mu.abs() + DEVIATIONS_MAX * sigma;
    if !max_magnitude.is_finite() || (log && max_magnitude > EXPONENT_MAX) {
        let message = format!("the values of `{name}` would overflow");
        let help =
            "use a smaller `mu` and `sigma`; on a log scale they describe the natural logarithm";
        return report_invalid(cx, fields, "mu", message, help);
    }
    Some(Distribution::Normal { mu, sigma, log, step })
}

pub(super) fn read_beta(
    cx: &mut ReadContext<'_>,
    name: &str,
    fields: MapFields<'_>,
    step: Option<f64>,
) -> Option<Distribution> {
    let a = read_number_or(cx, fields, "a", 1.0)?;
    let b = read_number_or(cx, fields, "b", 1.0)?;
    for (key, shape) in [("a", a), ("b", b)] {
        if !(0.01..=1_000.0).contains(&shape) {
            let message = format!("`{key}` of `{name}` must be between 0.01 and 1000");
            return report_invalid(
                cx,
                fields,
                key,
                message,
                "`a: 1` and `b: 1` give a uniform distribution",
            );
        }
    }

    if let Some(step) = step {
        check_step(cx, name, fields, 0.0, 1.0, step)?;
    }
    Some(Distribution::Beta { a, b, step })
}
