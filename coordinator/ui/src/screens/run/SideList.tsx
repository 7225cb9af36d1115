import type { ComponentChildren } from "preact";
import { SearchInput } from "../../components";
import { useShortList } from "../../components/ShortList";
import { useParam } from "../../router";
import "../../artifacts/artifacts.css";

/** A shorter list has no filter. */
const FILTERED_MIN = 15;

export interface SideListItem {
  key: string;
  /** What the filter searches. */
  text: string;
  /** A list that is too long to show at once starts with the lowest ranks. The default is 0. */
  rank?: number;
  href: () => string;
  render: () => ComponentChildren;
}

/** The column of a tab that chooses what the tab shows. A URL parameter named after its label filters it. */
export function SideList({ label, items, current }: { label: string; items: SideListItem[]; current: string | undefined }) {
  const [filter, setFilter] = useParam(label.toLowerCase());
  const hasFilter = items.length >= FILTERED_MIN;
  const wanted = hasFilter ? filter.trim().toLowerCase() : "";
  const matching = items.filter(({ text }) => text.toLowerCase().includes(wanted));
  const { shown, more } = useShortList(matching, ({ rank = 0 }) => rank, ({ key }) => key === current);
  return (
    <div class="run-side">
      <div class="file-head">{hasFilter ? <SearchInput label={`Filter ${label.toLowerCase()}`} value={filter} onChange={setFilter} /> : <b>{label}</b>}</div>
      <nav class="item-list" aria-label={label}>
        {shown.map(({ key, href, render }) => <a key={key} href={href()} aria-current={key === current ? "true" : undefined}>{render()}</a>)}
        {matching.length === 0 && <p class="file-note">Nothing matches.</p>}
        {more}
      </nav>
    </div>
  );
}
