//! Reads Arrow's IPC files and streams, a record batch at a time.
//!
//! The `arrow-ipc` crate is not used: it panics on invalid offsets and allocates whatever size a
//! file declares, so a guard would have to parse all of this anyway.

mod array;
mod batch;
mod flatbuffer;
mod messages;
mod schema;

use array::{CellWriter, Dictionaries};
use batch::BatchReader;
pub(crate) use messages::FILE_MAGIC;
use messages::{Message, MessageKind, Messages};
use schema::{Field, Schema};

use crate::error::{TableError, shorten};
use crate::input::Input;
use crate::output::Output;
use crate::pandas::{self, RangeIndex};
use crate::sink::Column;

pub(crate) fn read(input: &Input<'_>, output: &mut Output<'_>) -> Result<(), TableError> {
    let (schema, mut messages) = Messages::open(input)?;
    for field in &schema.fields {
        output.add_column(Column {
            is_class_label: schema.features.is_class_label(&field.name),
            ..pandas::typed_column(&field.name, field.declared_type)
        })?;
    }
    let index = add_range_index(input, &schema, &messages, output)?;

    let mut dictionaries = Dictionaries::default();
    while let Some(message) = messages.next_message()? {
        match message.kind() {
            Some(MessageKind::Dictionary) => {
                read_dictionary(input, &message, &schema, &mut dictionaries, output)?;
            }
            Some(MessageKind::Rows) => {
                read_rows(input, &message, &schema, &dictionaries, index.as_ref(), output)?;
            }
            _ => return Err(damaged_file_error("unexpected message")),
        }
    }

    if messages.lacks_end_marker {
        output.note("the Arrow stream has no end marker, so its writer may not have finished");
    }
    Ok(())
}

fn damaged_file_error(cause: &str) -> TableError {
    TableError::in_file(format!("the Arrow file is damaged ({cause}); write it again"))
}

fn add_range_index(
    input: &Input<'_>,
    schema: &Schema,
    messages: &Messages<'_>,
    output: &mut Output<'_>,
) -> Result<Option<RangeIndex>, TableError> {
    let Some(metadata) = &schema.pandas_metadata else {
        return Ok(None);
    };

    let count_rows = || {
        let mut messages = messages.clone();
        let mut rows = 0_u64;
        while let Some(message) = messages.next_message()? {
            let batch = message.header().filter(|_| message.kind() == Some(MessageKind::Rows));
            rows = rows.saturating_add(batch.and_then(batch::row_count).unwrap_or(0) as u64);
        }
        Ok(rows)
    };
    RangeIndex::add(metadata, count_rows, input.purpose(), output)
}

fn read_dictionary(
    input: &Input<'_>,
    message: &Message,
    schema: &Schema,
    dictionaries: &mut Dictionaries,
    output: &mut Output<'_>,
) -> Result<(), TableError> {
    // The fields of `DictionaryBatch`.
    let header = message.header().ok_or_else(|| damaged_file_error("invalid dictionary"))?;
    let (id, batch, is_delta) = (header.integer(0, 8, 0), header.table(1), header.flag(2));
    let (id, batch) = id.zip(batch).ok_or_else(|| damaged_file_error("invalid dictionary"))?;

    let mut wanted = schema.fields.iter().enumerate().filter(|(column, _)| output.wants(*column));
    let Some(field) = wanted.find_map(|(_, field)| field.dictionary_values(id)) else {
        return Ok(());
    };
    if !is_delta {
        dictionaries.remove(id);
    }

    let mut reader = BatchReader::new(input, batch, message.body.clone(), dictionaries.bytes())?;
    let values = reader.read(field, /* is_wanted */ true, &mut output.decompressed_bytes)?;
    dictionaries.append(id, values).ok_or_else(|| damaged_file_error("invalid dictionary"))
}

fn read_rows(
    input: &Input<'_>,
    message: &Message,
    schema: &Schema,
    dictionaries: &Dictionaries,
    index: Option<&RangeIndex>,
    output: &mut Output<'_>,
) -> Result<(), TableError> {
    let batch = message.header().ok_or_else(|| damaged_file_error("invalid record batch"))?;
    let rows = batch::row_count(batch)
        .filter(|rows| input.can_hold(output.rows.saturating_add(*rows as u64)))
        .ok_or_else(|| damaged_file_error("invalid row count"))?;
    let invalid_values = |field: &Field| {
        damaged_file_error(&format!("invalid values in `{}`", shorten(&field.name)))
    };

    let mut reader = BatchReader::new(input, batch, message.body.clone(), dictionaries.bytes())?;
    let mut arrays = Vec::new();
    for (column, field) in schema.fields.iter().enumerate() {
        let array = reader.read(field, output.wants(column), &mut output.decompressed_bytes)?;
        if array.length != rows {
            return Err(invalid_values(field));
        }
        arrays.extend(output.wants(column).then_some((column, field, array)));
    }

    let mut writer = CellWriter::new(dictionaries, output.sink.keeps_key_order());
    let mut buffer = String::new();
    for row in 0..rows {
        output.start_row(None)?;
        for (column, field, array) in &arrays {
            let cell = writer.cell(field, array, row).ok_or_else(|| invalid_values(field))?;
            output.cell(*column, cell)?;
        }
        index.map_or(Ok(()), |index| index.write(&mut buffer, output))?;
        output.end_row()?;
    }
    Ok(())
}
