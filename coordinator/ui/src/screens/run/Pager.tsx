import type { ComponentChildren } from "preact";
import { formatCount } from "../../format";
import { useParam } from "../../router";

const PAGE_ROWS = 50;

/** Returns the rows of the page that the URL parameter `page` names, and the buttons that change it. */
export function usePagedRows<T>(all: readonly T[]): { rows: T[]; pager: ComponentChildren } {
  const [text, setPage] = useParam("page", "1");
  const pages = Math.ceil(all.length / PAGE_ROWS);
  const page = Math.max(Math.min(parseInt(text) || 1, pages), 1);
  const start = (page - 1) * PAGE_ROWS;
  const rows = all.slice(start, start + PAGE_ROWS);
  const pager = pages > 1 && (
    <div class="table-foot">
      <span class="number">{formatCount(start + 1)}–{formatCount(start + rows.length)} of {formatCount(all.length)}</span>
      <span class="row">
        <button type="button" disabled={page === 1} onClick={() => setPage(String(page - 1))}>Previous</button>
        <button type="button" disabled={page === pages} onClick={() => setPage(String(page + 1))}>Next</button>
      </span>
    </div>
  );
  return { rows, pager };
}
