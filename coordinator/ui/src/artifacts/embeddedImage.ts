// Decodes the images inside a notebook far enough to know their format and size.

/** A PNG, JPEG or GIF image. */
export interface EmbeddedImage {
  bytes: Uint8Array<ArrayBuffer>;
  width: number;
  height: number;
}

type ImageSize = [width: number, height: number];

/** Returns `undefined` unless the data starts like a PNG, JPEG or GIF image, whatever type the notebook claims. */
export function decodeImage(base64: string): EmbeddedImage | undefined {
  try {
    const binary = atob(base64);
    const bytes = new Uint8Array(binary.length);
    for (let index = 0; index < bytes.length; index++) bytes[index] = binary.charCodeAt(index);

    const [width, height] = imageSize(binary, new DataView(bytes.buffer)) ?? [0, 0];
    return width > 0 && height > 0 ? { bytes, width, height } : undefined;
  } catch {
    // The text is not base64, or the header is cut short.
    return undefined;
  }
}

function imageSize(binary: string, view: DataView): ImageSize | undefined {
  if (binary.startsWith("\x89PNG\r\n\x1a\n") && binary.startsWith("IHDR", 12)) return [view.getUint32(16), view.getUint32(20)];
  if (/^GIF8[79]a/.test(binary)) return gifSize(view);
  if (binary.startsWith("\xff\xd8\xff")) return jpegSize(view);
  return undefined;
}

/** Browsers enlarge a GIF image whose first frame exceeds the size in its header. */
function gifSize(view: DataView): ImageSize | undefined {
  const number = (offset: number) => view.getUint16(offset, /* littleEndian */ true);
  const flags = view.getUint8(10);
  const paletteBytes = flags & 0x80 ? 3 * 2 ** ((flags & 7) + 1) : 0;

  let offset = 13 + paletteBytes;
  const [EXTENSION, FRAME] = [0x21, 0x2c];
  while (view.getUint8(offset) === EXTENSION) {
    offset += 2;
    while (view.getUint8(offset) > 0) offset += view.getUint8(offset) + 1;
    offset += 1;
  }
  if (view.getUint8(offset) !== FRAME) return undefined;
  return [Math.max(number(6), number(offset + 1) + number(offset + 5)), Math.max(number(8), number(offset + 3) + number(offset + 7))];
}

/** Skips segments up to the header of a baseline, extended or progressive frame. */
function jpegSize(view: DataView): ImageSize | undefined {
  for (let offset = 2; view.getUint8(offset) === 0xff; offset += 2 + view.getUint16(offset + 2)) {
    const marker = view.getUint8(offset + 1);
    if (marker >= 0xc0 && marker <= 0xc2) return [view.getUint16(offset + 7), view.getUint16(offset + 5)];
    // Only tables, application data and comments are expected first. Other markers may have no length.
    if (![0xc4, 0xdb, 0xdd].includes(marker) && !(marker >= 0xe0 && marker <= 0xfe)) return undefined;
  }
  return undefined;
}
