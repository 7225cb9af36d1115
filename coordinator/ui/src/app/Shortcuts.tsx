// Keyboard shortcuts, and the dialog that lists them.

import { useEffect } from "preact/hooks";
import { Dialog, Facts } from "../components";
import { href, navigate } from "../router";
import { toggleTheme } from "../theme";

/** The entries of the navigation. `g` and then `key` goes to one, and `screens` are those within it. */
export const SECTIONS = [
  { label: "Home", key: "h", screens: [""] },
  { label: "Runs", key: "r", screens: ["runs", "gates", "sweeps", "compare"] },
  { label: "Deployments", key: "d", screens: ["deployments"] },
  { label: "Pipelines", key: "p", screens: ["pipelines"] },
  { label: "Models", key: "m", screens: ["models"] },
  { label: "Datasets", key: "a", screens: ["datasets"] },
  { label: "MLflow", key: "l", screens: ["mlflow"] },
  { label: "Fleet", key: "f", screens: ["fleet"] },
  { label: "Events", key: "e", screens: ["events"] },
] as const;

const SEQUENCE_MS = 2000;

function focusRow(offset: number): void {
  const rows = [...document.querySelectorAll("main tbody tr:has(a[href])")];
  const current = rows.findIndex((row) => row.contains(document.activeElement));
  rows[current < 0 ? 0 : current + offset]?.querySelector<HTMLElement>("a[href]")?.focus();
}

function isTyping(target: EventTarget | null): target is HTMLElement {
  return target instanceof HTMLElement && target.matches("input:not([type=checkbox], [type=range]), textarea, select");
}

export function useShortcuts(showHelp: () => void): void {
  useEffect(() => {
    const actions: Record<string, (() => void) | undefined> = {
      "/": () => document.querySelector<HTMLElement>("main input[type=search]")?.focus(),
      "?": showHelp,
      j: () => focusRow(1),
      k: () => focusRow(-1),
      x: () => document.activeElement?.closest("tr")?.querySelector<HTMLElement>("input[type=checkbox]")?.click(),
      c: () => document.querySelector<HTMLElement>("main a.compare-selected")?.click(),
      t: toggleTheme,
    };
    let sequenceStartMs = -Infinity;
    const handle = (event: KeyboardEvent) => {
      if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
      if (isTyping(event.target)) {
        if (event.key === "Escape") event.target.blur();
        return;
      }
      const section = event.timeStamp - sequenceStartMs < SEQUENCE_MS ? SECTIONS.find(({ key }) => key === event.key) : undefined;
      sequenceStartMs = event.key === "g" ? event.timeStamp : -Infinity;
      const action = section ? () => navigate(href(section.screens[0])) : actions[event.key];
      if (!action) return;
      event.preventDefault();
      action();
    };
    addEventListener("keydown", handle);
    return () => removeEventListener("keydown", handle);
  }, []);
}

export function ShortcutHelp({ onClose }: { onClose: () => void }) {
  const keys = (text: string) => <span class="row">{text.split(" ").map((key) => <kbd key={key}>{key}</kbd>)}</span>;
  return (
    <Dialog title="Keyboard shortcuts" onClose={onClose}>
      <div class="stack">
        <div class="shortcuts">
          <Facts items={SECTIONS.map(({ label, key }) => [label, keys(`g ${key}`)])} />
          <Facts
            items={[
              ["Search", keys("/")],
              ["Next, previous row", keys("j k")],
              ["Select the row", keys("x")],
              ["Compare selected", keys("c")],
              ["Chart cursor", keys("← →")],
              ["Light or dark", keys("t")],
              ["This list", keys("?")],
            ]}
          />
        </div>
        <div class="row dialog-buttons"><button type="button" onClick={onClose}>Close</button></div>
      </div>
    </Dialog>
  );
}
