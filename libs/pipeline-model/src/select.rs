//! Selects the stages that a run includes, for `--stage`, `--from` and `--only`.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::StageName;

use crate::expr::{Expr, Reference, Template};
use crate::messages::{closest_match, excerpt};
use crate::model::{Pipeline, Stage, StageKind};

/// The stages requested for a run. An empty selection means all stages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// Run these stages and everything they depend on.
    pub stages: Vec<String>,
    /// Run these stages and everything that depends on them.
    pub from: Vec<String>,
    /// Run exactly these stages.
    pub only: Vec<String>,
}

/// The reason a stage selection is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectError {
    /// The pipeline has no such stage.
    #[error("unknown stage `{name}`{}", suggestion.as_ref().map(|s| format!("; did you mean `{s}`?")).unwrap_or_default())]
    Unknown { name: String, suggestion: Option<String> },
    /// `--only` was combined with `--stage` or `--from`.
    #[error("`--only` lists every stage to run, so it cannot be used with `--stage` or `--from`")]
    OnlyWithOthers,
    /// There is no dependency path from `from` to `to`.
    #[error("`{to}` does not depend on `{from}`, directly or indirectly")]
    NotConnected { from: StageName, to: StageName },
}

/// Returns the stages whose outputs, results, metrics or values `stage` uses.
pub fn data_dependencies(stage: &Stage) -> BTreeSet<StageName> {
    let mut dependencies: BTreeSet<_> =
        stage.inputs.values().filter_map(|input| input.source.stage()).cloned().collect();
    if let StageKind::Gate(gate) = &stage.kind {
        dependencies.extend(gate.evaluations().cloned());
        dependencies.extend(gate.promote.as_ref().map(|promote| promote.stage.clone()));
    }

    let mut add_reference = |reference: &Reference| {
        if let Some(stage) = reference.stage() {
            dependencies.extend(StageName::new(stage));
        }
    };
    // All expressions were validated with the file, so parse errors can be ignored here.
    if let Some(Ok(condition)) = stage.condition.as_deref().map(Expr::parse) {
        condition.references().for_each(|(reference, _)| add_reference(reference));
    }
    let variables = stage.definitions().flat_map(|definition| definition.env.values());
    for template in variables.filter_map(|text| Template::parse(text).ok()) {
        template.references().for_each(|(reference, _)| add_reference(reference));
    }
    dependencies
}

/// Returns the data dependencies of `stage`, and the stages whose outputs its `overlap:` compares.
fn required_stages(stage: &Stage) -> BTreeSet<StageName> {
    let mut dependencies = data_dependencies(stage);
    dependencies.extend(stage.compared_inputs().filter_map(|it| it.source.stage()).cloned());
    dependencies
}

impl Pipeline {
    /// Returns the stages of a run. Combining `--stage` and `--from` selects their intersection:
    /// the stages between the two. A stage's name selects all its seeds, and a gate's its holdouts.
    ///
    /// # Errors
    /// Fails on the first unknown name, or with [`SelectError::OnlyWithOthers`].
    pub fn select(&self, selection: &Selection) -> Result<BTreeSet<StageName>, SelectError> {
        let Selection { stages, from, only } = selection;
        if !only.is_empty() {
            if !stages.is_empty() || !from.is_empty() {
                return Err(SelectError::OnlyWithOthers);
            }
            return Ok(self.with_siblings(self.with_holdouts(self.lookup_all(only)?)));
        }

        let all_stages = || self.stages.iter().map(|stage| stage.name.clone()).collect();
        let upstream = if stages.is_empty() {
            all_stages()
        } else {
            self.with_needs(self.lookup_all(stages)?)
        };
        let downstream = if from.is_empty() {
            all_stages()
        } else {
            self.with_dependants(self.lookup_all(from)?)
        };
        let between = upstream.intersection(&downstream).cloned().collect();
        Ok(self.with_siblings(self.with_holdouts(between)))
    }

    /// Returns the stages on any dependency path from `from` to `to`, inclusive.
    ///
    /// # Errors
    /// Fails on an unknown name, or with [`SelectError::NotConnected`].
    pub fn stages_between(&self, from: &str, to: &str) -> Result<BTreeSet<StageName>, SelectError> {
        let (from, to) = (self.lookup(from)?, self.lookup(to)?);
        let upstream = self.with_needs(BTreeSet::from([to.clone()]));
        if !upstream.contains(&from) {
            return Err(SelectError::NotConnected { from, to });
        }

        let downstream = self.with_dependants(BTreeSet::from([from]));
        Ok(upstream.intersection(&downstream).cloned().collect())
    }

