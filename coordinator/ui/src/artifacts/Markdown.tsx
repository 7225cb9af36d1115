// Shows users' Markdown as elements. Raw HTML stays text, and nothing is loaded from another host.

import type { MarkedToken, Token, Tokens } from "marked";
import { h, type ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import "./markdown.css";
import { decodeEntities, externalUrl, NESTING_MAX, parseMarkdown } from "./markdownSyntax";

/** Returns the URL of an image that is stored beside the document. Other images become links or text. */
export type ImageUrl = (address: string) => string | undefined;

interface MarkdownProps {
  text: string;
  imageUrl?: ImageUrl;
}

interface RenderContext {
  imageUrl: MarkdownProps["imageUrl"];
  depth: number;
}

export function Markdown({ text, imageUrl }: MarkdownProps) {
  const tokens = useMemo(() => parseMarkdown(text), [text]);
  return <div class="markdown">{tokens ? renderAll(tokens, { imageUrl, depth: 0 }) : <pre>{text}</pre>}</div>;
}

function renderAll(tokens: Token[], context: RenderContext): ComponentChildren {
  const inner = { ...context, depth: context.depth + 1 };
  return tokens.map((token) => (context.depth < NESTING_MAX ? render(token as MarkedToken, inner) : token.raw));
}

function render(token: MarkedToken, context: RenderContext): ComponentChildren {
  switch (token.type) {
    case "space":
    case "def":
      return null;
    case "heading":
      // The page and its cards use the first two levels.
      return h(`h${Math.min(token.depth + 2, 6)}`, null, renderAll(token.tokens, context));
    case "paragraph":
      return <p>{renderAll(token.tokens, context)}</p>;
    case "blockquote":
    case "strong":
    case "em":
    case "del":
      return h(token.type, null, renderAll(token.tokens, context));
    case "hr":
    case "br":
      return h(token.type, null);
    case "list":
      return token.ordered ? <ol start={Number(token.start)}>{renderAll(token.items, context)}</ol> : <ul>{renderAll(token.items, context)}</ul>;
    case "list_item":
      return <li>{renderAll(token.tokens, context)}</li>;
    case "checkbox":
      return <input type="checkbox" checked={token.checked} disabled />;
    case "code":
      return <pre tabIndex={0}>{token.text}</pre>;
    case "codespan":
      return <code>{token.text}</code>;
    case "table":
      return renderTable(token, context);
    case "link":
      return renderLink(token.href, renderAll(token.tokens, context));
    case "image": {
      const source = context.imageUrl?.(token.href);
      return source ? <img src={source} alt={token.text} loading="lazy" /> : renderLink(token.href, `[image: ${token.text || token.href}]`);
    }
    case "text":
      return token.tokens ? renderAll(token.tokens, context) : decodeEntities(token.text);
    case "escape":
      return token.text;
    case "html":
      return token.block ? <p class="markdown-html">{token.raw.trimEnd()}</p> : token.raw;
  }
}

function renderLink(address: string, children: ComponentChildren): ComponentChildren {
  const url = externalUrl(address);
  return url ? <a href={url} title={url} target="_blank" rel="noopener noreferrer nofollow">{children}</a> : children;
}

function renderTable({ header, rows }: Tokens.Table, context: RenderContext): ComponentChildren {
  const cells = (tag: "th" | "td", row: Tokens.TableCell[]) =>
    row.map((cell) => h(tag, { class: cell.align ? `align-${cell.align}` : undefined }, renderAll(cell.tokens, context)));
  return (
    <div class="table-scroll">
      <table>
        <thead><tr>{cells("th", header)}</tr></thead>
        <tbody>{rows.map((row) => <tr>{cells("td", row)}</tr>)}</tbody>
      </table>
    </div>
  );
}
