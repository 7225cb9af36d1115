//! Parses a sweep's `parameters:`: the names of the hyperparameters, and their nesting.

use std::ops::Range;

use runyard_types::Name;

use super::conditions::{UnresolvedParameter, resolve_conditions};
use super::distribution::{HYPERPARAMETER, read_distribution};
use super::{StageSpans, is_map, values};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::env::param_variable;
use crate::model::{Distribution, TuneParameter};
use crate::read::context::ReadContext;
use crate::read::draft::StagePart;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// Maximum number of hyperparameters.
const PARAMETERS_MAX: usize = 128;
/// Maximum size of one trial's names and values, in bytes. The cluster stores them for each trial.
const POINT_BYTES_MAX: usize = 8 << 10;
/// An upper estimate of the length of a sampled number.
const NUMBER_BYTES: usize = 24;

/// Collects the hyperparameters of a `parameters:` map and of the maps nested in it.
struct SpaceReader<'n, 's> {
    spans: &'s mut StageSpans,
    unresolved: Vec<UnresolvedParameter<'n>>,
    /// The environment variable, written name and span of each hyperparameter so far.
    declarations: Vec<(String, String, Range<usize>)>,
    is_valid: bool,
}

/// Parses `parameters:`. Each hyperparameter comes after those that its `when` names.
pub(super) fn read_space(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    spans: &mut StageSpans,
) -> Option<Vec<TuneParameter>> {
    let mut reader =
        SpaceReader { spans, unresolved: Vec::new(), declarations: Vec::new(), is_valid: true };
    let name_prefix = "";
    let outer_conditions = [];
    reader.read_group(cx, node, name_prefix, &outer_conditions);
    if reader.declarations.len() > PARAMETERS_MAX {
        let message = format!("the sweep has more than {PARAMETERS_MAX} hyperparameters");
        cx.error(Code::SweepTooLarge, &node.span, message);
        cx.help("move the constants to the command or to a configuration file");
        return None;
    }
    if !reader.is_valid {
        return None;
    }

    let parameters = resolve_conditions(cx, reader.unresolved)?;
    if parameters.iter().map(max_bytes).sum::<usize>() > POINT_BYTES_MAX {
        let message = format!("a trial's names and values could exceed {POINT_BYTES_MAX} bytes");
        cx.error(Code::SweepTooLarge, &node.span, message);
        cx.help("put long values in files, and tune the files' names");
        return None;
    }
    Some(parameters)
}

fn max_bytes(parameter: &TuneParameter) -> usize {
    let value_bytes = match &parameter.distribution {
        Distribution::Values { values, .. } => values.iter().map(String::len).max(),
        _ => None,
    };
    parameter.name.as_str().len() + value_bytes.unwrap_or(NUMBER_BYTES)
}

