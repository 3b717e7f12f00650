/**
 * Counts load per client in bounded memory. A full table drops the clients with the least load, so its figures may be
 * too low but never too high.
 */
import type { ByteString } from "../../base/byte-string.ts";
import type { LoadFigures } from "../../net/wire/wire.ts";
import { LoadCounters, costliestRows } from "./load-counters.ts";
import type { CallingClient } from "./finished-calls.ts";
import { copyString } from "./prefix-table.ts";

const MAX_ROWS = 1024;
const MAX_USER_NAME_OR_KEY_BYTES = 96;

/** The method and key of one call. A client's row shows them as an example of what the client does. */
export interface SampleCall {
  readonly method: string;
  readonly key: ByteString;
}

export interface ClientLoadRow extends CallingClient {
  readonly load: LoadCounters;
  method: string;
  key: ByteString;
  /**
   * The counter of a Boyer-Moore majority vote, which finds the method that causes more than half of the client's cost.
   * `method` is the current candidate. A call of that method adds its cost, and any other call subtracts its cost. When
   * a call uses up the counter, its method becomes the candidate.
   */
  costLeadOverOtherMethods: number;
}

export class ClientLoadTable {
  hasDroppedRows = false;
  #rows = new Map<string, ClientLoadRow>();
  /** Caches the most recently used row. Consecutive calls often come from one client, and then need no map lookup. */
  #lastUsedRow: ClientLoadRow | null = null;

  add(client: CallingClient, example: SampleCall, load: LoadFigures, times = 1): void {
    const row =
      this.#lastUsedRow !== null && isSameClient(this.#lastUsedRow, client)
        ? this.#lastUsedRow
        : this.#getOrCreateRow(client);
    this.#lastUsedRow = row;
    row.load.add(load, times);
    row.costLeadOverOtherMethods += (row.method === example.method ? times : -times) * load.cost;
    if (row.costLeadOverOtherMethods > 0) return;
    row.costLeadOverOtherMethods = -row.costLeadOverOtherMethods;
    row.method = example.method;
    row.key = truncateUserNameOrKey(example.key);
  }

  #getOrCreateRow(client: CallingClient): ClientLoadRow {
    const known = this.#rows.get(clientRowKey(client));
    if (known !== undefined) return known;
    if (this.#rows.size >= MAX_ROWS) this.shrink(MAX_ROWS / 2);
    const { address, port } = client;
    const user = copyString(truncateUserNameOrKey(client.user));
    const row = {
      address,
      port,
      user,
      load: new LoadCounters(),
      method: "",
      key: "",
      costLeadOverOtherMethods: 0,
    };
    this.#rows.set(clientRowKey(row), row);
    return row;
  }

  addAll(other: ClientLoadTable): void {
    for (const row of other.#rows.values()) this.add(row, row, row.load);
    this.hasDroppedRows ||= other.hasDroppedRows;
  }

  rows(): readonly ClientLoadRow[] {
    return [...this.#rows.values()];
  }

  shrink(count: number): void {
    if (this.#rows.size <= count) return;
    this.#rows = new Map(costliestRows(this.rows(), count).map((row) => [clientRowKey(row), row]));
    this.#lastUsedRow = null;
    this.hasDroppedRows = true;
  }
}

function isSameClient(one: CallingClient, other: CallingClient): boolean {
  return one.port === other.port && one.address === other.address && one.user === other.user;
}

function clientRowKey({ address, port, user }: CallingClient): string {
  return `${address} ${port} ${user.slice(0, MAX_USER_NAME_OR_KEY_BYTES)}`;
}

function truncateUserNameOrKey(text: ByteString): ByteString {
  return text.length <= MAX_USER_NAME_OR_KEY_BYTES
    ? text
    : copyString(text.slice(0, MAX_USER_NAME_OR_KEY_BYTES));
}
