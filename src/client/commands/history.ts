/** Calls the service History of raft.proto, at a frontend or a member. */
import type {
  ChangesPage,
  ChangesQuery,
  RevisionTimeLookupResult,
  RevisionTimeQuery,
} from "../../engine/kv/history/history-types.ts";
import { type Dialer, ANONYMOUS_PLAINTEXT_DIALER } from "../../net/dialer.ts";
import { HISTORY_CHANGES_RPC, REVISION_TIME_RPC } from "../../net/wire/history-codec.ts";
import { FrontendConnection } from "./frontend-connection.ts";
import { explainDenial } from "./denial.ts";
import { keyFieldsOf } from "./key-text.ts";

/** Queries the change history of a cluster or of a restored store. Both methods reject with RaftKvError. */
export interface ChangeHistoryApi {
  /**
   * Resolves to one page of changes. Rejects if the query's `firstRevision` or `cursor` refers to a compacted revision,
   * or if the query names a future revision.
   */
  changes(query: ChangesQuery): Promise<ChangesPage>;
  lookUpRevisionTime(query: RevisionTimeQuery): Promise<RevisionTimeLookupResult>;
}

export class HistoryClient implements ChangeHistoryApi, Disposable {
  readonly #connection: FrontendConnection;

  constructor(
    addresses: string | readonly string[],
    timeoutMs: number,
    dialer: Dialer = ANONYMOUS_PLAINTEXT_DIALER,
  ) {
    this.#connection = new FrontendConnection(addresses, timeoutMs, dialer);
  }

  changes(query: ChangesQuery): Promise<ChangesPage> {
    return this.#connection.call(HISTORY_CHANGES_RPC, query).catch(async (error: unknown) => {
      throw await explainDenial(error, this.#connection, keyFieldsOf(query.range));
    });
  }

  lookUpRevisionTime(query: RevisionTimeQuery): Promise<RevisionTimeLookupResult> {
    return this.#connection.call(REVISION_TIME_RPC, query);
  }

  [Symbol.dispose](): void {
    this.#connection[Symbol.dispose]();
  }
}
