// Decides when a log viewer moves on to a task's next attempt.

interface AttemptStatus {
  key: string;
  /** Empty while the attempt runs. */
  outcome: string;
}

/** Follows a retry only from an attempt that ended while it was shown. An attempt that the user opened later stays. */
export class RetryFollower {
  private watched: string | undefined;

  /** Call it whenever an attempt is shown. Returns whether to go to `latest`. */
  shouldMove(shown: AttemptStatus, latest: AttemptStatus): boolean {
    if (!shown.outcome) this.watched = shown.key;
    else if (this.watched !== shown.key) this.watched = undefined;
    if (this.watched !== shown.key || latest.key === shown.key) return false;
    this.watched = undefined;
    return true;
  }
}
