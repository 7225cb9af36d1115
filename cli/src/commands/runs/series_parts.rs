//! Fetches metric series that do not fit in one response, in several requests.

use std::collections::{BTreeMap, BTreeSet};

use runyard_errors::{CliError, CliErrorKind, Result};

/// The most metrics that one request may name.
const NAMES_MAX: usize = 100;

/// Returns whether a request for series may succeed if it asks for less.
pub(super) fn is_too_large(error: &CliError) -> bool {
    error.kind == CliErrorKind::Conflict
}

/// Fetches the `wanted` series of `target`, each given by its task and its metric. `fetch` returns
/// the named metrics of a target.
///
/// Every request loads the whole run, so only a metric that does not fit alone is split by task.
pub(super) async fn fetch_in_parts<T, F>(
    target: &str,
    wanted: Vec<(String, String)>,
    fetch: impl Fn(String, Vec<String>) -> F,
) -> Result<Vec<T>>
where
    F: Future<Output = Result<Vec<T>>>,
{
    let mut tasks_by_name: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (task, name) in wanted {
        tasks_by_name.entry(name).or_default().insert(task);
    }
    let all_names = Vec::from_iter(tasks_by_name.keys().cloned());
    let mut requests =
        Vec::from_iter(all_names.chunks(NAMES_MAX).map(|it| (target.to_owned(), it.to_vec())));

    let mut series = Vec::new();
    while let Some((part, names)) = requests.pop() {
        let error = match fetch(part.clone(), names.clone()).await {
            Ok(fetched) => {
                series.extend(fetched);
                continue;
            }
            Err(error) if is_too_large(&error) => error,
            Err(error) => return Err(error),
        };

        if let [name] = names.as_slice() {
            // A target that is a task, an attempt or an MLflow run has no smaller part.
            let tasks = tasks_by_name.remove(name).unwrap_or_default();
            if tasks.iter().all(|task| target.starts_with(task.as_str())) {
                return Err(error);
            }
            requests.extend(tasks.into_iter().map(|task| (task, names.clone())));
        } else {
            let halves = names.chunks(names.len().div_ceil(2));
            requests.extend(halves.map(|half| (part.clone(), half.to_vec())));
        }
    }
    Ok(series)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fetches two tasks' series from a coordinator whose responses have up to `series_max`.
    async fn fetch_all(series_max: usize) -> Result<Vec<(String, String)>> {
        let of_task = |task: &str| ["a", "b", "c"].map(|name| (task.to_owned(), name.to_owned()));
        let all = [of_task("t-1/s[0]"), of_task("t-1/s[1]")].concat();
        let fetch = |part: String, names: Vec<String>| {
            let mut found = all.clone();
            found.retain(|(task, name)| task.starts_with(&part) && names.contains(name));
            let error = CliError::new(CliErrorKind::Conflict, "too large");
            std::future::ready(if found.len() > series_max { Err(error) } else { Ok(found) })
        };
        let mut fetched = fetch_in_parts("t-1", all.clone(), fetch).await?;
        fetched.sort();
        assert_eq!(fetched, all);
        Ok(fetched)
    }

    #[tokio::test]
    async fn every_series_is_fetched_once_unless_it_does_not_fit_alone() {
        for series_max in [6, 2, 1] {
            assert!(fetch_all(series_max).await.is_ok(), "{series_max}");
        }
        assert!(fetch_all(0).await.is_err());
    }
}
