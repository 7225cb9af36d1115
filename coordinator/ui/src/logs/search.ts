// Collects the lines of a log that contain a text, while the log grows.

/** The response of the `log-search` route. */
export interface LogSearchResponse {
  matches: number[];
  next_from?: number | null;
}

export type LogSearchReader = (from: number, limit: number) => Promise<LogSearchResponse>;

export const MATCHES_MAX = 10_000;
const MATCHES_PER_REQUEST = 1_000;

export class LogSearch {
  /** Line indexes in ascending order. */
  matches: number[] = [];
  /** Why the last `advance` failed. The next one repeats it. */
  error: Error | undefined;
  private nextFrom = 0;
  private searchedTotal = 0;

  constructor(private readonly read: LogSearchReader) {}

  get isTruncated(): boolean {
    return this.matches.length >= MATCHES_MAX;
  }

  /** Returns whether there is nothing more to search in a log of `total` lines. */
  covers(total: number): boolean {
    return this.isTruncated || this.searchedTotal >= total;
  }

  /** Searches the next part of a log of `total` lines. Calls must not overlap. */
  async advance(total: number): Promise<void> {
    const response = await this.read(this.nextFrom, MATCHES_PER_REQUEST).catch((error: Error) => void (this.error = error));
    if (!response) return;
    this.error = undefined;
    const { matches, next_from } = response;
    const known = this.matches.at(-1) ?? -1;
    // The log may have grown beyond what the viewer can show. Those matches are found again later.
    this.matches = [...this.matches, ...matches.filter((line) => line > known && line < total)].slice(0, MATCHES_MAX);
    if (typeof next_from === "number" && next_from > this.nextFrom && next_from < total) {
      this.nextFrom = next_from;
    } else {
      // The last line may still grow, so the next search includes it.
      this.nextFrom = Math.max(total - 1, 0);
      this.searchedTotal = total;
    }
  }

  /** Returns the next or previous match after `line`, and wraps around at the ends. */
  neighbor(line: number | undefined, direction: 1 | -1): number | undefined {
    const ordered = direction === 1 ? this.matches : [...this.matches].reverse();
    return ordered.find((match) => line === undefined || (match - line) * direction > 0) ?? ordered[0];
  }
}
