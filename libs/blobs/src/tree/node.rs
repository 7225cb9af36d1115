//! The canonical encoding of a directory node.
//!
//! ```text
//! node  = 1 entry*    (strictly sorted by name)
//!       | 2 content   (refers to a node of form 1 that is too large for one chunk)
//! entry = kind:u8 name_len:u16 name body
//! kind  = 0 file, 1 executable file   body = digest:32 size:u64 list_levels:u8
//!       | 2 directory                 body = digest:32
//!       | 3 link                      body = target_len:u16 target
//! ```
//!
//! Release 0.1 has no links, and rejects a node that contains one.

use bytes::{Buf as _, Bytes};
use runyard_types::Digest;

use super::content::LIST_LEVELS_MAX;
use super::{ContentRef, RelPath, check_name};
use crate::chunk::{Chunk, UNSPLIT_FILE_BYTES_MAX, split_into_chunks};

const PLAIN: u8 = 1;
const INDIRECT: u8 = 2;

/// The type and content of a directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirEntryKind {
    File {
        executable: bool,
        content: ContentRef,
    },
    /// A subdirectory, given by the digest of its node.
    Dir(Digest),
    /// A symbolic link, given by its target's path from the root of the tree.
    Link(RelPath),
}

/// A named entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirEntry {
    pub name: String,
    pub kind: DirEntryKind,
}

/// A decoded node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TreeNode {
    Entries(Vec<DirEntry>),
    /// A large directory whose entries are stored in the referenced content.
    Indirect(ContentRef),
}

/// Encodes a directory and appends the resulting chunks to `chunks`. The entries must be sorted.
pub fn encode_dir(
    entries: &[DirEntry],
    chunks: &mut Vec<Chunk>,
) -> Result<Digest, super::TreeError> {
    let mut out = vec![PLAIN];
    for entry in entries {
        write_entry(entry, &mut out);
    }

    if out.len() > UNSPLIT_FILE_BYTES_MAX {
        let parts = split_into_chunks(out.into());
        let refs: Vec<_> = parts.iter().map(Chunk::reference).collect();
        chunks.extend(parts);
        out = vec![INDIRECT];
        write_content(&ContentRef::from_chunks(&refs, chunks)?, &mut out);
    }

    let node = Chunk::new(out.into());
    let id = node.id;
    chunks.push(node);
    Ok(id)
}

fn write_entry(entry: &DirEntry, out: &mut Vec<u8>) {
    out.push(match entry.kind {
        DirEntryKind::File { executable, .. } => u8::from(executable),
        DirEntryKind::Dir(_) => 2,
        DirEntryKind::Link(_) => 3,
    });

    let len = u16::try_from(entry.name.len()).expect("checked names are at most 255 bytes long");
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(entry.name.as_bytes());

    match &entry.kind {
        DirEntryKind::File { content, .. } => write_content(content, out),
        DirEntryKind::Dir(id) => out.extend_from_slice(id.as_bytes()),
        DirEntryKind::Link(target) => {
            let len = u16::try_from(target.as_str().len()).expect("paths are at most 3,000 bytes");
            out.extend_from_slice(&len.to_le_bytes());
            out.extend_from_slice(target.as_str().as_bytes());
        }
    }
}

fn write_content(content: &ContentRef, out: &mut Vec<u8>) {
    out.extend_from_slice(content.id.as_bytes());
    out.extend_from_slice(&content.size.to_le_bytes());
    out.push(content.list_levels);
}

/// Decodes a directory that fits in one chunk. Accepts only the canonical encoding.
pub fn decode_dir(bytes: &Bytes) -> Result<Vec<DirEntry>, &'static str> {
    match decode_node(bytes.clone())? {
        TreeNode::Entries(entries) => Ok(entries),
        TreeNode::Indirect(_) => Err("node is larger than one chunk"),
    }
}

pub(crate) fn decode_node(mut bytes: Bytes) -> Result<TreeNode, &'static str> {
    if bytes.is_empty() {
        return Err("node is empty");
    }
    match bytes.get_u8() {
        PLAIN => decode_entries(bytes).map(TreeNode::Entries),
        INDIRECT => {
            let content = read_content(&mut bytes)?;
            if content.size <= UNSPLIT_FILE_BYTES_MAX as u64 || !bytes.is_empty() {
                return Err("an indirect directory is not canonical");
            }
            Ok(TreeNode::Indirect(content))
        }
        _ => Err("unknown node type"),
    }
}

/// Decodes the content that an indirect node refers to, which must be a plain node.
pub(crate) fn decode_large_dir(mut bytes: Bytes) -> Result<Vec<DirEntry>, &'static str> {
    if bytes.is_empty() || bytes.get_u8() != PLAIN {
        return Err("an indirect directory does not refer to a plain directory");
    }
    decode_entries(bytes)
}

