import { RaftKvError } from "../../base/errors.ts";
import type { FrontendConnection } from "../../client/commands/frontend-connection.ts";
import { keyFieldsOf } from "../../client/commands/key-text.ts";
import { hasCode } from "../../client/core/errors.ts";
import type { Account } from "../../client/core/login.ts";
import { ResumingWatch } from "../../client/sdk/watch.ts";
import type { KeyChangeBatch, KeyChangeSource, KeyChangesQuery } from "./later-deletions.ts";

/** etcd ignores a progress request while the watch catches up, so the request is repeated. */
const PROGRESS_REQUEST_INTERVAL_MS = 20;
/**
 * etcd before 3.5.13 has no reliable progress notifications, and etcd's proxy has none. A watch then counts as complete
 * if its stream has been open and silent for this many intervals. etcd serves a watch that is behind every 100 ms.
 */
const SILENT_INTERVALS_UNTIL_COMPLETE = 100;

/** Reads past changes through a watch, which is the only way at etcd. */
export class WatchedHistory implements KeyChangeSource {
  readonly #connection: FrontendConnection;
  readonly #login: Account | null;

  constructor(connection: FrontendConnection, login: Account | null) {
    this.#connection = connection;
    this.#login = login;
  }

  async *changes({ range, firstRevision, lastRevision }: KeyChangesQuery): AsyncGenerator<KeyChangeBatch> {
    const stop = new AbortController();
    const watch = new ResumingWatch(this.#connection.getFailoverConnection(this.#login), keyFieldsOf(range), {
      after: firstRevision - 1,
      signal: stop.signal,
      onOutage: () => Promise.reject(new RaftKvError("unavailable", "the cluster serves no watch")),
    });
    let silentIntervals = 0;
    const timer = setInterval(() => {
      silentIntervals = watch.hasOpenStream ? silentIntervals + 1 : 0;
      if (silentIntervals > SILENT_INTERVALS_UNTIL_COMPLETE) stop.abort();
      // If the cluster fails, the watch itself reports that.
      else watch.tryRequestProgress().catch(() => {});
    }, PROGRESS_REQUEST_INTERVAL_MS);
    try {
      for await (const { revision, events } of watch.eventsByRevision()) {
        silentIntervals = 0;
        yield {
          changes: events.map(({ kv }) => ({
            key: kv.key.toString("latin1"),
            revision,
            isDeletion: kv.version === 0n,
          })),
        };
        if (revision >= lastRevision) return;
      }
    } catch (error) {
      if (!hasCode(error, "compacted")) this.#connection.rethrowAsRaftKvError(error);
      yield { changes: [], hasGap: true };
    } finally {
      clearInterval(timer);
      stop.abort();
    }
  }
}
