import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { formatCount } from "../../format";

interface SectionProps {
  title: string;
  class: string;
  link?: ComponentChildren;
  /** Each is an `li` with a key. */
  items: ComponentChildren[];
  /** How many items are shown at first. The others make no requests until they are. */
  limit: number;
  empty?: ComponentChildren;
}

/** A titled list of the home page. */
export function Section({ title, class: className, link, items, limit, empty }: SectionProps) {
  const [isExpanded, setExpanded] = useState(false);
  const shown = isExpanded ? items : items.slice(0, limit);
  return (
    <section class={`home-section ${className}`} aria-label={title}>
      <header><h2>{title}</h2>{link}</header>
      {items.length > 0 ? <ul class="card">{shown}</ul> : <p class="home-empty muted">{empty}</p>}
      {shown.length < items.length && <button type="button" class="quiet" onClick={() => setExpanded(true)}>Show {formatCount(items.length - shown.length)} more</button>}
    </section>
  );
}
