//! Compares the decoder with `rmp_serde`'s, which defines how stored data is read.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codec::{decode, encode};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct UnitStruct;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(Option<u8>);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Integer(i32),
    Float(f64),
    Nested(Vec<Shape>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Unsigned(u64),
    Signed(i64),
    Wide(u128, i128),
    Scalars(bool, char, f32, f64, (), UnitStruct, Newtype),
    Text(String),
    Bytes(Vec<u8>),
    Map(BTreeMap<u32, Option<bool>>),
    Untagged(Untagged),
    Struct {
        timeout: Duration,
    },
    Flattened {
        id: u16,
        #[serde(flatten)]
        rest: BTreeMap<String, i8>,
    },
}

fn every_shape() -> Vec<Shape> {
    vec![
        Shape::Unit,
        Shape::Unsigned(70_000),
        Shape::Signed(-200),
        Shape::Wide(u128::MAX, i128::MIN),
        Shape::Scalars(true, 'é', 0.1, -1e300, (), UnitStruct, Newtype(Some(192))),
        Shape::Text("héllo".into()),
        Shape::Bytes(vec![0, 192, 255]),
        Shape::Map(BTreeMap::from([(1, None), (300, Some(false))])),
        Shape::Untagged(Untagged::Integer(-7)),
        Shape::Untagged(Untagged::Nested(vec![Shape::Unit, Shape::Untagged(Untagged::Float(0.5))])),
        Shape::Struct { timeout: Duration::from_millis(1_500) },
        Shape::Flattened { id: 9, rest: BTreeMap::from([("a".into(), -1)]) },
    ]
}

#[test]
fn every_shape_and_width_round_trips_in_the_stored_encoding() {
    let mut shapes = every_shape();
    for shift in 0..64 {
        shapes.extend([Shape::Unsigned(u64::MAX >> shift), Shape::Signed(i64::MIN >> shift)]);
    }
    for length in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        shapes.push(Shape::Text("x".repeat(length)));
        shapes.push(Shape::Bytes(vec![200; length]));
        shapes.push(Shape::Map((0..length as u32).map(|key| (key, None)).collect()));
    }

    let bytes = encode(&shapes);
    assert_eq!(bytes, rmp_serde::to_vec_named(&shapes).unwrap());
    assert_eq!(decode::<Vec<Shape>>("shapes", &bytes).unwrap(), shapes);
}

#[test]
fn structs_are_read_from_arrays_and_lists_from_binaries() {
    let positional = rmp_serde::to_vec(&every_shape()).unwrap();
    assert_eq!(decode::<Vec<Shape>>("shapes", &positional).unwrap(), every_shape());

    let binary_then_nil = b"\x92\xc4\x02\xc0\x07\xc0";
    let pair: (Vec<u8>, Option<u8>) = decode("a pair", binary_then_nil).unwrap();
    assert_eq!(pair, (vec![0xc0, 7], None));
}

#[test]
fn damaged_bytes_fail_or_decode_as_in_rmp_serde() {
    for bytes in every_shape().iter().map(encode) {
        for position in 0..bytes.len() {
            assert!(decode::<Shape>("a shape", &bytes[..position]).is_err());

            for replacement in 0..=u8::MAX {
                let mut damaged = bytes.clone();
                damaged[position] = replacement;
                if let Ok(shape) = decode::<Shape>("a shape", &damaged) {
                    let expected = rmp_serde::from_slice::<Shape>(&damaged).ok();
                    // Compared as bytes, because NaN does not equal itself.
                    assert_eq!(Some(encode(&shape)), expected.as_ref().map(encode), "{damaged:x?}");
                }
            }
        }
    }
}
