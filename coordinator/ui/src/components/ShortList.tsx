import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { formatCount } from "../format";
import { sortRows, type SortValue } from "./sorting";

const ITEMS_STEP = 200;

/** Returns the start of a list, and a line that shows more of it. A list that is cut is sorted by `rankOf`, and keeps its current item. */
export function useShortList<T>(all: readonly T[], rankOf: (item: T) => SortValue, isCurrent?: (item: T) => boolean): { shown: readonly T[]; more: ComponentChildren } {
  const [limit, setLimit] = useState(ITEMS_STEP);
  const shown = all.length <= ITEMS_STEP ? all : sortRows(all, rankOf).filter((item, index) => index < limit || isCurrent?.(item));
  const more = shown.length < all.length && (
    <div class="table-foot">
      {formatCount(shown.length)} of {formatCount(all.length)}
      <button type="button" onClick={() => setLimit(2 * limit)}>Show more</button>
    </div>
  );
  return { shown, more };
}
