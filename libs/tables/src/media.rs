//! Recognizes images, audio and other media by their first bytes.

/// The bytes that each format has at an offset, and its extension. The first match counts.
const SIGNATURES: [(usize, &[u8], &str); 21] = [
    (0, b"\x89PNG", "png"),
    (0, b"\xff\xd8\xff", "jpg"),
    (0, b"GIF8", "gif"),
    (8, b"WEBP", "webp"),
    (0, b"II*\0", "tiff"),
    (0, b"MM\0*", "tiff"),
    (8, b"WAVE", "wav"),
    (0, b"fLaC", "flac"),
    (0, b"OggS", "ogg"),
    (0, b"ID3", "mp3"),
    (0, b"\xff\xfb", "mp3"),
    (0, b"\xff\xf3", "mp3"),
    (0, b"\xff\xe3", "mp3"),
    (4, b"ftypheic", "heic"),
    (4, b"ftypavif", "avif"),
    (4, b"ftypM4A ", "m4a"),
    (4, b"ftypqt  ", "mov"),
    (4, b"ftyp", "mp4"),
    (0, b"%PDF", "pdf"),
    (0, b"\x1a\x45\xdf\xa3", "webm"),
    (8, b"AVI LIST", "avi"),
];
/// Formats whose first bytes can be missing above, or those of a container. No browser runs them, and
/// none counts as a table or an archive.
const NAMED_FORMATS: &str =
    "3gp aac amr avif dcm heic heif jp2 m4a mkv mov mp3 mpg nii nii.gz oga ogv opus weba wma wmv";

/// Returns the extension for a file with this content, if it has a known format.
pub fn media_extension(bytes: &[u8]) -> Option<&'static str> {
    let has =
        |offset: usize, signature| bytes.get(offset..).is_some_and(|it| it.starts_with(signature));
    let found = SIGNATURES.iter().find(|(offset, signature, _)| has(*offset, signature));
    // Text can start with `BM` too.
    let is_bmp = bytes.starts_with(b"BM") && bytes.get(6..10) == Some(&[0; 4][..]);
    found.map(|it| it.2).or(is_bmp.then_some("bmp"))
}

/// Like [`media_extension`], but a file's name decides what its content leaves open, such as whether
/// an MP4 container is an `m4a`. The name can only choose among known formats.
pub fn file_extension(bytes: &[u8], name: &str) -> Option<&'static str> {
    let (found, name) = (media_extension(bytes), name.to_ascii_lowercase());
    let named = NAMED_FORMATS.split(' ').find(|it| name.ends_with(&format!(".{it}")));
    named.filter(|_| matches!(found, None | Some("mp4" | "ogg" | "webm"))).or(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_gives_the_format_and_a_name_only_what_it_leaves_open() {
        let cases: [(&[u8], &str, Option<&str>); 11] = [
            (b"\0\0\0\x18ftypheic", "", Some("heic")),
            (b"\0\0\0\x1cftypM4A ", "blob", Some("m4a")),
            (b"\0\0\0\x18ftypmp42", "blob", Some("mp4")),
            (b"\0\0\0\x18ftypmp42", "Memo.M4A", Some("m4a")),
            (b"\x1a\x45\xdf\xa3", "", Some("webm")),
            (b"\xff\xf3\x48\xc4", "", Some("mp3")),
            (b"BM\x1e\x01\0\0\0\0\0\0", "", Some("bmp")),
            (b"\x1f\x8b", "scan.nii.gz", Some("nii.gz")),
            (b"RIFF\0\0\0\0WAVE", "clip.mp3", Some("wav")),
            (b"BMW, a car", "", None),
            (b"<script>", "page.html", None),
        ];
        for (bytes, name, expected) in cases {
            assert_eq!(file_extension(bytes, name), expected, "{bytes:?} as {name}");
        }
    }
}
