// Turns a line of terminal output into styled text. Only colours and font styles are kept.

/** One of the 16 named colours by number, or a CSS colour. */
export type AnsiColor = number | string;

export interface AnsiStyle {
  readonly foreground?: AnsiColor;
  readonly background?: AnsiColor;
  readonly bold?: boolean;
  readonly dim?: boolean;
  readonly italic?: boolean;
  readonly underline?: boolean;
  readonly inverse?: boolean;
}

export interface TextSpan {
  text: string;
  style: AnsiStyle;
  isMatch?: boolean;
}

export interface StyledLine {
  spans: TextSpan[];
  /** The style in which the next line starts. */
  endStyle: AnsiStyle;
}

export const PLAIN: AnsiStyle = {};
export const LINE_CHARS_MAX = 10_000;
/** Bounds the elements of one row. Further text keeps the last style. */
export const SPANS_MAX = 200;

// A control sequence, a string sequence (title, clipboard, link), another escape, or a control
// character other than a tab. Direction overrides count as control characters.
const CONTROL =
  // eslint-disable-next-line no-control-regex
  /\x1b\[([0-?]*)[ -/]*([@-~]|$)|\x1b[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?|[\x00-\x08\x0a-\x1f\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

/** Parses one line. After a carriage return, new text replaces the line, as a progress bar expects. */
export function parseLine(text: string, startStyle: AnsiStyle = PLAIN): StyledLine {
  let spans: TextSpan[] = [];
  let style = startStyle;
  let isAtStart = false;
  const write = (part: string) => {
    if (part === "") return;
    if (isAtStart) spans = [];
    isAtStart = false;
    const last = spans.at(-1);
    if (last && (last.style === style || spans.length >= SPANS_MAX)) last.text += part;
    else spans.push({ text: part, style });
  };
  let position = 0;
  for (const match of text.matchAll(CONTROL)) {
    write(text.slice(position, match.index));
    position = match.index + match[0].length;
    const [sequence, parameters = "", command] = match;
    if (command === "m") style = applyCodes(style, parameters);
    else if (sequence === "\r" || (command === "G" && Number(parameters) <= 1)) isAtStart = true;
    else if (command === "K" && (isAtStart || parameters === "2")) spans = [];
    else if (sequence === "\b" && !isAtStart) eraseLastCharacter(spans);
  }
  write(text.slice(position));
  return { spans: truncated(spans), endStyle: style };
}

function eraseLastCharacter(spans: TextSpan[]): void {
  const last = spans.at(-1);
  if (!last) return;
  last.text = last.text.slice(0, -1);
  if (last.text === "") spans.pop();
}

function truncated(spans: TextSpan[]): TextSpan[] {
  const excess = spans.reduce((sum, span) => sum + span.text.length, 0) - LINE_CHARS_MAX;
  if (excess <= 0) return spans;
  let left = LINE_CHARS_MAX;
  const kept: TextSpan[] = [];
  for (const span of spans) {
    if (left > 0) kept.push({ ...span, text: span.text.slice(0, left) });
    left -= span.text.length;
  }
  return [...kept, { text: ` … ${excess} more characters; download the log to see them`, style: { dim: true } }];
}

const SWITCHES: Partial<Record<number, AnsiStyle>> = {
  1: { bold: true },
  2: { dim: true },
  3: { italic: true },
  4: { underline: true },
  7: { inverse: true },
  22: { bold: false, dim: false },
  23: { italic: false },
  24: { underline: false },
  27: { inverse: false },
  39: { foreground: undefined },
  49: { background: undefined },
};

/** Applies the parameters of a Select Graphic Rendition sequence. */
function applyCodes(start: AnsiStyle, parameters: string): AnsiStyle {
  let style = start;
  const codes = parameters.split(";", 32);
  for (let field = codes.shift(); field !== undefined; field = codes.shift()) {
    const [code = NaN, ...details] = field.split(":").map(Number);
    if (code === 0) style = PLAIN;
    else if (code >= 30 && code <= 37) style = { ...style, foreground: code - 30 };
    else if (code >= 90 && code <= 97) style = { ...style, foreground: code - 82 };
    else if (code >= 40 && code <= 47) style = { ...style, background: code - 40 };
    else if (code >= 100 && code <= 107) style = { ...style, background: code - 92 };
    else if (code === 38 || code === 48) {
      const color = extendedColor(details.length > 0 ? details : codes.splice(0, codes[0] === "2" ? 4 : 2).map(Number));
      style = code === 38 ? { ...style, foreground: color } : { ...style, background: color };
    } else style = { ...style, ...SWITCHES[code] };
  }
  return style;
}

/** Decodes `5;INDEX` or `2;RED;GREEN;BLUE`. */
function extendedColor([mode, ...values]: number[]): AnsiColor | undefined {
  if (!values.every((value) => value >= 0 && value <= 255)) return undefined;
  if (mode === 2 && values.length >= 3) return `rgb(${values.slice(-3).join(" ")})`;
  const index = values[0];
  if (mode !== 5 || index === undefined) return undefined;
  if (index < 16) return index;
  const cube = (divisor: number) => {
    const level = Math.floor((index - 16) / divisor) % 6;
    return level === 0 ? 0 : 55 + level * 40;
  };
  const gray = 8 + (index - 232) * 10;
  return `rgb(${(index >= 232 ? [gray, gray, gray] : [36, 6, 1].map(cube)).join(" ")})`;
}

export function visibleText(spans: readonly TextSpan[]): string {
  return spans.map((span) => span.text).join("");
}

/** Splits spans so that the occurrences of `query`, in any letter case, are marked. */
export function markMatches(spans: readonly TextSpan[], query: string): readonly TextSpan[] {
  if (query === "") return spans;
  const pattern = new RegExp(query.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "giu");
  const matches = [...visibleText(spans).matchAll(pattern)].slice(0, SPANS_MAX);
  // Each bound switches between unmarked and marked text.
  const bounds = matches.flatMap((match) => [match.index, match.index + match[0].length]);
  const marked: TextSpan[] = [];
  let [start, passed] = [0, 0];
  for (const { text, style } of spans) {
    const end = start + text.length;
    for (let from = start; from < end; ) {
      while ((bounds[passed] ?? Infinity) <= from) passed += 1;
      const to = Math.min(bounds[passed] ?? end, end);
      marked.push({ text: text.slice(from - start, to - start), style, isMatch: passed % 2 === 1 });
      from = to;
    }
    start = end;
  }
  return marked;
}
