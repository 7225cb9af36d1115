// Chooses how to preview a file.

export type FileKind = "image" | "audio" | "table" | "markdown" | "notebook" | "text" | "binary";

const EXTENSIONS: [FileKind, RegExp][] = [
  ["image", /\.(png|jpe?g|gif|bmp|webp)$/i],
  ["audio", /\.(wav|mp3|flac|ogg|opus|m4a)$/i],
  ["table", /\.(csv|tsv|jsonl|ndjson|parquet|pq|arrow|feather)(\.(gz|gzip|zst))?$/i],
  ["markdown", /\.(md|markdown)$/i],
  ["notebook", /\.ipynb$/i],
  ["binary", /\.(pt|pth|ckpt|bin|safetensors|onnx|gguf|h5|keras|pb|pkl|pickle|joblib|skops|np[yz]|zip|tar|t?gz|zst|pdf|mp4)$|^events\.out\.tfevents\./i],
];

/** Returns the kind that a name suggests. An unknown file counts as text until `decodeText` has seen it. */
export function fileKind(name: string): FileKind {
  return EXTENSIONS.find(([, pattern]) => pattern.test(name))?.[0] ?? "text";
}

/** Decodes the start of a file, which may end within a character. Returns `undefined` if it is not text. */
export function decodeText(bytes: Uint8Array): string | undefined {
  return bytes.includes(0) ? undefined : new TextDecoder().decode(bytes, { stream: true });
}

/** Returns the file that a directory shows first: its README, or else the most informative kind. */
export function defaultFile(names: string[]): string | undefined {
  const first = (kind: FileKind) => names.find((name) => fileKind(name) === kind);
  const readme = names.find((name) => /^readme(\.\w+)?$/i.test(name));
  return readme ?? first("markdown") ?? first("notebook") ?? first("image") ?? first("table") ?? first("text") ?? names[0];
}

export function joinPath(directory: string, name: string): string {
  return directory ? `${directory}/${name}` : name;
}
