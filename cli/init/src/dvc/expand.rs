//! Expands `foreach` and `matrix` into one stage per item, named as DVC names them.

use super::STAGES_MAX;
use super::stage::DvcStage;
use super::template::{CommandPart, VariableScope};
use super::value::DvcValue;

/// Maximum size of the items of one loop, as `DvcValue::size` counts it.
const ITEMS_SIZE_MAX: usize = 64 << 10;

/// Maximum number of axes of a matrix.
const AXES_MAX: usize = 64;

/// The suffix of a stage's name, whether that is available as `${key}`, and `${item}`.
type Iteration = (String, bool, DvcValue);

/// Reads the stages of one definition in the `dvc.yaml` in `folder`. Fails if there are more than
/// `max_stages`.
pub(super) fn stages(
    name: &str,
    definition: &DvcValue,
    folder: &str,
    scope: &VariableScope<'_>,
    max_stages: usize,
) -> Result<Vec<DvcStage>, String> {
    let too_many = || format!("the pipeline would have more than {STAGES_MAX} stages");
    let mut loop_items = LoopItems { scope, variable_keys: Vec::new(), size: 0 };
    let (body, iterations): (&DvcValue, Vec<Iteration>) =
        match (definition.get("foreach"), definition.get("matrix")) {
            (None, None) if max_stages == 0 => return Err(too_many()),
            (None, None) => return Ok(vec![DvcStage::read(name, definition, folder, scope)?]),
            (Some(items), _) => {
                let body = definition.get("do").ok_or("`foreach` needs `do`")?;
                (body, foreach_iterations(loop_items.resolve(items)?)?)
            }
            (None, Some(axes)) => (
                definition,
                matrix_iterations(&loop_items.resolve(axes)?, max_stages)?.ok_or_else(too_many)?,
            ),
        };
    if iterations.len() > max_stages {
        return Err(too_many());
    }

    let read_iteration = |(key, has_key, item): Iteration| {
        let scope = scope.with_item(has_key.then_some(key.as_str()), item);
        let mut stage = DvcStage::read(&format!("{name}@{key}"), body, folder, &scope)?;
        stage.fixed_variable_keys.extend(loop_items.variable_keys.iter().cloned());
        Ok(stage)
    };
    iterations.into_iter().map(read_iteration).collect()
}

/// Resolves the templates in a loop's items, and records the variables that they use. Those are
/// *fixed*: they decide which stages exist, so they cannot become parameters of the pipeline.
struct LoopItems<'s, 'a> {
    scope: &'s VariableScope<'a>,
    variable_keys: Vec<String>,
    size: usize,
}

impl LoopItems<'_, '_> {
    fn resolve(&mut self, value: &DvcValue) -> Result<DvcValue, String> {
        let resolved = match value {
            DvcValue::Text(text) => match self.scope.lookup_sole_variable(text).transpose()? {
                Some(variable) => {
                    self.variable_keys.push(variable.key);
                    variable.value
                }
                None => {
                    let is_command = false;
                    let parts = self.scope.split_template(text, is_command)?;
                    self.variable_keys.extend(parts.iter().filter_map(|part| match part {
                        CommandPart::Variable(variable) => Some(variable.key.clone()),
                        CommandPart::Text(_) => None,
                    }));
                    DvcValue::Text(parts.iter().map(CommandPart::literal).collect())
                }
            },
            DvcValue::List(items) => DvcValue::List(
                items.iter().map(|item| self.resolve(item)).collect::<Result<_, _>>()?,
            ),
            DvcValue::Map(entries) => {
                let mut resolved = Vec::new();
                for (key, value) in entries {
                    resolved.push((key.clone(), self.resolve(value)?));
                }
                DvcValue::Map(resolved)
            }
            scalar => scalar.clone(),
        };

        self.size +=
            if matches!(value, DvcValue::List(_) | DvcValue::Map(_)) { 1 } else { resolved.size() };
        if self.size > ITEMS_SIZE_MAX {
            return Err("the items of its loop are larger than 64 KiB".into());
        }
        Ok(resolved)
    }
}

fn foreach_iterations(items: DvcValue) -> Result<Vec<Iteration>, String> {
    match items {
        DvcValue::Map(entries) => {
            Ok(entries.into_iter().map(|(key, item)| (key, true, item)).collect())
        }
        DvcValue::List(items) => {
            let names: Option<Vec<String>> = items.iter().map(DvcValue::python_text).collect();
            let names = names.unwrap_or_else(|| (0..items.len()).map(|i| i.to_string()).collect());
            Ok(names.into_iter().zip(items).map(|(name, item)| (name, false, item)).collect())
        }
        _ => Err("`foreach` must be a list or a map".into()),
    }
}

/// Returns the combinations of the axes, or `None` if there are more than `max_stages`.
fn matrix_iterations(axes: &DvcValue, max_stages: usize) -> Result<Option<Vec<Iteration>>, String> {
    let mut points = vec![(Vec::<String>::new(), Vec::<(String, DvcValue)>::new())];
    let axes = axes.as_map("`matrix`")?;
    if axes.len() > AXES_MAX {
        return Err(format!("`matrix` has more than {AXES_MAX} axes"));
    }

    for (axis, values) in axes {
        let values = values.as_list(&format!("the axis `{axis}`"))?;
        if points.len().saturating_mul(values.len()) > max_stages {
            return Ok(None);
        }

        let mut extended = Vec::new();
        for point in &points {
            for (index, value) in values.iter().enumerate() {
                let (mut names, mut item) = point.clone();
                names.push(value.python_text().unwrap_or_else(|| format!("{axis}{index}")));
                item.push((axis.clone(), value.clone()));
                extended.push((names, item));
            }
        }
        points = extended;
    }

    let points = points.into_iter();
    Ok(Some(points.map(|(names, item)| (names.join("-"), true, DvcValue::Map(item))).collect()))
}
