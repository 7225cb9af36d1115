// The scrolling part of a log. Only the rows near the viewport exist as elements.

import { useLayoutEffect, useRef } from "preact/hooks";
import { formatTime } from "../format";
import { markMatches, visibleText } from "./ansi";
import { AnsiText } from "./AnsiText";
import type { LineRange, LogBuffer } from "./buffer";
import { ROW_HEIGHT, type ScrollGeometry } from "./geometry";

/** The offset of a view that stays at the end of the log. */
export const FOLLOW = Infinity;

interface LogRowsProps {
  buffer: LogBuffer;
  geometry: ScrollGeometry;
  offset: number;
  onScroll: (offset: number) => void;
  onResize: (viewportHeight: number) => void;
  selection: LineRange | undefined;
  onSelect: (range: LineRange) => void;
  hrefOf: (range: LineRange) => string;
  highlight: string;
  showTimes: boolean;
}

const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });

export function LogRows({ buffer, geometry, offset, onScroll, onResize, selection, onSelect, hrefOf, highlight, showTimes }: LogRowsProps) {
  const scroller = useRef<HTMLDivElement>(null);
  /** The scroll position that `offset` accounts for. */
  const knownScrollTop = useRef(0);
  /** In characters. It never shrinks, so that the view does not jump sideways. */
  const widest = useRef(0);
  const [top, scrollTop] = [geometry.clamp(offset), geometry.toScrollTop(offset)];

  useLayoutEffect(() => {
    const element = scroller.current;
    if (!element) return;
    const observer = new ResizeObserver(() => onResize(element.clientHeight));
    observer.observe(element);
    return () => observer.disconnect();
  }, []);
  useLayoutEffect(() => {
    if (!scroller.current || Math.abs(scrollTop - knownScrollTop.current) < 1) return;
    scroller.current.scrollTop = scrollTop;
    knownScrollTop.current = scroller.current.scrollTop;
  });

  const moveTo = (next: number) => onScroll(next >= geometry.offsetMax ? FOLLOW : geometry.clamp(next));
  const handleScroll = () => {
    const current = scroller.current?.scrollTop ?? 0;
    if (current === knownScrollTop.current) return;
    knownScrollTop.current = current;
    moveTo(geometry.toOffset(current));
  };
  // When a pixel of the scroll position stands for several, the browser's own steps would skip rows.
  const handleWheel = (event: WheelEvent) => {
    if (geometry.scale === 1 || event.ctrlKey || event.shiftKey || Math.abs(event.deltaY) <= Math.abs(event.deltaX)) return;
    event.preventDefault();
    moveTo(top + Math.round(event.deltaY * ([1, ROW_HEIGHT, geometry.viewportHeight][event.deltaMode] ?? 1)));
  };
  const selectNeighbor = (step: number) => {
    const index = selection ? selection.start + step : Math.ceil(top / ROW_HEIGHT);
    if (index >= 0 && index < buffer.total) onSelect({ start: index, end: index + 1 });
  };
  const handleKey = (event: KeyboardEvent) => {
    const page = geometry.viewportHeight - ROW_HEIGHT;
    const distances = new Map([
      ["ArrowUp", -ROW_HEIGHT], ["ArrowDown", ROW_HEIGHT], ["PageUp", -page], ["PageDown", page],
      [" ", event.shiftKey ? -page : page], ["Home", -Infinity], ["End", Infinity],
    ]);
    const distance = distances.get(event.key);
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    if (distance !== undefined) moveTo(top + distance);
    else if (event.key === "j" || event.key === "k") selectNeighbor(event.key === "j" ? 1 : -1);
    else return;
    event.preventDefault();
    event.stopPropagation();
  };
  const handleClick = (event: MouseEvent, index: number) => {
    if (event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    const base = event.shiftKey && selection ? selection : { start: index, end: index + 1 };
    onSelect({ start: Math.min(base.start, index), end: Math.max(base.end, index + 1) });
    scroller.current?.focus({ preventScroll: true });
  };

  const { start, end } = geometry.rows(offset);
  const rows = Array.from({ length: end - start }, (_, position) => {
    const index = start + position;
    const line = buffer.line(index);
    if (line) widest.current = Math.max(widest.current, visibleText(line.spans).length);
    const isSelected = selection !== undefined && index >= selection.start && index < selection.end;
    return (
      <div key={index} class={`log-row${isSelected ? " selected" : ""}${line?.isStderr ? " stderr" : ""}`} data-line={index + 1}>
        <a class="log-number" href={hrefOf({ start: index, end: index + 1 })} tabIndex={-1} title={line?.isStderr ? "stderr" : undefined} onClick={(event) => handleClick(event, index)}>
          {index + 1}
        </a>
        {showTimes && line && line.atMs > 0 && (
          <time class="log-time" onMouseEnter={(event) => (event.currentTarget.title = formatTime(line.atMs))}>{CLOCK.format(line.atMs)}</time>
        )}
        {line ? <span class="log-text"><AnsiText spans={markMatches(line.spans, highlight)} /></span> : <span class="log-pending" />}
      </div>
    );
  });
  const digits = Math.max(String(buffer.total).length, 3);
  const layout = { top: scrollTop - top + start * ROW_HEIGHT, minWidth: `max(100%, ${widest.current + digits + 6}ch)`, "--digits": String(digits) };
  return (
    <div ref={scroller} class="terminal log-rows" role="region" aria-label="Log" tabIndex={0} onScroll={handleScroll} onWheel={handleWheel} onKeyDown={handleKey}>
      <div class="log-extent" style={{ height: geometry.height }}>
        <div class="log-window" style={layout}>{rows}</div>
      </div>
      {buffer.total === 0 && <p class="log-empty">{!buffer.isLoaded ? "" : buffer.isComplete ? "This log is empty." : "No output yet."}</p>}
    </div>
  );
}
