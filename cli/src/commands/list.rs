//! Lists of protobuf messages as printable output.
//!
//! [`ListItem`] is defined here, not in `runyard-output`, so that each command can implement it for
//! a message of `runyard-proto` (the orphan rule).

use prost_reflect::prost::Message;
use runyard_errors::Result;
use runyard_output::{Printable, RenderOptions, Table, json_of};
use serde_json::{Value, json};

/// A list with the Raft log index that it was read at, or 0 if the response had none.
#[derive(Debug)]
pub(crate) struct IndexedList<T> {
    pub(crate) raft_index: u64,
    pub(crate) items: Vec<T>,
}

/// A protobuf message that can be printed as a list.
pub(crate) trait ListItem: Message + Sized {
    /// The message's name in package `runyard.v1`.
    const MESSAGE: &'static str;

    /// Returns the item's name, which other commands accept as an argument.
    fn name(&self) -> String;

    /// Builds the human-readable table of `items`.
    fn table(items: &[Self], options: &RenderOptions) -> Table;
}

impl<T: ListItem> Printable for IndexedList<T> {
    fn json(&self) -> Result<Value> {
        self.to_json(T::MESSAGE)
    }

    fn names(&self) -> Vec<String> {
        self.items.iter().map(T::name).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        T::table(&self.items, options)
    }
}

impl<T: Message> IndexedList<T> {
    /// Returns `{"api_version", "index", "items"}`. `name` is the items' message name.
    pub(crate) fn to_json(&self, name: &str) -> Result<Value> {
        let items: Vec<Value> =
            self.items.iter().map(|item| json_of(name, item)).collect::<Result<_>>()?;
        Ok(json!({ "api_version": "runyard.v1", "index": self.raft_index, "items": items }))
    }
}
