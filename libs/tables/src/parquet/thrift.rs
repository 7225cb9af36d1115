//! Walks Parquet's metadata without allocating for the sizes that it declares.

const THRIFT_DEPTH_MAX: usize = 16;

/// Receives an integer field, and the field numbers that lead to it.
type FieldVisitor<'a> = dyn FnMut(&[i64], i64) + 'a;

/// A cursor over Thrift's compact protocol, in which Parquet writes its metadata.
pub(super) struct ThriftCursor<'a> {
    pub(super) rest: &'a [u8],
    path: Vec<i64>,
}

impl<'a> ThriftCursor<'a> {
    pub(super) fn new(rest: &'a [u8]) -> Self {
        Self { rest, path: Vec::new() }
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    pub(super) fn read_varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn signed(&mut self) -> Option<i64> {
        self.read_varint().map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    pub(super) fn read_struct(&mut self, visit: &mut FieldVisitor<'_>) -> Option<()> {
        let mut field = 0_i64;
        while self.path.len() < THRIFT_DEPTH_MAX {
            let header = self.byte()?;
            field = match header >> 4 {
                0 if header == 0 => return Some(()),
                0 => self.signed()?,
                delta => field.checked_add(i64::from(delta))?,
            };

            self.path.push(field);
            // A boolean field's value is part of its header.
            if !matches!(header & 0xf, 1 | 2) {
                self.read_value(header & 0xf, visit)?;
            }
            self.path.pop();
        }
        None
    }

    fn read_value(&mut self, kind: u8, visit: &mut FieldVisitor<'_>) -> Option<()> {
        const LIST: u8 = 9;
        let bytes_to_skip = match kind {
            // Booleans in a list, and bytes.
            1..=3 => 1,
            // Integers.
            4..=6 => return self.signed().map(|value| visit(&self.path, value)),
            // Doubles and strings.
            7 => 8,
            8 => self.read_varint()?,
            LIST => {
                let header = self.byte().filter(|header| header & 0xf != LIST)?;
                let length =
                    if header >> 4 == 15 { self.read_varint()? } else { u64::from(header >> 4) };
                return (0..length).try_for_each(|_| self.read_value(header & 0xf, visit));
            }
            // A struct.
            12 => return self.read_struct(visit),
            _ => return None,
        };

        self.rest = self.rest.get(usize::try_from(bytes_to_skip).ok()?..)?;
        Some(())
    }
}
