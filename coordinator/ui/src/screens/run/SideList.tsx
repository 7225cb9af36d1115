import type { ComponentChildren } from "preact";
import { SearchInput } from "../../components";
import { formatCount } from "../../format";
import { useParam } from "../../router";
import "../../artifacts/artifacts.css";

const ITEMS_MAX = 200;
/** A shorter list has no filter. */
const FILTERED_MIN = 15;

export interface SideListItem {
  key: string;
  /** What the filter searches. */
  text: string;
  href: () => string;
  render: () => ComponentChildren;
}

/** The column of a tab that chooses what the tab shows. A URL parameter named after its label filters it. */
export function SideList({ label, items, current }: { label: string; items: SideListItem[]; current: string | undefined }) {
  const [filter, setFilter] = useParam(label.toLowerCase());
  const hasFilter = items.length >= FILTERED_MIN;
  const wanted = hasFilter ? filter.trim().toLowerCase() : "";
  const matching = items.filter(({ text }) => text.toLowerCase().includes(wanted));
  const shown = matching.filter(({ key }, index) => index < ITEMS_MAX || key === current);
  return (
    <div class="run-side">
      <div class="file-head">{hasFilter ? <SearchInput label={`Filter ${label.toLowerCase()}`} value={filter} onChange={setFilter} /> : <b>{label}</b>}</div>
      <nav class="item-list" aria-label={label}>
        {shown.map(({ key, href, render }) => <a key={key} href={href()} aria-current={key === current ? "true" : undefined}>{render()}</a>)}
        {matching.length === 0 && <p class="file-note">Nothing matches.</p>}
        {matching.length > shown.length && <p class="file-note">{formatCount(matching.length - shown.length)} more; use the filter.</p>}
      </nav>
    </div>
  );
}
