import assert from "node:assert/strict";
import { bytes, type Response } from "../../conformance/any-etcd/etcd-api.ts";
import type { UpgradeOperator } from "./operator.ts";

const KEY = bytes("history");
const at = (revision: number | string): object => ({ key: KEY, revision, serializable: true });

/** Versions of one key, which a member that is down can get only from a snapshot. */
export class KeyHistory {
  readonly #cluster: UpgradeOperator;
  /** null: the key was deleted. */
  readonly #versions: { readonly revision: string; readonly value: string | null }[] = [];

  constructor(cluster: UpgradeOperator) {
    this.#cluster = cluster;
  }

  /** Overwrites, deletes and creates the key at member `n`. */
  async extend(n: number): Promise<void> {
    for (const text of ["a", "b", null, "c"]) {
      const value = text && `${text}${this.#versions.length}`.repeat(2000);
      const { header } = await (value === null
        ? this.#cluster.insist(n, "KV/DeleteRange", { key: KEY })
        : this.#cluster.insist(n, "KV/Put", { key: KEY, value: bytes(value) }));
      this.#versions.push({ revision: header.revision, value });
    }
  }

  /** Compacts the oldest version away. */
  async compact(n: number): Promise<void> {
    this.#versions.shift();
    await this.#cluster.insist(n, "KV/Compact", { revision: this.#versions[0]?.revision });
  }

  /** Checks that member `n` has each version in its own store, and none before them. */
  async check(n: number): Promise<void> {
    for (const { revision, value } of this.#versions) {
      const { kvs }: Response = await this.#cluster.insist(n, "KV/Range", at(revision));
      assert.equal(kvs[0]?.value.toString() ?? null, value, `m${n} at revision ${revision}`);
    }
    const before = Number(this.#versions[0]?.revision) - 1;
    await assert.rejects(this.#cluster.call(n, "KV/Range", at(before)), /compacted/);
  }
}
