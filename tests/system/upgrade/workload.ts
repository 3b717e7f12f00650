/** A writer, a watcher and a lease at each member. All of them use one token, which the old release has issued. */
import assert from "node:assert/strict";
import { waitFor } from "../../harness/waiting.ts";
import { bytes, prefix, type Response } from "../../conformance/any-etcd/etcd-api.ts";
import { MEMBERS, type UpgradeOperator } from "./operator.ts";

const WRITES = "app/writes/";
const TTL_SECONDS = 15;
const PAUSE_MS = 20;
/** What clients may see of a restart: gRPC's "cancelled", "deadline exceeded" and "unavailable". */
const INTERRUPTION = /^(?:1|4|14) |the call has ended/;

export class Workload {
  readonly #cluster: UpgradeOperator;
  /** As `describe` shows them. */
  readonly #acknowledged: string[] = [];
  readonly #events = new Map<number, string[]>();
  readonly #successes = new Map<string, number>();
  readonly #errors = new Set<string>();
  readonly #writers: Promise<void>[] = [];
  #token = "";
  #attempts = 0;
  #isWriting = true;
  #isOver = false;

  constructor(cluster: UpgradeOperator) {
    this.#cluster = cluster;
  }

  async start(): Promise<void> {
    await this.#enableAuthentication();
    for (const n of MEMBERS) {
      const lease = await this.#hold(n, `app/held/${n}`, TTL_SECONDS);
      this.#writers.push(
        this.#repeat(
          `writes at m${n}`,
          () => this.write(n),
          () => this.#isWriting,
        ),
      );
      // The renewals go to all members, because a member can be down for longer than the lease lasts.
      for (const at of MEMBERS) void this.#repeat(`renewals at m${at}`, () => this.#renew(at, lease));
      this.#watch(n);
    }
  }

  /** Writes a new key, every other time in a transaction. Resolves to whether it was acknowledged. */
  async write(n: number): Promise<boolean> {
    const count = ++this.#attempts;
    const put = { key: bytes(`${WRITES}${count}`), value: bytes(`from m${n}`) };
    const [method, request] =
      count % 2 === 0 ? ["KV/Put", put] : ["KV/Txn", { success: [{ request_put: put }] }];
    try {
      const { header } = await this.#cluster.call(n, method, request, this.#token);
      this.#acknowledged.push(describe({ ...put, mod_revision: header.revision, version: "1" }));
      return true;
    } catch (error) {
      return this.#failed(error);
    }
  }

  /** Checks that every member serves writes, events and renewals now, and enforces rights. Also leaves leases that must expire. */
  async checkService(): Promise<void> {
    this.#successes.clear();
    for (const n of MEMBERS) {
      for (const [what, count] of Object.entries({ writes: 10, events: 10, renewals: 1 })) {
        await waitFor(`${what} at m${n}`, () => (this.#successes.get(`${what} at m${n}`) ?? 0) >= count);
      }
      const read = { key: bytes("secret"), serializable: true };
      await assert.rejects(this.#cluster.call(n, "KV/Range", read, this.#token), /permission denied/);
      await assert.rejects(this.#cluster.call(n, "KV/Range", read, ""), /user name is empty/);
      await this.#hold(n, `app/abandoned/${n}/${this.#attempts}`, 2);
    }
    assert.deepEqual([...this.#errors], []);
  }

  /** Ends the writes, and compares what the clients have seen with what each member holds. Resolves to a summary. */
  async verify(): Promise<string> {
    this.#isWriting = false;
    await Promise.all(this.#writers);
    const range = (n: number, keys: string): Promise<Response> =>
      this.#cluster.insist(n, "KV/Range", { ...prefix(keys), sort_target: "MOD", sort_order: "ASCEND" });
    await waitFor("abandoned leases expire", async () => (await range(0, "app/abandoned/")).count === "0");
    for (const [n, events] of this.#events) {
      const { kvs } = await range(n, WRITES);
      const stored = new Set(kvs.map(describe));
      assert.deepEqual(
        this.#acknowledged.filter((write) => !stored.has(write)),
        [],
        `m${n} has lost or repeated writes`,
      );
      await waitFor(`the last event at m${n}`, () => events.length >= stored.size);
      assert.deepEqual(events, [...stored], `the watch at m${n} did not get each write once and in order`);
      assert.equal((await range(n, "app/held/")).kvs.length, MEMBERS.length, "a renewed lease has ended");
      await this.#logIn(n, "app");
    }
    assert.deepEqual([...this.#errors], []);
    return `${this.#acknowledged.length} acknowledged writes are at every member and in every watch`;
  }

  async #enableAuthentication(): Promise<void> {
    const cluster = this.#cluster;
    for (const name of ["root", "app"]) {
      await cluster.api(0).call("Auth/UserAdd", { name, password: name });
      await cluster.api(0).call("Auth/RoleAdd", { name });
      await cluster.api(0).call("Auth/UserGrantRole", { user: name, role: name });
    }
    await cluster.insist(0, "Auth/RoleGrantPermission", {
      name: "app",
      perm: { permType: "READWRITE", ...prefix("app/") },
    });
    await cluster.api(0).call("Auth/AuthEnable");
    this.#token = await this.#logIn(0, "app");
    cluster.token = await this.#logIn(0, "root");
  }

  async #logIn(n: number, name: string): Promise<string> {
    return (await this.#cluster.insist(n, "Auth/Authenticate", { name, password: name })).token;
  }

  /** Puts a key with a new lease, and resolves to the lease's id. */
  #hold(n: number, key: string, ttlSeconds: number): Promise<string> {
    return waitFor(`a lease at m${n}`, async () => {
      const { ID: lease } = await this.#cluster.call(n, "Lease/LeaseGrant", { TTL: ttlSeconds }, this.#token);
      await this.#cluster.call(n, "KV/Put", { key: bytes(key), lease }, this.#token);
      return lease;
    });
  }

  async #renew(n: number, lease: string): Promise<boolean> {
    await Bun.sleep(10 * PAUSE_MS);
    const stream = this.#cluster.api(n).stream<Response>("Lease/LeaseKeepAlive", { token: this.#token });
    stream.send({ ID: lease });
    const { TTL } = await stream.next().finally(() => stream.cancel());
    assert.equal(Number(TTL), TTL_SECONDS, "a renewed lease has ended");
    return true;
  }

  /** Continues after the last event when the member is back, as etcd's clients do. */
  #watch(n: number): void {
    const events: string[] = [];
    this.#events.set(n, events);
    let revision = 1;
    void this.#repeat(`watches at m${n}`, async () => {
      const watch = this.#cluster.api(n).watch({ token: this.#token });
      watch.ask(WRITES, { ...prefix(WRITES), start_revision: revision + 1 });
      for (;;) {
        const response = await watch.stream.next();
        assert(!response.canceled, `a watch was canceled: ${response.cancel_reason}`);
        for (const { kv } of response.events) {
          events.push(describe(kv));
          revision = Number(kv.mod_revision);
          this.#succeeded(`events at m${n}`);
        }
      }
    });
  }

  async #repeat(
    what: string,
    step: () => Promise<boolean>,
    goesOn: () => boolean = () => true,
  ): Promise<void> {
    while (!this.#isOver && goesOn()) {
      if (await step().catch((error: unknown) => this.#failed(error))) this.#succeeded(what);
      await Bun.sleep(PAUSE_MS);
    }
  }

  #succeeded(what: string): void {
    this.#successes.set(what, (this.#successes.get(what) ?? 0) + 1);
  }

  #failed(error: unknown): false {
    if (!(error instanceof Error && INTERRUPTION.test(error.message))) this.#errors.add(String(error));
    return false;
  }

  [Symbol.dispose](): void {
    this.#isOver = true;
  }
}

function describe(kv: Pick<Response["kv"], "key" | "value" | "mod_revision" | "version">): string {
  return `${kv.key.toString()}=${kv.value.toString()} @${kv.mod_revision}, version ${kv.version}`;
}