    /// Returns the upstream stages outside `selected` whose results the selected stages use,
    /// directly or transitively: as inputs, in a gate or promotion, or in an expression.
    pub fn lenders(&self, selected: &BTreeSet<StageName>) -> BTreeSet<StageName> {
        self.upstream_of(selected, data_dependencies)
    }

    /// Returns the stages that a run of only `selected` takes from the cache: the
    /// [lenders](Self::lenders), and the stages whose outputs an `overlap:` compares.
    pub fn cached_upstream(&self, selected: &BTreeSet<StageName>) -> BTreeSet<StageName> {
        self.upstream_of(selected, required_stages)
    }

    /// Returns the part of the [cached upstream](Self::cached_upstream) that `selected` uses directly.
    pub fn direct_upstream(&self, selected: &BTreeSet<StageName>) -> BTreeSet<StageName> {
        self.upstream_of(selected, |stage| {
            if selected.contains(&stage.name) { required_stages(stage) } else { BTreeSet::new() }
        })
    }

    fn upstream_of(
        &self,
        selected: &BTreeSet<StageName>,
        dependencies_of: impl Fn(&Stage) -> BTreeSet<StageName>,
    ) -> BTreeSet<StageName> {
        let mut included = selected.clone();
        // Stages are in topological order, so one reverse pass finds all of them.
        for stage in self.stages.iter().rev() {
            if included.contains(&stage.name) {
                let mut dependencies = dependencies_of(stage);
                if matches!(stage.kind, StageKind::Gate(_)) {
                    dependencies = self.with_siblings(dependencies);
                }
                // Only stages that run a command have cached results; gates and deployments do not.
                included.extend(dependencies.into_iter().filter(|dependency| {
                    self.stage(dependency.as_str())
                        .is_some_and(|dependency| dependency.run.is_some())
                }));
            }
        }
        &included - selected
    }

    fn lookup(&self, name: &str) -> Result<StageName, SelectError> {
        match self.stage(name) {
            Some(stage) => Ok(stage.name.clone()),
            None => {
                let closest =
                    closest_match(name, self.stages.iter().map(|stage| stage.name.as_str()));
                let suggestion = closest.map(str::to_owned);
                Err(SelectError::Unknown { name: excerpt(name), suggestion })
            }
        }
    }

    fn lookup_all(&self, names: &[String]) -> Result<BTreeSet<StageName>, SelectError> {
        let stages = names.iter().map(|name| self.lookup(name)).collect::<Result<_, _>>()?;
        Ok(self.with_siblings(stages))
    }

    /// Adds the stages that repeat those in `included` for further seeds.
    fn with_siblings(&self, mut included: BTreeSet<StageName>) -> BTreeSet<StageName> {
        for stage in &self.stages {
            if stage.sibling.as_ref().is_some_and(|sibling| included.contains(&sibling.of)) {
                included.insert(stage.name.clone());
            }
        }
        included
    }

    /// Adds all transitive dependencies to `included`. Stages are in topological order, so one
    /// reverse pass is enough.
    pub fn with_needs(&self, mut included: BTreeSet<StageName>) -> BTreeSet<StageName> {
        for stage in self.stages.iter().rev() {
            if included.contains(&stage.name) {
                included.extend(stage.needs.iter().cloned());
            }
        }
        included
    }

    pub(crate) fn with_dependants(&self, mut included: BTreeSet<StageName>) -> BTreeSet<StageName> {
        for stage in &self.stages {
            if stage.needs.iter().any(|need| included.contains(need)) {
                included.insert(stage.name.clone());
            }
        }
        included
    }

    /// Returns the direct dependants of each stage.
    pub fn dependants(&self) -> BTreeMap<StageName, Vec<StageName>> {
        let mut dependants: BTreeMap<StageName, Vec<StageName>> =
            self.stages.iter().map(|stage| (stage.name.clone(), Vec::new())).collect();
        for stage in &self.stages {
            for need in &stage.needs {
                dependants.entry(need.clone()).or_default().push(stage.name.clone());
            }
        }
        dependants
    }
}
