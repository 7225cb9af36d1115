"""Asks about several examples at once, repeats a failed request alone, and reports progress."""

from __future__ import annotations

import threading
import time
import traceback
import zlib
from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice

from runyard_examples import NoAnswer
from runyard_rows import Example, Examples

# The evaluation ends if this many examples fail before any succeeds.
FIRST_FAILURES_MAX = 10
# The log names this many failed examples.
LOGGED_FAILURES_MAX = 20
# This many examples are in memory for each that may be in flight. At the end of a batch, fewer are in flight.
BATCH_ROUNDS = 256
FIRST_PROGRESS_SECONDS = 3
PROGRESS_SECONDS = 10


class ScoringError(Exception):
    """The user's scoring function failed, which says nothing about the model."""


class Progress:
    """Prints a line now and then."""

    def __init__(self, verb: str, noun: str, total: int) -> None:
        self.verb, self.noun, self.total = verb, noun, total
        self.done = 0
        self.started = time.monotonic()
        self.due = self.started + FIRST_PROGRESS_SECONDS
        self.lock = threading.Lock()

    def advance(self) -> None:
        with self.lock:
            self.done += 1
            now = time.monotonic()
            if now >= self.due and self.done < self.total:
                self.due = now + PROGRESS_SECONDS
                left = (now - self.started) / self.done * (self.total - self.done)
                amount = f"{left / 60:.0f} min" if left > 120 else f"{left:.0f} s"
                print(f"{self.verb} {self.done} of {self.total} {self.noun}; about {amount} left", flush=True)


def describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"


def ask_until_failure(pending: deque[Example], ask: Callable[[Example], None], in_flight: int, progress: Progress) -> list[tuple[Example, BaseException]]:
    """Takes examples from `pending` until one fails. Returns the failures once nothing is in flight."""
    failures: list[tuple[Example, BaseException]] = []

    def work() -> None:
        while not failures:
            try:
                example = pending.popleft()
            except IndexError:
                return
            try:
                ask(example)
                progress.advance()
            except BaseException as error:  # noqa: BLE001 (the main thread raises what is no Exception)
                failures.append((example, error))

    # The main thread works too. With one in flight, the user's code so runs where it was loaded.
    threads = [threading.Thread(target=work, daemon=True) for _ in range(min(in_flight, len(pending)) - 1)]
    for thread in threads:
        thread.start()
    work()
    for thread in threads:
        thread.join()
    return failures


def ask_all(examples: Examples, ask: Callable[[Example], None], in_flight: int, needs_every_answer: bool) -> Iterator[Example]:
    """Calls `ask` for each example, and yields them in order. One that fails twice gets the column `error`."""
    progress = Progress("asked about", "examples", len(examples.positions))
    unasked = map(examples.get, examples.positions)
    batch = list(islice(unasked, BATCH_ROUNDS * in_flight))
    pending = deque(batch)
    failure_count = retry_count = 0
    while pending:
        failures = ask_until_failure(pending, ask, in_flight, progress)
        # The gate counts the different numbers of all shards, so an ID numbers the burst. A request
        # that fails while it is the only one in flight says nothing about load.
        burst = 1 + (zlib.crc32(failures[0][0].id.encode(errors="replace")) if failures and in_flight > 1 else 0)
        for example, first_error in failures:
            if not isinstance(first_error, Exception):
                raise first_error
            try:
                ask(example)
                if not isinstance(first_error, ScoringError):
                    example.columns["retried"] = burst
                    retry_count += 1
                    if retry_count == 1:
                        print(f"predict() failed on the example at {example.source}, and succeeded alone: {describe(first_error)}", flush=True)
            except ScoringError as error:
                cause = error.__cause__ or error
                traceback.print_exception(type(cause), cause, cause.__traceback__)
                raise SystemExit(f"error: score() failed on the example at {example.source}: {describe(cause)}") from None
            except NoAnswer as error:
                raise SystemExit(f"error: {example.source}: {error}; to wait longer, set runyard_examples.TIMEOUT_SECONDS in the script") from None
            except Exception as error:  # noqa: BLE001 (the gate never counts an error row as right)
                if needs_every_answer:
                    traceback.print_exc()
                    raise SystemExit(
                        f"error: score_all() needs every answer, but predict() failed on the example at {example.source}: {describe(error)}. "
                        "To count a failure as a wrong answer, catch it and return an empty one"
                    ) from None
                failure_count += 1
                example.columns = {"error": describe(error)}
                if failure_count <= LOGGED_FAILURES_MAX:
                    print(f"predict() failed on the example at {example.source}: {describe(error)}", flush=True)
                if failure_count == progress.done + 1 == min(FIRST_FAILURES_MAX, progress.total):
                    traceback.print_exc()
                    raise SystemExit(f"error: predict() failed on the first {failure_count} examples; the last: {describe(error)}") from None
            progress.advance()
        if not pending:
            yield from batch
            batch = list(islice(unasked, BATCH_ROUNDS * in_flight))
            pending.extend(batch)
