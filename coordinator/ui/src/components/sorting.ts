export type SortValue = string | number | undefined;

const collator = new Intl.Collator("en", { numeric: true });

function isMissing(value: SortValue): boolean {
  return value === undefined || value === "" || Number.isNaN(value);
}

/** Returns a parameter's value as a number if it is one, so that `1e-4` sorts before `0.01`. */
export function numberOrText(text: string | undefined): SortValue {
  return text !== undefined && /^[-+]?(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?$/i.test(text) ? Number(text) : text;
}

/** Returns the rows sorted by a value. Numbers come before text, and missing values come last in both directions. */
export function sortRows<T>(rows: readonly T[], valueOf: (row: T) => SortValue, isDescending = false): T[] {
  const compare = (a: SortValue, b: SortValue) => {
    if (typeof a === "number" && typeof b === "number") return Number(a > b) - Number(a < b);
    if (typeof a !== typeof b) return typeof a === "number" ? -1 : 1;
    return collator.compare(String(a), String(b));
  };
  return rows
    .map((row) => ({ row, value: valueOf(row) }))
    .sort(({ value: a }, { value: b }) =>
      isMissing(a) || isMissing(b) ? Number(isMissing(a)) - Number(isMissing(b)) : compare(a, b) * (isDescending ? -1 : 1))
    .map(({ row }) => row);
}
