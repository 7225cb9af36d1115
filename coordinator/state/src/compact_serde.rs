//! Compact serialization for tasks and task keys, which make up most of the state and are all read
//! on every restart.

use std::fmt;
use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use runyard_types::{Parent, ProjectName, TaskKey};
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entity::Task;

/// Returns whether `value` is the default, so that the field can be omitted when serializing.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Serializes the task map as a sequence, since each task contains its key. Matrix tasks usually
/// differ little from their predecessor and are delta-encoded.
pub(crate) mod tasks {
    use runyard_types::Digest;

    use super::*;
    use crate::compact_types::CompactMap;

    pub(crate) type Tasks = RedBlackTreeMapSync<TaskKey, Arc<Task>>;

    #[derive(Serialize, Deserialize)]
    enum TaskRow<T, L, V> {
        #[serde(rename = "t")]
        Whole(T),
        /// Equal to the previous task except for its index, label, matrix values and content key.
        #[serde(rename = "l")]
        Like(Option<u32>, L, V, Option<Digest>),
    }

    /// Returns a copy of `before` with the given index, label, matrix values and content key.
    fn copy_task_with(
        before: &Task,
        index: Option<u32>,
        label: String,
        values_in: CompactMap,
        content_key: Option<Digest>,
    ) -> Task {
        let key = TaskKey { index, ..before.key.clone() };
        Task { key, label, values_in, content_key, ..before.clone() }
    }

    pub(crate) fn serialize<S: Serializer>(tasks: &Tasks, to: S) -> Result<S::Ok, S::Error> {
        let mut before = None::<&Task>;
        to.collect_seq(tasks.values().map(|task| {
            let Task { key, label, values_in, content_key, .. } = &**task;
            // Only tasks that have not started are commonly identical, so skip the comparison for
            // the others.
            let is_plain = task.attempts.is_empty() && is_default(&task.result);
            let before = before.replace(task).filter(|_| is_plain);
            let is_like = before.is_some_and(|before| {
                copy_task_with(before, key.index, label.clone(), values_in.clone(), *content_key)
                    == **task
            });
            match is_like {
                true => TaskRow::Like(key.index, label, values_in, *content_key),
                false => TaskRow::Whole(task),
            }
        }))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Tasks, D::Error> {
        from.deserialize_seq(TasksVisitor)
    }

    struct TasksVisitor;

    impl<'de> Visitor<'de> for TasksVisitor {
        type Value = Tasks;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("tasks")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<Tasks, A::Error> {
            let (mut tasks, mut before) = (Tasks::new_sync(), None::<Arc<Task>>);
            while let Some(row) = from.next_element::<TaskRow<Task, String, CompactMap>>()? {
                let task = match (row, &before) {
                    (TaskRow::Whole(mut task), Some(before)) => {
                        // Share the names that most tasks have in common, as they were shared when
                        // the tasks were created.
                        if before.key.project == task.key.project {
                            task.key.project = before.key.project.clone();
                        }
                        if before.key.parent == task.key.parent {
                            task.key.parent = before.key.parent.clone();
                        }
                        task
                    }
                    (TaskRow::Whole(task), None) => task,
                    (TaskRow::Like(index, label, values, content_key), Some(before)) => {
                        copy_task_with(before, index, label, values, content_key)
                    }
                    (TaskRow::Like(..), None) => {
                        return Err(A::Error::custom(
                            "the first task row refers to a previous row",
                        ));
                    }
                };
                let task = Arc::new(task);
                before = Some(Arc::clone(&task));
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

    pub(crate) fn serialize<S: Serializer>(keys: &Keys, to: S) -> Result<S::Ok, S::Error> {
        let mut groups: Vec<Group> = Vec::new();
        for TaskKey { project, parent, index } in keys.iter() {
            match groups.last_mut() {
                Some(last) if last.0 == *project && last.1 == *parent => last.2.push(*index),
                _ => groups.push((project.clone(), parent.clone(), vec![*index])),
            }
        }
        groups.serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Keys, D::Error> {
        let groups = Vec::<Group>::deserialize(from)?;
        let keys = groups.into_iter().flat_map(|(project, parent, indexes)| {
            let key =
                move |index| TaskKey { project: project.clone(), parent: parent.clone(), index };
            indexes.into_iter().map(key)
        });
        Ok(keys.collect())
    }
}
