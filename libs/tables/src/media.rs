//! Recognizes images, audio and other media by their first bytes.

/// The bytes that each format has at an offset, and its extension.
const SIGNATURES: [(usize, &[u8], &str); 13] = [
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
    (4, b"ftyp", "mp4"),
    (0, b"%PDF", "pdf"),
];

/// Returns the extension for a file with this content, if it has a known format.
pub fn media_extension(bytes: &[u8]) -> Option<&'static str> {
    let has =
        |offset: usize, signature| bytes.get(offset..).is_some_and(|it| it.starts_with(signature));
    SIGNATURES.iter().find(|(offset, signature, _)| has(*offset, signature)).map(|it| it.2)
}
