/** Calls the service History of raft.proto, at a frontend or a member. */
import { RaftKvError } from "../base/errors.ts";
import type {
  Change,
  ChangesPage,
  ChangesQuery,
  Moment,
  MomentQuery,
} from "../engine/kv/history/history-types.ts";
import { type Dialer, PLAIN_DIALER } from "../net/dialer.ts";
import { CHANGES, type HistoryRpc, MOMENT } from "../net/wire/history-codec.ts";
import { FrontendConnection, isUnknownCall } from "./frontend-connection.ts";

/** The past of a cluster, or of a restored store. Both methods reject with RaftKvError. */
export interface HistorySource {
  /** Rejects if `firstRevision` or the cursor is compacted, or a revision is in the future. */
  changes(query: ChangesQuery): Promise<ChangesPage>;
  moment(query: MomentQuery): Promise<Moment>;
}

export class HistoryClient implements HistorySource, Disposable {
  readonly #address: string;
  readonly #connection: FrontendConnection;

  /** `address` is "host:port". `timeoutMs` limits each call. */
  constructor(address: string, timeoutMs: number, dialer: Dialer = PLAIN_DIALER) {
    this.#address = address;
    this.#connection = new FrontendConnection(address, timeoutMs, dialer);
  }

  changes(query: ChangesQuery): Promise<ChangesPage> {
    return this.#call(CHANGES, query);
  }

  moment(query: MomentQuery): Promise<Moment> {
    return this.#call(MOMENT, query);
  }

  [Symbol.dispose](): void {
    this.#connection[Symbol.dispose]();
  }

  async #call<Q extends object, A extends object>(rpc: HistoryRpc<Q, A>, query: Q): Promise<A> {
    const { path, encodeQuery, decodeAnswer } = rpc;
    try {
      const definition = { path, requestSerialize: encodeQuery, responseDeserialize: decodeAnswer };
      return (await this.#connection.call(definition, query)) as A;
    } catch (error) {
      if (!isUnknownCall(error)) throw error;
      const why = `the cluster at ${this.#address} is too old to show its history: upgrade its members and frontends`;
      throw new RaftKvError("failedPrecondition", why, { cause: (error as Error).cause });
    }
  }
}

/** Yields the changes of all pages of a query. `limit` is the size of a page. */
export async function* allChanges(source: HistorySource, query: ChangesQuery): AsyncGenerator<Change> {
  let cursor = query.cursor ?? "";
  do {
    const page = await source.changes({ ...query, cursor });
    yield* page.changes;
    cursor = page.cursor;
  } while (cursor !== "");
}
