//! The fields of an Arrow schema, and how each stores its values.

use super::damaged_file_error;
use super::flatbuffer::Table;
use crate::error::{TableError, shorten};
use crate::features::{self, Features};
use crate::input::Purpose;
use crate::pandas;
use crate::scalar::{NANOS_PER_DAY, ValueType};
use crate::sink::DeclaredType;

const DEPTH_MAX: usize = 64;
/// Maximum memory for the fields. FlatBuffers can refer to one field from any number of places.
const SCHEMA_BYTES_MAX: usize = 64 << 20;

pub(super) struct Schema {
    pub(super) fields: Vec<Field>,
    pub(super) pandas_metadata: Option<String>,
    pub(super) features: Features,
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) declared_type: DeclaredType,
    pub(super) layout: Layout,
    /// The item of a list, or the fields of a struct.
    pub(super) children: Vec<Field>,
}

/// How values are stored. Widths are in bytes.
pub(super) enum Layout {
    Null,
    Bool,
    Integer {
        width: usize,
        value_type: ValueType,
    },
    Float {
        width: usize,
    },
    Decimal {
        width: usize,
        scale: usize,
    },
    FixedBytes {
        width: usize,
        value_type: ValueType,
    },
    Bytes {
        offset_width: usize,
        value_type: ValueType,
    },
    /// Short values are inline; longer ones are in any of several buffers.
    BytesView {
        value_type: ValueType,
    },
    List {
        offset_width: usize,
    },
    FixedList {
        length: usize,
    },
    /// `order` has the children's positions, sorted by name.
    Struct {
        order: Vec<usize>,
    },
    /// Indexes into values that a separate message holds.
    Dictionary {
        id: i64,
        width: usize,
        values: Box<Field>,
    },
}

impl Schema {
    pub(super) fn parse(schema: Table<'_>, purpose: Purpose) -> Result<Self, TableError> {
        if schema.integer(0, 2, 0) != Some(0) {
            return Err(TableError::in_file("big-endian Arrow is not supported; write Parquet"));
        }

        let mut parser = FieldParser { purpose, bytes_left: SCHEMA_BYTES_MAX, unsupported: None };
        let fields =
            parser.fields(schema, 1, /* depth */ 0).ok_or_else(|| match parser.unsupported {
                Some(name) => TableError::in_file(format!(
                    "the Arrow type of `{name}` is not supported; leave it out, or write Parquet"
                )),
                None => damaged_file_error("invalid or oversized schema"),
            })?;

        let entry = |key: &str| {
            let mut entries = schema.tables(2).into_iter().flatten().flatten();
            let found = entries.find(|entry| entry.string(0) == Some(key));
            found.and_then(|entry| entry.string(1)).map(str::to_owned)
        };
        let features = Features::parse(entry(features::METADATA_KEY).as_deref());
        Ok(Self { fields, pandas_metadata: entry(pandas::METADATA_KEY), features })
    }
}

impl Field {
    /// Returns the field that describes a dictionary's values, if this field uses the dictionary.
    pub(super) fn dictionary_values(&self, wanted_id: i64) -> Option<&Self> {
        match &self.layout {
            Layout::Dictionary { id, values, .. } if *id == wanted_id => Some(values),
            Layout::Dictionary { values, .. } => values.dictionary_values(wanted_id),
            _ => self.children.iter().find_map(|child| child.dictionary_values(wanted_id)),
        }
    }
}

struct FieldParser {
    purpose: Purpose,
    bytes_left: usize,
    /// The name of the field whose type ended the parse.
    unsupported: Option<String>,
}

impl FieldParser {
    fn fields(&mut self, parent: Table<'_>, number: usize, depth: usize) -> Option<Vec<Field>> {
        parent.tables(number)?.map(|field| self.field(field?, depth + 1)).collect()
    }