impl<'n> SpaceReader<'n, '_> {
    /// Reads one `parameters:` map. `conditions` are the `when:` maps of the enclosing groups. The
    /// limit on YAML nesting bounds the recursion.
    fn read_group(
        &mut self,
        cx: &mut ReadContext<'_>,
        node: &'n YamlNode,
        prefix: &str,
        conditions: &[&'n YamlNode],
    ) {
        let YamlValue::Map(entries) = &node.value else {
            cx.report_wrong_type(node, "`parameters`", "a map");
            cx.help("write one entry for each hyperparameter: `lr: { min: 0.001, max: 0.1 }`");
            self.is_valid = false;
            return;
        };
        if entries.is_empty() {
            cx.error(Code::BadSearchSpace, &node.span, "`parameters` is empty");
            cx.help("add a hyperparameter, such as `lr: { min: 0.001, max: 0.1 }`");
            self.is_valid = false;
        }

        for entry in entries {
            if self.declarations.len() <= PARAMETERS_MAX {
                let is_valid = self.read_entry(cx, entry, prefix, conditions).is_some();
                self.is_valid &= is_valid;
            }
        }
    }

    fn read_entry(
        &mut self,
        cx: &mut ReadContext<'_>,
        entry: &'n MapEntry,
        prefix: &str,
        conditions: &[&'n YamlNode],
    ) -> Option<()> {
        let written_name = format!("{prefix}{}", entry.key);
        let name = hyperparameter_name(cx, &written_name, &entry.key_span)?;
        if !is_map(&entry.node) {
            self.declare(cx, &name, &written_name, &entry.key_span);
            cx.report_wrong_type(&entry.node, &format!("hyperparameter `{written_name}`"), "a map");
            cx.help("write `{ value: X }`, `{ values: [X, Y] }` or `{ min: X, max: Y }`");
            return None;
        }

        let fields = cx.fields(&entry.node, &HYPERPARAMETER)?;
        let conditions: Vec<_> = conditions.iter().copied().chain(fields.get("when")).collect();
        if let Some(nested) = fields.get("parameters") {
            let value_keys =
                HYPERPARAMETER.keys.iter().filter(|key| !["parameters", "when"].contains(key));
            for misplaced in value_keys.filter_map(|key| fields.entry(key)) {
                let message =
                    format!("`{}` is not allowed next to nested `parameters`", misplaced.key);
                cx.error(Code::KeyOutOfPlace, &misplaced.key_span, message);
                cx.help("move it into one of the nested hyperparameters");
            }
            self.read_group(cx, nested, &format!("{written_name}."), &conditions);
            return Some(());
        }

        self.declare(cx, &name, &written_name, &entry.key_span)?;
        let parameter = TuneParameter {
            distribution: read_distribution(cx, &written_name, fields)?,
            is_switch: values::are_booleans(fields),
            // The name on the command line, if it differs from the normalized one.
            argument: (written_name != name.as_str()).then_some(written_name),
            name,
            when: Default::default(),
        };
        self.unresolved.push(UnresolvedParameter { parameter, conditions });
        Some(())
    }

    /// Records a name. Fails if another hyperparameter has the same variable.
    fn declare(
        &mut self,
        cx: &mut ReadContext<'_>,
        name: &Name,
        written_name: &str,
        span: &Range<usize>,
    ) -> Option<()> {
        let variable = param_variable(name);
        if let Some((_, other_name, other_span)) =
            self.declarations.iter().find(|(other_variable, ..)| *other_variable == variable)
        {
            if other_name == written_name {
                cx.error(
                    Code::DuplicateKey,
                    span,
                    format!("duplicate hyperparameter `{written_name}`"),
                );
            } else {
                let message = format!(
                    "the hyperparameters `{other_name}` and `{written_name}` both map to `${variable}`"
                );
                cx.error(Code::NamesCollide, span, message);
            }
            cx.related(other_span, "conflicts with this name");
            cx.help("remove or rename one of them");
            return None;
        }

        self.declarations.push((variable, written_name.to_owned(), span.clone()));
        self.spans.insert(StagePart::Hyperparameter(name.clone()), span.clone());
        Some(())
    }
}

/// Converts a hyperparameter's name as written, reporting an invalid one.
pub(super) fn hyperparameter_name(
    cx: &mut ReadContext<'_>,
    written_name: &str,
    span: &Range<usize>,
) -> Option<Name> {
    let name = TuneParameter::normalize_name(written_name);
    if name.is_none() {
        cx.error(
            Code::BadName,
            span,
            format!("invalid hyperparameter name `{}`", excerpt(written_name)),
        );
        cx.help("use 1 to 63 letters, digits and `_ . - / @ +`, without `..` or a leading `-`");
    }
    name
}

/// Reports a name in `when:` or `start-with:` that the sweep does not have.
pub(super) fn report_unknown_hyperparameter<'p>(
    cx: &mut ReadContext<'_>,
    entry: &MapEntry,
    parameters: impl Iterator<Item = &'p TuneParameter>,
) {
    let message = format!("the sweep has no hyperparameter `{}`", excerpt(&entry.key));
    cx.error(Code::BadSearchSpace, &entry.key_span, message);
    if !cx.suggest(&entry.key, parameters.map(TuneParameter::written_name)) {
        cx.help("declare it under `parameters`; a nested one is named `outer.inner`");
    }
}
