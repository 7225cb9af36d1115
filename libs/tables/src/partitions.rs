//! The columns that a partitioned table keeps in the names of its directories, such as `label=0/`.

/// Hive's name for a partition of nulls.
const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";

/// A column that has one value in all rows of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    pub name: String,
    /// `None` stands for null.
    pub value: Option<String>,
}

/// Returns the partitions in a relative path. Of two with one name, the inner one counts.
pub fn partitions(path: &str) -> Vec<Partition> {
    let directories = path.rsplit_once('/').map_or("", |(directories, _)| directories);
    let pairs = directories.split('/').filter_map(|directory| directory.split_once('='));

    let mut partitions = Vec::<Partition>::new();
    for (name, value) in pairs.filter(|(name, _)| !name.is_empty()) {
        let name = unescape(name);
        partitions.retain(|outer| outer.name != name);
        partitions
            .push(Partition { name, value: (value != NULL_PARTITION).then(|| unescape(value)) });
    }
    partitions
}

fn unescape(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}