fn decode_entries(mut bytes: Bytes) -> Result<Vec<DirEntry>, &'static str> {
    let mut entries: Vec<DirEntry> = Vec::new();
    while !bytes.is_empty() {
        let kind = bytes.get_u8();
        let len = bytes.try_get_u16_le().map_err(|_| TRUNCATED)?;
        if bytes.len() < usize::from(len) {
            return Err(TRUNCATED);
        }

        let name = bytes.split_to(usize::from(len));
        let name = std::str::from_utf8(&name).map_err(|_| "a name is not UTF-8")?.to_owned();
        check_name(&name).map_err(|_| "a name could escape its directory (`/`, `..`, NUL)")?;
        if entries.last().is_some_and(|last| last.name >= name) {
            return Err("names are unsorted or duplicated");
        }

        let kind = match kind {
            0 | 1 => {
                DirEntryKind::File { executable: kind == 1, content: read_content(&mut bytes)? }
            }
            2 => DirEntryKind::Dir(read_digest(&mut bytes)?),
            3 => DirEntryKind::Link(read_link_target(&mut bytes)?),
            _ => return Err("an entry is not a file, directory or link"),
        };
        entries.push(DirEntry { name, kind });
    }
    Ok(entries)
}

const TRUNCATED: &str = "node is truncated";

fn read_link_target(bytes: &mut Bytes) -> Result<RelPath, &'static str> {
    let len = usize::from(bytes.try_get_u16_le().map_err(|_| TRUNCATED)?);
    if bytes.len() < len {
        return Err(TRUNCATED);
    }

    let text = bytes.split_to(len);
    let text = std::str::from_utf8(&text).map_err(|_| "a link's target is not UTF-8")?;
    let target = RelPath::parse(text).ok().filter(|target| target.as_str() == text);
    target.ok_or("a link's target is not a plain path inside the tree")
}

fn read_digest(bytes: &mut Bytes) -> Result<Digest, &'static str> {
    if bytes.len() < 32 {
        return Err(TRUNCATED);
    }
    Ok(Digest::from_slice(&bytes.split_to(32)).expect("32 bytes were split off"))
}

fn read_content(bytes: &mut Bytes) -> Result<ContentRef, &'static str> {
    let id = read_digest(bytes)?;
    let size = bytes.try_get_u64_le().map_err(|_| TRUNCATED)?;
    let list_levels = bytes.try_get_u8().map_err(|_| TRUNCATED)?;

    if list_levels > LIST_LEVELS_MAX {
        return Err("a chunk list is too deep");
    }
    if size == 0 && (list_levels > 0 || id != Digest::of(&[])) {
        return Err("an empty file has chunks");
    }
    Ok(ContentRef { size, list_levels, id })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(name: &str, size: u64) -> DirEntry {
        let content = ContentRef { size, list_levels: 0, id: Digest::of(&size.to_le_bytes()) };
        DirEntry { name: name.into(), kind: DirEntryKind::File { executable: false, content } }
    }

    #[test]
    fn a11_malicious_tree_nodes_are_rejected() {
        let raw = |entries: &[DirEntry]| {
            let mut out = vec![PLAIN];
            entries.iter().for_each(|entry| write_entry(entry, &mut out));
            Bytes::from(out)
        };
        for name in ["..", ".", "", "/etc", "a/b", "../x", "a\0"] {
            assert!(decode_dir(&raw(&[file(name, 1)])).is_err(), "{name:?} was accepted");
        }
        assert!(decode_dir(&raw(&[file("b", 1), file("a", 1)])).is_err(), "unsorted");
        assert!(decode_dir(&raw(&[file("a", 1), file("a", 1)])).is_err(), "twice");
        // No kind exists for pipes, devices or setuid files.
        for kind in 4..=u8::MAX {
            let mut odd = raw(&[file("a", 1)]).to_vec();
            odd[1] = kind;
            assert!(decode_dir(&odd.into()).is_err(), "kind {kind}");
        }
        let good = raw(&[file("a", 1), file("b", 2)]);
        assert_eq!(decode_dir(&good).expect("good").len(), 2);
        for len in 0..good.len() {
            let cut = decode_dir(&good.slice(..len));
            assert!(cut.is_err() || cut.is_ok_and(|entries| entries.len() < 2), "cut at {len}");
        }
    }

    #[test]
    fn a11_link_target_must_be_a_plain_path_inside_the_tree() {
        let raw = |target: &str| {
            let len = (target.len() as u16).to_le_bytes();
            Bytes::from([&[PLAIN, 3, 1, 0, b'l'][..], &len, target.as_bytes()].concat())
        };
        for bad in ["/etc", "..", "../x", "a/../../x", "a/..", "./a", "a/", "a//b", ".", "a\0"] {
            assert!(decode_dir(&raw(bad)).is_err(), "{bad:?} was accepted");
        }
        let good = raw("a/b");
        let kind = DirEntryKind::Link(RelPath::parse("a/b").expect("a path"));
        assert_eq!(decode_dir(&good), Ok(vec![DirEntry { name: "l".into(), kind }]));
        assert!((2..good.len()).all(|len| decode_dir(&good.slice(..len)).is_err()));
    }

    proptest! {
        #[test]
        fn a11_tree_node_decoder_never_panics_on_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..400), plain: bool) {
            let mut bytes = bytes;
            if plain && !bytes.is_empty() { bytes[0] = PLAIN; }
            let bytes = Bytes::from(bytes);
            if let Ok(TreeNode::Entries(entries)) = decode_node(bytes.clone()) {
                // The encoding is canonical: anything that decodes re-encodes to the same bytes.
                let mut again = vec![PLAIN];
                entries.iter().for_each(|entry| write_entry(entry, &mut again));
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
