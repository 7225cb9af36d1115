//! Lists of protobuf messages as printable output.
//!
//! [`ListItem`] is defined here, not in `runyard-output`, so that each verb can implement it for a
//! message of `runyard-proto` (the orphan rule).

use prost_reflect::prost::Message;
use runyard_errors::Result;
use runyard_output::{Printable, RenderOptions, Table, json_of};
use serde_json::{Value, json};

/// A list with the index it was read at.
#[derive(Debug)]
pub(crate) struct IndexedList<T> {
    pub(crate) index: u64,
    pub(crate) items: Vec<T>,
}

/// What a verb lists, one kind of thing at a time.
pub(crate) trait ListItem: Message + Sized {
    /// Its message in package `runyard.v1`.
    const MESSAGE: &'static str;

    /// The name that other verbs take.
    fn name(&self) -> String;

    /// All of them, for people.
    fn table(items: &[Self], look: &RenderOptions) -> Table;
}

impl<T: ListItem> Printable for IndexedList<T> {
    fn json(&self) -> Result<Value> {
        self.to_json(T::MESSAGE)
    }

    fn names(&self) -> Vec<String> {
        self.items.iter().map(T::name).collect()
    }

    fn table(&self, look: &RenderOptions) -> Table {
        T::table(&self.items, look)
    }
}

impl<T: Message> IndexedList<T> {
    /// `{"api_version", "index", "items"}`; `name` is the items' message.
    pub(crate) fn to_json(&self, name: &str) -> Result<Value> {
        let items: Vec<Value> =
            self.items.iter().map(|item| json_of(name, item)).collect::<Result<_>>()?;
        Ok(json!({ "api_version": "runyard.v1", "index": self.index, "items": items }))
    }
}
