import type { AnsiColor, TextSpan } from "./ansi";
import "./logs.css";

function cssColor(color: AnsiColor | undefined): string | undefined {
  return typeof color === "number" ? `var(--ansi-${color})` : color;
}

/** Shows styled text. It must be inside an element of the class `terminal`, which defines the colours. */
export function AnsiText({ spans }: { spans: readonly TextSpan[] }) {
  return (
    <>
      {spans.map(({ text, style, isMatch }) => {
        if (isMatch) return <mark>{text}</mark>;
        if (!Object.values(style).some((value) => value !== undefined && value !== false)) return text;
        const [foreground, background] = [cssColor(style.foreground), cssColor(style.background)];
        const colors = style.inverse
          ? { color: background ?? "var(--terminal)", backgroundColor: foreground ?? "var(--terminal-text)" }
          : { color: foreground, backgroundColor: background };
        const classes = (["bold", "dim", "italic", "underline"] as const).filter((name) => style[name]);
        return <span class={classes.map((name) => `ansi-${name}`).join(" ")} style={colors}>{text}</span>;
      })}
    </>
  );
}
