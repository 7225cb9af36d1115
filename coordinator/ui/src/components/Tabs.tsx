import type { ComponentChildren } from "preact";
import { hrefWith, useRoute } from "../router";

interface TabsProps {
  /** Without `href`, a tab keeps the other parameters of the URL. */
  tabs: { id: string; label: ComponentChildren; count?: number; href?: string }[];
  current: string;
  /** The URL parameter that holds the tab. Read it with `useParam`. */
  param?: string;
}

/** Links that switch between the views of a screen. The first tab is the default. */
export function Tabs({ tabs, current, param = "tab" }: TabsProps) {
  useRoute();
  return (
    <nav class="tabs" aria-label="Views">
      {tabs.map(({ id, label, count, href }, index) => (
        <a key={id} href={href ?? hrefWith({ [param]: index === 0 ? undefined : id })} aria-current={id === current ? "page" : undefined}>
          {label}
          {count !== undefined && <span class="tab-count">{count}</span>}
        </a>
      ))}
    </nav>
  );
}

interface SegmentedProps {
  label: string;
  options: [value: string, label: string][];
  value: string;
  onChange: (value: string) => void;
}

/** A choice among a few options, as joined buttons. */
export function Segmented({ label, options, value, onChange }: SegmentedProps) {
  return (
    <div class="segmented" role="group" aria-label={label}>
      {options.map(([option, text]) => (
        <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>{text}</button>
      ))}
    </div>
  );
}
