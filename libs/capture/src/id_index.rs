//! A small index that shows whether a file of rows may contain a join's request IDs or keys.
//!
//! An index is the sorted hashes of one column. Labels change no ID, so it is written only once.

use runyard_tables::TableFile;

use crate::error::Result;
use crate::labels::canonical_key;
use crate::reader::read_rows;
use crate::schema::Schema;
use crate::value::Value;

/// Data loaders skip names that start with `_`. A new index format needs a new prefix.
const PREFIX: &str = "_label-index-";
/// One in 10^12 pairs of a label and a row collides, which only causes an unnecessary read.
const HASH_BYTES: usize = 5;

type IdHash = [u8; HASH_BYTES];

/// Returns the path of the index of `column` in the file of rows `name`.
pub fn index_name(name: &str, column: &str) -> String {
    let stem = name.trim_end_matches(".parquet");
    format!("{PREFIX}{stem}-{}", &blake3::hash(column.as_bytes()).to_hex()[..16])
}

/// Returns the file of rows that an index is for, and `None` for any other path.
pub fn indexed_file(path: &str) -> Option<String> {
    Some(format!("{}.parquet", path.strip_prefix(PREFIX)?.rsplit_once('-')?.0))
}

/// Returns the index of a file's `column`.
pub fn write_index(file: TableFile<'_>, column: &str) -> Result<Vec<u8>> {
    let mut hashes = Vec::new();
    read_rows(file, &Schema::default(), &[column], &mut |row| match &row[0] {
        Value::Null => {}
        Value::Text(id) => hashes.push(hash(id)),
        id => hashes.push(hash(&id.to_string())),
    })?;
    Ok(sorted(hashes).into_flattened())
}

/// The IDs that a join looks for in one column.
#[derive(Debug)]
pub struct WantedIds {
    pub column: String,
    hashes: Vec<IdHash>,
}

impl WantedIds {
    pub(crate) fn new<'a>(column: &str, ids: impl Iterator<Item = &'a str>) -> Self {
        Self { column: column.to_owned(), hashes: sorted(ids.map(hash).collect()) }
    }

    /// Returns `false` only if the file with this index has none of the IDs.
    pub fn may_be_in(&self, index: &[u8]) -> bool {
        let mut sets = [index.as_chunks::<HASH_BYTES>().0, self.hashes.as_slice()];
        sets.sort_by_key(|set| set.len());
        let [fewer, more] = sets;
        fewer.iter().any(|hash| more.binary_search_by_key(&number(hash), number).is_ok())
    }
}

fn hash(id: &str) -> IdHash {
    let hash = blake3::hash(canonical_key(id).as_bytes());
    std::array::from_fn(|position| hash.as_bytes()[position])
}

/// Converts a hash to an integer, which compares faster than bytes.
fn number(&[a, b, c, d, e]: &IdHash) -> u64 {
    u64::from_be_bytes([0, 0, 0, a, b, c, d, e])
}

fn sorted(mut hashes: Vec<IdHash>) -> Vec<IdHash> {
    hashes.sort_unstable_by_key(number);
    hashes.dedup();
    hashes
}
