//! Finds the columns of one file that have a fixed meaning, by their names.

use std::collections::BTreeMap;

use super::error::ResultsError;
use super::options::ResultsOptions;
use super::raw::{INDEX_COLUMN, RawTable};

/// The fixed meaning of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Id,
    Truth,
    Prediction,
    Score,
    /// A hash that stands in for the true answer, to check that two models had the same targets.
    TargetHash,
    /// A group of correlated examples.
    Cluster,
    /// Tells apart several answers to one example.
    Sample,
    Seed,
    Weight,
    Error,
}

/// Each role, its key in `columns:`, and its conventional column names in order of preference.
const ROLES: [(Role, &str, &[&str]); 10] = [
    (Role::Id, "id", &["example_id", "id", "doc_id", "sample_id"]),
    (Role::Truth, "y_true", &["y_true", "target", "label"]),
    (Role::Prediction, "y_pred", &["y_pred", "prediction"]),
    (Role::Score, "y_score", &["y_score"]),
    (Role::TargetHash, "target_hash", &["target_hash"]),
    (Role::Cluster, "cluster_id", &["cluster_id"]),
    (Role::Sample, "sample", &["sample"]),
    (Role::Seed, "seed", &["seed"]),
    (Role::Weight, "weight", &["weight"]),
    (Role::Error, "error", &["error"]),
];

impl Role {
    /// Looks up a role by its key in `columns:`.
    pub(super) fn from_key(key: &str) -> Option<Self> {
        ROLES.iter().find(|(_, name, _)| name.eq_ignore_ascii_case(key)).map(|(role, ..)| *role)
    }

    /// Returns whether a column of this name gets a role without being mapped to it.
    pub(super) fn is_conventional_name(name: &str) -> bool {
        ROLES.iter().flat_map(|(.., names)| *names).any(|other| other.eq_ignore_ascii_case(name))
    }

    pub(super) fn key(self) -> &'static str {
        let (_, key, _) = ROLES[self as usize];
        key
    }
}

/// The columns that the options assign to roles.
pub(super) struct RoleMapping<'a> {
    /// Each column's name, and whether any file has it.
    columns: BTreeMap<Role, (&'a str, bool)>,
}

impl<'a> RoleMapping<'a> {
    pub(super) fn of(
        options: &'a ResultsOptions,
        tables: &[RawTable],
    ) -> Result<Self, ResultsError> {
        let id = options.id.iter().map(|name| ("id", name));
        let mut columns = BTreeMap::new();
        for (key, name) in options.columns.iter().map(|(key, name)| (key.as_str(), name)).chain(id)
        {
            let role = Role::from_key(key).ok_or_else(|| ResultsError::UnknownRole {
                role: key.to_owned(),
                roles: ROLES.map(|(_, key, _)| key).join(", "),
            })?;
            let exists = tables.iter().any(|raw| columns_named(raw, name).next().is_some());
            columns.insert(role, (name.as_str(), exists));
        }
        Ok(Self { columns })
    }

    /// Returns whether the options name the role's column.
    pub(super) fn is_mapped(&self, role: Role) -> bool {
        self.columns.contains_key(&role)
    }

    /// Returns the role of each of the file's columns that has one. Exactly one is the ID.
    pub(super) fn resolve(
        &self,
        raw: &RawTable,
        warnings: &mut Vec<String>,
    ) -> Result<BTreeMap<String, Role>, ResultsError> {
        let mut roles = BTreeMap::new();
        for (role, (name, exists)) in &self.columns {
            if let Some(column) = columns_named(raw, name).next() {
                if let Some(previous_role) = roles.insert(column.clone(), *role) {
                    let (first, second) = (previous_role.key(), role.key());
                    return Err(ResultsError::TwoRoles { column: column.clone(), first, second });
                }
                continue;
            }

            let file = raw.file.clone();
            let column = (*name).to_owned();
            let columns = raw.column_names();
            let has_conventional = !candidates(raw, *role).is_empty();
            match role {
                Role::Id => return Err(ResultsError::IdNotThere { file, id: column, columns }),
                // A shard of error rows, or another suite, need not have the column.
                _ if *exists && !has_conventional => {}
                // JSON rows have no such key if nothing failed.
                Role::Error if !has_conventional => warnings
                    .push(format!("no file has the column `{name}`, so there are no error rows")),
                _ => {
                    let role = role.key();
                    return Err(ResultsError::ColumnNotThere { file, role, column, columns });
                }
            }
        }

        for (role, key, _) in ROLES.into_iter().filter(|(role, ..)| !self.is_mapped(*role)) {
            let mut matches = candidates(raw, role);
            matches.retain(|name| !roles.contains_key(*name));
            let Some((chosen, alternatives)) = matches.split_first() else { continue };

            let texts = |name: &str| raw.columns[name].iter().map(|cell| cell.text.trim());
            if let Some(other) = alternatives.iter().find(|other| !texts(other).eq(texts(chosen))) {
                warnings.push(format!(
                    "`{chosen}` and `{other}` could both be {key}, and they differ; `{chosen}` is \
                     used. Choose one with `columns: {{ {key}: NAME }}`"
                ));
            }
            roles.insert((*chosen).clone(), role);
        }

        if !roles.values().any(|role| *role == Role::Id) {
            if !raw.columns.contains_key(INDEX_COLUMN) {
                let file = raw.file.clone();
                let columns = raw.column_names();
                return Err(ResultsError::NoId { file, columns });
            }
            warnings.push(
                "the unnamed index column is used as the id, so it must identify the same example \
                 for every model; to be sure, write an `id` column"
                    .to_owned(),
            );
            roles.insert(INDEX_COLUMN.to_owned(), Role::Id);
        }
        Ok(roles)
    }
}

/// Returns whether the file has an ID column other than the unnamed index.
pub(super) fn has_id_column(raw: &RawTable, options: &ResultsOptions) -> bool {
    let mapped = options.id.as_ref().or(options.columns.get(Role::Id.key()));
    mapped.is_some_and(|name| columns_named(raw, name).next().is_some())
        || !candidates(raw, Role::Id).is_empty()
}

/// Returns the columns with one of the role's conventional names; lower-case names come first.
fn candidates(raw: &RawTable, role: Role) -> Vec<&String> {
    let (_, _, names) = ROLES[role as usize];
    let mut matches: Vec<&String> =
        names.iter().flat_map(|name| columns_named(raw, name)).collect();
    matches.sort_by_key(|column| !names.contains(&column.as_str()));
    matches
}

/// Returns the columns with this name in any letter case, starting with an exact match.
pub(super) fn columns_named<'a>(raw: &'a RawTable, name: &str) -> impl Iterator<Item = &'a String> {
    let exact = raw.columns.get_key_value(name).map(|(column, _)| column);
    let is_variant = move |column: &&String| *column != name && column.eq_ignore_ascii_case(name);
    exact.into_iter().chain(raw.columns.keys().filter(is_variant))
}
