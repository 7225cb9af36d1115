//! Compact serialization for tasks and task keys, which make up most of the state and are all read
//! on every restart.
//!
//! A task's *content key* is the key of its result in the stage cache.

use std::fmt;
use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use runyard_types::{Parent, ProjectName, TaskKey};
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entity::Task;

/// Serializes the task map as a sequence, since each task contains its key. Matrix tasks usually
/// differ little from their predecessor and are delta-encoded.
pub(crate) mod tasks {
    use runyard_types::Digest;

    use super::*;
    use crate::compact_types::{CompactMap, is_default};

    pub(crate) type Tasks = RedBlackTreeMapSync<TaskKey, Arc<Task>>;

    #[derive(Serialize, Deserialize)]
    enum TaskRow<T, L, V> {
        #[serde(rename = "t")]
        Full(T),
        /// Equal to the previous task except for its index, label, matrix values and content key.
        #[serde(rename = "l")]
        Delta(Option<u32>, L, V, Option<Digest>),
    }

    /// Returns a copy of `previous` with the given index, label, matrix values and content key.
    fn copy_task_with(
        previous: &Task,
        index: Option<u32>,
        label: String,
        param_values: CompactMap,
        content_key: Option<Digest>,
    ) -> Task {
        let key = TaskKey { index, ..previous.key.clone() };
        Task { key, label, param_values, content_key, ..previous.clone() }
    }

    pub(crate) fn serialize<S: Serializer>(
        tasks: &Tasks,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut previous = None::<&Task>;
        serializer.collect_seq(tasks.values().map(|task| {
            let Task { key, label, param_values, content_key, .. } = &**task;

            // Only tasks that have not started are commonly identical, so skip the comparison for
            // the others.
            let is_unstarted = task.attempts.is_empty() && is_default(&task.result);
            let is_delta = previous.replace(task).is_some_and(|base| {
                is_unstarted
                    && copy_task_with(
                        base,
                        key.index,
                        label.clone(),
                        param_values.clone(),
                        *content_key,
                    ) == **task
            });

            if is_delta {
                TaskRow::Delta(key.index, label, param_values, *content_key)
            } else {
                TaskRow::Full(task)
            }
        }))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Tasks, D::Error> {
        deserializer.deserialize_seq(TasksVisitor)
    }

    struct TasksVisitor;

    impl<'de> Visitor<'de> for TasksVisitor {
        type Value = Tasks;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("tasks")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut rows: A) -> Result<Tasks, A::Error> {
            let mut tasks = Tasks::new_sync();
            let mut previous = None::<Arc<Task>>;

            while let Some(row) = rows.next_element::<TaskRow<Task, String, CompactMap>>()? {
                let task = match (row, &previous) {
                    (TaskRow::Full(mut task), Some(previous)) => {
                        // Share the names that most tasks have in common, as they were shared when
                        // the tasks were created.
                        if previous.key.project == task.key.project {
                            task.key.project = previous.key.project.clone();
                        }
                        if previous.key.parent == task.key.parent {
                            task.key.parent = previous.key.parent.clone();
                        }
                        task
                    }
                    (TaskRow::Full(task), None) => task,
                    (TaskRow::Delta(index, label, values, content_key), Some(previous)) => {
                        copy_task_with(previous, index, label, values, content_key)
                    }
                    (TaskRow::Delta(..), None) => {
                        return Err(A::Error::custom(
                            "the first task row refers to a previous row",
                        ));
                    }
                };

                let task = Arc::new(task);
                previous = Some(Arc::clone(&task));
                tasks.insert_mut(task.key.clone(), task);
            }

            Ok(tasks)
        }
    }
}

/// Serializes a set of task keys, grouped by project and parent.
pub(crate) mod keys {
    use super::*;

    type Keys = RedBlackTreeSetSync<TaskKey>;
    type Group = (ProjectName, Parent, Vec<Option<u32>>);

    pub(crate) fn serialize<S: Serializer>(keys: &Keys, serializer: S) -> Result<S::Ok, S::Error> {
        let mut groups: Vec<Group> = Vec::new();
        for TaskKey { project, parent, index } in keys.iter() {
            match groups.last_mut() {
                Some((last_project, last_parent, indexes))
                    if last_project == project && last_parent == parent =>
                {
                    indexes.push(*index)
                }
                _ => groups.push((project.clone(), parent.clone(), vec![*index])),
            }
        }

        groups.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Keys, D::Error> {
        let groups = Vec::<Group>::deserialize(deserializer)?;
        let keys = groups.into_iter().flat_map(|(project, parent, indexes)| {
            let key =
                move |index| TaskKey { project: project.clone(), parent: parent.clone(), index };
            indexes.into_iter().map(key)
        });
        Ok(keys.collect())
    }
}
