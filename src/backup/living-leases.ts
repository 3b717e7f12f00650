/** Finds the keys that an import must not write, because a process holds them with a lease. */
import type { ByteString } from "../base/byte-string.ts";
import { RaftKvError } from "../base/errors.ts";
import type { EtcdClient } from "../client/commands/etcd-client.ts";
import { DEFAULT_MAX_TXN_OPS } from "../engine/kv/commands/admission.ts";
import type { LeaseId } from "../engine/kv/key-version.ts";
import { readAndMapCurrentKeys, splitInHalf } from "./plan/guarded-writes.ts";
import { hasLease } from "./plan/planned-write.ts";
import type { ImportLine } from "./records.ts";
import { keyToBuffer, mayBeSizeLimitError } from "./undo/cluster-history-source.ts";

export class LivingLeases {
  /** The keys that were found with the lease of another client. */
  readonly heldKeys = new Set<ByteString>();
  /** The leases that the import itself has granted. A later line may replace their keys. */
  readonly ownLeases = new Set<LeaseId>();
  /** Whether the user may not read some of the keys. An import needs only the permission to write. */
  hasUncheckedKeys = false;
  readonly #etcd: Pick<EtcdClient, "call">;

  constructor(etcd: Pick<EtcdClient, "call">) {
    this.#etcd = etcd;
  }

  /** Resolves to the lines whose keys no other client holds now. Rejects with RaftKvError. */
  async withoutHeldKeys(lines: readonly ImportLine[]): Promise<readonly ImportLine[]> {
    await this.#lookUp(lines);
    return lines.filter(({ key }) => !this.heldKeys.has(key));
  }

  async #lookUp(lines: readonly ImportLine[]): Promise<void> {
    if (lines.length <= DEFAULT_MAX_TXN_OPS) {
      try {
        return await this.#lookUpInOneTransaction(lines);
      } catch (error) {
        if (error instanceof RaftKvError && error.code === "permissionDenied") {
          this.hasUncheckedKeys = true;
          return;
        }
        if (!mayBeSizeLimitError(error) || lines.length === 1) throw error;
      }
    }
    await Promise.all(splitInHalf(lines).map((half) => this.#lookUp(half)));
  }

  async #lookUpInOneTransaction(lines: readonly ImportLine[]): Promise<void> {
    // Conditions transfer no values. A range with keys_only would not either, but etcd 3.7 then omits the leases.
    const compare = lines.map(({ key }) => ({ key: keyToBuffer(key), target: "LEASE" as const, lease: 0 }));
    if ((await this.#etcd.call("KV/Txn", { compare })).succeeded) return;
    await readAndMapCurrentKeys(this.#etcd, lines, ({ key }, present) => {
      if (present !== null && hasLease(present) && !this.ownLeases.has(present.lease)) this.heldKeys.add(key);
    });
  }
}
