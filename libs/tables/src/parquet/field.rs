//! Assembles the cells of a Parquet field from its leaves. Lists and structs become JSON.

use std::ops::Range;

use parquet::basic::{ConvertedType, Repetition};
use parquet::schema::types::Type;

use super::leaf::Leaf;
use crate::cell::{Cell, CellKind};
use crate::input::BATCH_BYTES_MAX;
use crate::json_value::write_cell;
use crate::sink::StoredNumber;

/// Maximum nesting of a schema. A list takes two levels.
pub(super) const DEPTH_MAX: usize = 64;

/// A node of the schema.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    /// The primitive columns below this node, counted from the first of its top-level field.
    pub(super) leaves: Range<usize>,
    /// The definition level from which the node is present.
    definition: i16,
    /// The repetition level of a value that continues this node's list.
    repetition: i16,
    is_repeated: bool,
    shape: Shape,
}

#[derive(Debug)]
enum Shape {
    Primitive,
    /// One of the two groups that Parquet puts around a list's items.
    Wrapper(Box<Field>),
    /// The fields, in the order in which they are written.
    Struct(Vec<Field>),
}

/// What a node inherits from its ancestors.
#[derive(Debug, Clone, Copy, Default)]
struct SchemaPosition {
    depth: usize,
    first_leaf: usize,
    definition: i16,
    repetition: i16,
    is_in_list: bool,
    keeps_key_order: bool,
}

impl Field {
    /// Describes a top-level field. Returns `None` if it is nested too deeply.
    pub(super) fn new(node: &Type, keeps_key_order: bool) -> Option<Self> {
        Self::at_position(node, SchemaPosition { keeps_key_order, ..SchemaPosition::default() })
    }

    fn at_position(node: &Type, mut position: SchemaPosition) -> Option<Self> {
        let info = node.get_basic_info();
        let repetition =
            if info.has_repetition() { info.repetition() } else { Repetition::REQUIRED };
        let is_repeated = repetition == Repetition::REPEATED;
        position.definition += i16::from(repetition != Repetition::REQUIRED);
        position.repetition += i16::from(is_repeated);
        position.depth = Some(position.depth + 1).filter(|depth| *depth <= DEPTH_MAX)?;

        let first_leaf = position.first_leaf;
        let shape = if node.is_primitive() {
            position.first_leaf += 1;
            Shape::Primitive
        } else {
            let is_list = matches!(info.converted_type(), ConvertedType::LIST | ConvertedType::MAP);
            // Old writers give these names to a repeated group that is itself the item.
            let is_item = node.name() == "array" || node.name().ends_with("_tuple");
            let is_wrapper = is_list || (position.is_in_list && is_repeated && !is_item);
            position.is_in_list = is_list;

            let mut fields = Vec::new();
            for child in node.get_fields() {
                let field = Self::at_position(child, position)?;
                position.first_leaf = field.leaves.end;
                fields.push(field);
            }
            fields.retain(|field| !field.leaves.is_empty());
            if !position.keeps_key_order {
                fields.sort_by(|a, b| a.name.cmp(&b.name));
            }

            if is_wrapper && fields.len() == 1 {
                Shape::Wrapper(Box::new(fields.remove(0)))
            } else {
                Shape::Struct(fields)
            }
        };

        Some(Self {
            name: node.name().to_owned(),
            leaves: first_leaf..position.first_leaf,
            definition: position.definition,
            repetition: position.repetition,
            is_repeated,
            shape,
        })
    }

    /// Returns the next row's cell, or `None` if the columns' levels contradict each other, or if
    /// its text exceeds `BATCH_BYTES_MAX`.
    #[inline]
    pub(super) fn next_cell<'a>(
        &self,
        leaves: &'a mut [Leaf],
        json: &'a mut String,
    ) -> Option<Cell<'a>> {
        if !self.is_repeated && self.skip_if_absent(leaves)? {
            return Some(Cell::NULL);
        }
        if !self.is_repeated && matches!(self.shape, Shape::Primitive) {
            return leaves[0].take_value();
        }

        json.clear();
        self.write(leaves, json)?;
        Some(Cell::new(CellKind::Nested, json))
    }

    /// Returns the next row's value, if it is one number.
    pub(super) fn peek_number(&self, leaves: &[Leaf]) -> Option<StoredNumber> {
        let leaf = leaves.first()?;
        let is_scalar = !self.is_repeated && matches!(self.shape, Shape::Primitive);
        if is_scalar && leaf.peek_definition_level()? >= self.definition {
            leaf.peek_number()
        } else {
            None
        }
    }

    #[inline]
    fn skip_if_absent(&self, leaves: &mut [Leaf]) -> Option<bool> {
        let is_absent = leaves[self.leaves.start].peek_definition_level()? < self.definition;
        if is_absent {
            leaves[self.leaves.clone()].iter_mut().for_each(|leaf| leaf.skip());
        }
        Some(is_absent)
    }

    fn write(&self, leaves: &mut [Leaf], out: &mut String) -> Option<()> {
        if self.skip_if_absent(leaves)? {
            out.push_str(if self.is_repeated { "[]" } else { "null" });
            return Some(());
        }
        if !self.is_repeated {
            return self.write_present(leaves, out);
        }

        out.push('[');
        self.write_present(leaves, out)?;
        while leaves[self.leaves.start].peek_repetition_level() == Some(self.repetition) {
            if out.len() > BATCH_BYTES_MAX {
                return None;
            }
            out.push(',');
            self.write_present(leaves, out)?;
        }
        out.push(']');
        Some(())
    }

    fn write_present(&self, leaves: &mut [Leaf], out: &mut String) -> Option<()> {
        match &self.shape {
            Shape::Primitive => write_cell(out, leaves[self.leaves.start].take_value()?),
            Shape::Wrapper(inner) => inner.write(leaves, out)?,
            Shape::Struct(fields) => {
                for (index, field) in fields.iter().enumerate() {
                    out.push(if index == 0 { '{' } else { ',' });
                    write_cell(out, Cell::new(CellKind::Text, &field.name));
                    out.push(':');
                    field.write(leaves, out)?;
                }
                out.push('}');
            }
        }
        Some(())
    }
}
