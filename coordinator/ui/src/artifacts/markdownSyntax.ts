// Parses Markdown, and decides which of its addresses are safe to use.

import { Lexer, type MarkedToken } from "marked";

/** Deeper quotes, lists and emphasis are shown as their source. */
export const NESTING_MAX = 16;

/** Returns the tokens of GitHub-flavoured Markdown, or `undefined` if it is nested too deeply to parse. */
export function parseMarkdown(text: string): MarkedToken[] | undefined {
  try {
    return new Lexer({ gfm: true }).lex(text) as MarkedToken[];
  } catch {
    return undefined;
  }
}

const ENTITIES = new Map(Object.entries({
  amp: "&", lt: "<", gt: ">", quot: '"', apos: "'", nbsp: "\u00a0", copy: "©", deg: "°", plusmn: "±", times: "×",
  middot: "·", ndash: "–", mdash: "—", hellip: "…", larr: "←", rarr: "→", uarr: "↑", darr: "↓", le: "≤", ge: "≥",
}));

/** Decodes numeric character references and the common named ones. */
export function decodeEntities(text: string): string {
  return text.replace(/&(?:#(\d{1,7})|#x([\da-f]{1,6})|(\w{2,8}));/gi, (whole, decimal?: string, hex?: string, name?: string) => {
    if (name !== undefined) return ENTITIES.get(name) ?? whole;
    const code = decimal === undefined ? parseInt(hex ?? "", 16) : Number(decimal);
    return code > 0 && code <= 0x10ffff ? String.fromCodePoint(code) : "\ufffd";
  });
}

/** Returns an absolute http or https URL without credentials, and `undefined` for any other address. */
export function externalUrl(address: string): string | undefined {
  try {
    const url = new URL(decodeEntities(address));
    return /^https?:$/.test(url.protocol) && !url.username && !url.password ? url.href : undefined;
  } catch {
    return undefined;
  }
}

/** Resolves a relative address against a directory. Returns `undefined` if it leads out of the file tree. */
export function resolveRelative(directory: string, address: string): string | undefined {
  let path: string;
  try {
    path = decodeURIComponent(address.replace(/[?#].*/s, ""));
  } catch {
    return undefined;
  }
  if (/^(\/|[a-z][a-z\d+.-]*:|$)/i.test(path)) return undefined;
  const segments = directory.split("/").filter(Boolean);
  for (const segment of path.split("/")) {
    if (segment === "..") {
      if (segments.pop() === undefined) return undefined;
    } else if (segment !== "." && segment !== "") segments.push(segment);
  }
  return segments.join("/");
}
