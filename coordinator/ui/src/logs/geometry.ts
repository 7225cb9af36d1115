// Maps between a log's rows and the scroll position of an element whose height is limited.

import type { LineRange } from "./buffer";

/** In pixels; the same as in logs.css. */
export const ROW_HEIGHT = 20;
/** Browsers clamp taller elements, and lose pixel precision before that. */
export const HEIGHT_MAX = 6_000_000;
const OVERSCAN_ROWS = 30;

/** An *offset* is the distance in pixels from the first row to the top of the viewport. */
export class ScrollGeometry {
  /** The height of the scrolled element. */
  readonly height: number;
  readonly offsetMax: number;
  /** How far the rows move per pixel of the scroll position; 1 unless the height is limited. */
  readonly scale: number;

  constructor(
    readonly total: number,
    readonly viewportHeight: number,
  ) {
    this.height = Math.min(total * ROW_HEIGHT, HEIGHT_MAX);
    this.offsetMax = Math.max(total * ROW_HEIGHT - viewportHeight, 0);
    this.scale = this.height < HEIGHT_MAX ? 1 : this.offsetMax / (HEIGHT_MAX - viewportHeight);
  }

  clamp(offset: number): number {
    return Math.max(Math.min(offset, this.offsetMax), 0);
  }

  toOffset(scrollTop: number): number {
    // A zoomed browser stops a fraction of a pixel before the end.
    const isAtEnd = scrollTop >= this.offsetMax / this.scale - 1;
    return isAtEnd ? this.offsetMax : this.clamp(Math.round(scrollTop * this.scale));
  }

  toScrollTop(offset: number): number {
    return Math.round(this.clamp(offset) / this.scale);
  }

  /** Returns the rows to draw: the visible ones, and some more for scrolling. */
  rows(offset: number): LineRange {
    const top = this.clamp(offset);
    return {
      start: Math.max(Math.floor(top / ROW_HEIGHT) - OVERSCAN_ROWS, 0),
      end: Math.min(Math.ceil((top + this.viewportHeight) / ROW_HEIGHT) + OVERSCAN_ROWS, this.total),
    };
  }

  /** Returns an offset at which a row is visible: `offset` if it already is. */
  reveal(index: number, offset: number): number {
    const [top, current] = [index * ROW_HEIGHT, this.clamp(offset)];
    const isVisible = top >= current && top + ROW_HEIGHT <= current + this.viewportHeight;
    return isVisible ? current : this.clamp(top - Math.floor(this.viewportHeight / 3 / ROW_HEIGHT) * ROW_HEIGHT);
  }
}

/** Parses the `line` parameter of a link, `12` or `12-20`, which counts from 1. */
export function parseLineRange(text: string): LineRange | undefined {
  const match = /^([1-9]\d{0,11})(?:-([1-9]\d{0,11}))?$/.exec(text);
  if (!match) return undefined;
  const [first, last] = [Number(match[1]), Number(match[2] ?? match[1])];
  return { start: Math.min(first, last) - 1, end: Math.max(first, last) };
}

export function formatLineRange({ start, end }: LineRange): string {
  return end - start > 1 ? `${start + 1}-${end}` : `${start + 1}`;
}
