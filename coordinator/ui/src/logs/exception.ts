// Finds the Python exception at the end of a log.

import { parseLine, visibleText } from "./ansi";

/** An exception that more lines follow was probably handled. */
const FOLLOWING_LINES_MAX = 12;
/** How many of a log's last lines `lastException` needs. */
export const EXCEPTION_LINES = 150;

/** Returns the line that ends the last traceback, such as `KeyError: 'age'`, without the class's module. */
export function lastException(log: string[]): string | undefined {
  // torchrun reports a failed rank with a traceback of its own.
  const reportAt = log.findIndex((line) => line.includes("failed (exitcode: "));
  const lines = (reportAt < 0 ? log : log.slice(0, reportAt)).map((line) => visibleText(parseLine(line).spans).replace(/^\[rank\d+\]: ?/, "").trimEnd()).filter(Boolean);
  const lastFrame = lines.findLastIndex((line) => line.startsWith('  File "'));
  if (lastFrame < 0) return undefined;
  // Indented lines quote the source, and PyTorch appends a C++ backtrace.
  const [exception = "", ...following] = lines.slice(lastFrame).filter((line) => !/^(\s|frame #)/.test(line));
  return /^[A-Za-z_][\w.<>]*(:|$)/.test(exception) && following.length <= FOLLOWING_LINES_MAX ? exception.replace(/^[\w.<>]*\./, "") : undefined;
}
