// Reads the comparisons of a stage's `drift` checks. Every pair is `[reference, current]`.

export type Pair<T> = [reference: T, current: T];

export interface ColumnComparison {
  name: string;
  role: string;
  is_drifted: boolean;
  changes: string[];
  /** Null for a side that lacks the column. */
  null_shares: Pair<number | null>;
  /** The shares are of the values that are not null. */
  bins: { label: string; shares: Pair<number> }[];
}

export interface TableComparison {
  rows: Pair<number>;
  tolerance: number;
  compared_columns: number;
  drifted_columns: number;
  /** The most changed come first. */
  columns: ColumnComparison[];
}

export interface DriftReport {
  reference: string;
  files: string[];
  is_drifted: boolean;
  row_finding: string | null;
  comparison: TableComparison;
}

export interface BarPair {
  label: string;
  /** Tells the bars of nulls and of other values from a category with the same label. */
  isSummary: boolean;
  /** Shares of all rows. */
  shares: Pair<number>;
  /** From 0 to 1, where 1 is the column's longest bar. */
  lengths: Pair<number>;
}

function isComparison({ rows, columns }: TableComparison): boolean {
  return Array.isArray(rows) && columns.every((column) => [column.changes, column.null_shares, column.bins].every(Array.isArray));
}

/** Returns no comparisons for text that is empty, damaged or of an unknown form. */
export function parseDrift(json: string): DriftReport[] {
  try {
    const reports = JSON.parse(json) as DriftReport[];
    return reports.filter(({ files, comparison }) => Array.isArray(files) && isComparison(comparison));
  } catch {
    return [];
  }
}

/** Returns `undefined` for text that is empty, damaged or of an unknown form. */
export function parseComparison(json: string): TableComparison | undefined {
  try {
    return [JSON.parse(json) as TableComparison].find(isComparison);
  } catch {
    return undefined;
  }
}

/** Returns the bars of both distributions. Nulls have their own, so that each side adds up to all of its rows. */
export function barPairs({ bins, null_shares: nullShares }: ColumnComparison): BarPair[] {
  const both = (share: (side: 0 | 1) => number): Pair<number> => [share(0), share(1)];
  const nulls = both((side) => nullShares[side] ?? 0);
  const notNull = both((side) => (nullShares[side] === null ? 0 : 1 - nulls[side]));

  const bars = bins.map(({ label, shares }) => ({ label, isSummary: false, shares: both((side) => shares[side] * notNull[side]) }));
  if (bars.length === 0) bars.push({ label: "not null", isSummary: true, shares: notNull });
  if (nulls.some((share) => share > 0)) bars.push({ label: "null", isSummary: true, shares: nulls });

  const longest = Math.max(...bars.flatMap(({ shares }) => shares)) || 1;
  return bars.map((bar) => ({ ...bar, lengths: both((side) => bar.shares[side] / longest) }));
}
