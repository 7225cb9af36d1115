// A bounded cache of the lines of one log, which are read page by page.

import { parseLine, type StyledLine } from "./ansi";

export interface RawLogLine {
  text: string;
  at_ms: number;
  stderr: boolean;
  /** Whether the stage's `server:` wrote it. */
  server?: boolean;
}

/** The response of the `log-lines` route. */
export interface LogLinesResponse {
  total: number;
  from: number;
  is_complete: boolean;
  note: string | null;
  lines: RawLogLine[];
}

export type LogLinesReader = (from: number, count: number) => Promise<LogLinesResponse>;

export interface LogLine extends StyledLine {
  atMs: number;
  isStderr: boolean;
}

/** Line indexes, counted from 0; `end` is exclusive. */
export interface LineRange {
  start: number;
  end: number;
}

interface LogPage {
  lines: LogLine[];
  /** The number of lines that can no longer change. The last line of a live log can. */
  settled: number;
  /** The refresh in which the page was last read. */
  round: number;
}

export const PAGE_LINES = 500;
export const PAGES_MAX = 20;

/** Calls of `refresh` and `load` must not overlap. */
export class LogBuffer {
  total = 0;
  isComplete = false;
  isLoaded = false;
  note = "";
  /** Whether any line that was read is of the stage's server. */
  hasServerLines = false;
  /** By page number, least recently used first. */
  private readonly pages = new Map<number, LogPage>();
  private round = 0;

  constructor(private readonly read: LogLinesReader) {}

  line(index: number): LogLine | undefined {
    return this.pages.get(Math.floor(index / PAGE_LINES))?.lines[index % PAGE_LINES];
  }

  /**
   * Reads the log's length, and then the lines that `wanted` picks for that length. `total` changes
   * last, so that a view that follows the log never shows lines that have not arrived.
   */
  async refresh(wanted: (total: number) => LineRange): Promise<void> {
    const last = await this.read(-1, 1);
    this.round += 1;
    // The unsealed end of a log disappears while its node is unreachable.
    if (last.total < this.total) this.pages.clear();
    if (this.pages.has(Math.floor(last.from / PAGE_LINES))) this.store(last);
    await this.fill(wanted(last.total), last.total);
    this.total = last.total;
    this.isComplete = last.is_complete;
    this.note = last.note ?? "";
    this.isLoaded = true;
  }

  /** Reads the lines of a range that are missing or outdated, and returns whether there were any. */
  load(range: LineRange): Promise<boolean> {
    return this.fill(range, this.total);
  }

  private async fill({ start, end }: LineRange, total: number): Promise<boolean> {
    let hasRead = false;
    for (let number = Math.floor(Math.max(start, 0) / PAGE_LINES); number * PAGE_LINES < Math.min(end, total); number++) {
      const page = this.usePage(number);
      const first = number * PAGE_LINES;
      const isOutdated = () => page.settled < page.lines.length && page.round < this.round;
      while (page.lines.length < Math.min(PAGE_LINES, total - first) || isOutdated()) {
        const before = page.lines.length;
        this.store(await this.read(first + page.settled, PAGE_LINES - page.settled));
        hasRead = true;
        if (page.lines.length <= before) break;
      }
    }
    return hasRead;
  }

  private usePage(number: number): LogPage {
    const page = this.pages.get(number) ?? { lines: [], settled: 0, round: 0 };
    this.pages.delete(number);
    this.pages.set(number, page);
    for (const oldest of this.pages.keys()) {
      if (this.pages.size <= PAGES_MAX) break;
      this.pages.delete(oldest);
    }
    return page;
  }

  /** Stores the lines of a response if they continue their page's settled lines. */
  private store({ from, lines, total, is_complete }: LogLinesResponse): void {
    const page = this.pages.get(Math.floor(from / PAGE_LINES));
    if (!page || from % PAGE_LINES !== page.settled) return;
    page.lines.length = page.settled;
    for (const raw of lines.slice(0, PAGE_LINES - page.settled)) {
      this.hasServerLines ||= raw.server === true;
      const styled = parseLine(raw.text, page.lines.at(-1)?.endStyle);
      page.lines.push({ ...styled, atMs: raw.at_ms, isStderr: raw.stderr });
    }
    const mayChange = !is_complete && lines.length > 0 && from + lines.length >= total;
    page.settled = page.lines.length - (mayChange ? 1 : 0);
    page.round = this.round;
  }
}
