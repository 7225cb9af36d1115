//! Memory-efficient types for entities that exist in large numbers: rarely used fields take one
//! pointer, and small maps need no tree.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Returns whether `value` is the default, so that the field can be omitted when serializing.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A type whose default value can be borrowed for `'static`.
pub trait DefaultRef: Default + PartialEq + 'static {
    /// Returns a reference to a value equal to `Default::default()`.
    fn default_ref() -> &'static Self;
}

impl DefaultRef for String {
    fn default_ref() -> &'static Self {
        static EMPTY: String = String::new();
        &EMPTY
    }
}

impl DefaultRef for Option<String> {
    fn default_ref() -> &'static Self {
        &None
    }
}

impl DefaultRef for BTreeMap<String, String> {
    fn default_ref() -> &'static Self {
        static EMPTY: BTreeMap<String, String> = BTreeMap::new();
        &EMPTY
    }
}

/// A value that is usually the default and then needs no allocation. It dereferences and serializes
/// as `T`.
#[derive(Debug, Clone)]
pub struct BoxedDefault<T>(Option<Box<T>>);

impl<T> Default for BoxedDefault<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: DefaultRef> From<T> for BoxedDefault<T> {
    fn from(value: T) -> Self {
        Self((value != *T::default_ref()).then(|| Box::new(value)))
    }
}

impl<T: DefaultRef> Deref for BoxedDefault<T> {
    type Target = T;

    fn deref(&self) -> &T {
        match &self.0 {
            Some(value) => value,
            None => T::default_ref(),
        }
    }
}

impl<T: DefaultRef> DerefMut for BoxedDefault<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: DefaultRef> PartialEq for BoxedDefault<T> {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (None, None) => true,
            _ => **self == **other,
        }
    }
}

impl<T: DefaultRef + Serialize> Serialize for BoxedDefault<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(serializer)
    }
}

impl<'de, T: DefaultRef + Deserialize<'de>> Deserialize<'de> for BoxedDefault<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

/// A small string map stored as a slice sorted by name. It serializes as a map.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CompactMap(Box<[(Box<str>, Box<str>)]>);

impl CompactMap {
    /// Returns the value for `name`.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    /// Iterates over the names and values in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }
}

impl<N: Into<Box<str>>, V: Into<Box<str>>> FromIterator<(N, V)> for CompactMap {
    /// Builds the map. If a name occurs more than once, its last value wins.
    fn from_iter<I: IntoIterator<Item = (N, V)>>(entries: I) -> Self {
        let mut entries: Vec<(Box<str>, Box<str>)> =
            entries.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        entries.reverse();
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        entries.dedup_by(|a, b| a.0 == b.0);
        Self(entries.into())
    }
}

impl fmt::Debug for CompactMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for CompactMap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for CompactMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(CompactMapVisitor)
    }
}

struct CompactMapVisitor;

impl<'de> Visitor<'de> for CompactMapVisitor {
    type Value = CompactMap;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of strings")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<CompactMap, A::Error> {
        let mut entries: Vec<(Box<str>, Box<str>)> = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
        }
        Ok(entries.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::{decode, encode};

    use super::*;
    use crate::entity::TaskResult;

    #[test]
    fn boxed_default_avoids_allocation_and_serializes_transparently() {
        let mut result = BoxedDefault::<TaskResult>::default();
        assert_eq!(result, TaskResult::default().into());
        assert!(result.summary.is_empty() && result.0.is_none(), "reading changes nothing");
        assert_eq!(encode(&result), encode(&TaskResult::default()));

        result.summary.push_str("fine");
        assert_ne!(result, BoxedDefault::default());
        let read: BoxedDefault<TaskResult> =
            decode("a result", &encode(&*result)).expect("it is one");
        assert_eq!(read, result);

        result.summary.clear();
        assert_eq!(result, BoxedDefault::default(), "it is the value that counts");
    }

    #[test]
    fn compact_map_behaves_and_serializes_like_btree_map() {
        let pairs = [("seed", "1"), ("fold", "2"), ("seed", "3")];
        let (values, map): (CompactMap, BTreeMap<&str, &str>) =
            (pairs.into_iter().collect(), pairs.into_iter().collect());
        assert_eq!(values.iter().collect::<Vec<_>>(), map.clone().into_iter().collect::<Vec<_>>());
        assert_eq!((values.get("seed"), values.get("lr")), (Some("3"), None));
        assert_eq!(encode(&values), encode(&map));
        let read: CompactMap = decode("values", &encode(&map)).expect("they are");
        assert_eq!(read, values);
    }
}