    /// The numbers are those of `Field` and `DictionaryEncoding` in Arrow's `Schema.fbs`.
    fn field(&mut self, table: Table<'_>, depth: usize) -> Option<Field> {
        let name = table.string(0).filter(|_| depth <= DEPTH_MAX)?.to_owned();
        self.bytes_left = self.bytes_left.checked_sub(name.len() + size_of::<Field>())?;
        let children = self.fields(table, 5, depth)?;

        let (type_number, details) = (table.integer(2, 1, 0)?, table.table(3)?);
        let Some((declared_type, layout)) = self.layout(type_number, details, &children) else {
            self.unsupported = Some(shorten(&name));
            return None;
        };
        let field = Field { name, declared_type, layout, children };
        if !table.has(4) {
            return Some(field);
        }

        let encoding = table.table(4)?;
        let width = encoding.table(1).map_or(Some(4), |index| integer_width(index, 0, 0))?;
        let (name, id) = (field.name.clone(), encoding.integer(0, 8, 0)?);
        let layout = Layout::Dictionary { id, width, values: Box::new(field) };
        Some(Field { name, declared_type, layout, children: Vec::new() })
    }

    /// The numbers are those of the union `Type` and of its tables. Intervals, unions, list views
    /// and run-end encoding are not supported.
    fn layout(
        &self,
        type_number: i64,
        details: Table<'_>,
        children: &[Field],
    ) -> Option<(DeclaredType, Layout)> {
        use DeclaredType as D;

        let size = |field, default| usize::try_from(details.integer(field, 4, default)?).ok();
        let integer = |width, value_type| Layout::Integer { width, value_type };
        let instant = |width, unit| (D::Timestamp, integer(width, ValueType::Instant { unit }));
        let value_type = ValueType::plain(self.purpose);
        let bytes = |offset_width| Layout::Bytes { offset_width, value_type };

        Some(match (type_number, children) {
            (1, []) => (D::Null, Layout::Null),
            (2, []) => {
                let value_type =
                    if details.flag(1) { ValueType::Plain } else { ValueType::Unsigned };
                (D::Int, integer(integer_width(details, 0, 0)?, value_type))
            }
            (3, []) => match details.integer(0, 2, 0)? {
                0 => (D::Float, Layout::FixedBytes { width: 2, value_type: ValueType::Float16 }),
                1 => (D::Float, Layout::Float { width: 4 }),
                2 => (D::Float, Layout::Float { width: 8 }),
                _ => return None,
            },
            (4, []) => (D::Binary, bytes(4)),
            (5, []) => (D::String, bytes(4)),
            (6, []) => (D::Bool, Layout::Bool),
            (7, []) => {
                let bits = size(2, 128).filter(|bits| [32, 64, 128, 256].contains(bits))?;
                let scale = size(1, 0).filter(|scale| *scale <= 255)?;
                (D::Float, Layout::Decimal { width: bits / 8, scale })
            }
            // Dates, in days or milliseconds.
            (8, []) if details.integer(0, 2, 1)? == 0 => instant(4, NANOS_PER_DAY),
            (8, []) => instant(8, 1_000_000),
            // Times of day and durations are integers, as in Parquet.
            (9, []) => (D::Int, integer(integer_width(details, 1, 32)?, ValueType::Plain)),
            (18, []) => (D::Int, integer(8, ValueType::Plain)),
            (10, []) => {
                let unit = usize::try_from(details.integer(0, 2, 0)?).ok()?;
                instant(8, *[1_000_000_000, 1_000_000, 1_000, 1].get(unit)?)
            }
            (12, [_]) => (D::List, Layout::List { offset_width: 4 }),
            (13, _) => {
                let mut order: Vec<usize> = (0..children.len()).collect();
                order.sort_by_key(|child| &children[*child].name);
                (D::Struct, Layout::Struct { order })
            }
            (15, []) => (D::Binary, Layout::FixedBytes { width: size(0, 0)?, value_type }),
            (16, [_]) => (D::List, Layout::FixedList { length: size(0, 0)? }),
            // A map is a list of keys with their values.
            (17, [_]) => (D::Struct, Layout::List { offset_width: 4 }),
            (19, []) => (D::Binary, bytes(8)),
            (20, []) => (D::String, bytes(8)),
            (21, [_]) => (D::List, Layout::List { offset_width: 8 }),
            (23, []) => (D::Binary, Layout::BytesView { value_type }),
            (24, []) => (D::String, Layout::BytesView { value_type }),
            _ => return None,
        })
    }
}

/// Returns the bytes of an integer whose bits are in this field.
fn integer_width(details: Table<'_>, field: usize, default_bits: i64) -> Option<usize> {
    let bits = details.integer(field, 4, default_bits)?;
    [8, 16, 32, 64].contains(&bits).then_some(bits as usize / 8)
}
