/**
 * A client that watches a key or all keys. Its connection breaks again and again. Then it continues at another server, after
 * the last revision that it has got. Everything that it gets is compared with the committed log.
 */
import { keysWithPrefix, singleKey, type KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { ExpectedChanges } from "../checks/store-changes.ts";
import { check } from "../checks/violation.ts";
import type { SimCluster } from "./cluster.ts";
import { EtcdCall } from "./etcd-call.ts";
import { PROGRESS, watch, watchMessageOf, type WatchMessage } from "./etcd-messages.ts";
import type { SimServer } from "./server.ts";

/** How long a connection lasts, at most. Most are shorter. */
const MAX_CONNECTION_US = 1_000_000;
const MIN_CONNECTION_US = 50_000;
/** How often a client begins a new watch, instead of continuing the last one. */
const NEW_WATCHES = 0.1;

export class SimWatcher {
  readonly #id: number;
  readonly #cluster: SimCluster;
  /** Counts the connections. */
  #connections: number;
  /** The servers that the client uses while it must get every change; null: all servers, and it begins new watches, too. */
  reliableServers: readonly SimServer[] | null = null;
  #range: KeyRange;
  /** null: the client does not know yet where its watch begins. */
  #expected: ExpectedChanges | null = null;

  constructor(id: number, cluster: SimCluster) {
    this.#id = id;
    this.#cluster = cluster;
    this.#connections = cluster.random.int(0, cluster.servers.length - 1);
    this.#range = this.#pickRange();
    this.#connect();
  }

  /** Whether the client has got everything so far. */
  get isComplete(): boolean {
    return this.#expected?.isComplete ?? false;
  }

  #connect(): void {
    const { timeline, random } = this.#cluster;
    const { changes } = this.#cluster.checks.stateMachine;
    this.#connections += 1;
    const servers = this.reliableServers ?? this.#cluster.servers;
    const server = servers[this.#connections % servers.length] ?? this.#cluster.servers[0];
    if (this.reliableServers === null && random.chance(NEW_WATCHES)) {
      this.#range = this.#pickRange();
      const start = random.int(1, changes.revision);
      this.#expected = random.chance(0.5) ? null : changes.expect(this.#range, start);
    }
    this.#record("watches", { server: server.id, ...this.#range, from: this.#expected?.nextRevision });
    const call = this.#open(server);
    const lastsUs = random.skewed(MIN_CONNECTION_US, MAX_CONNECTION_US);
    // Without asking, the client would not notice a watch that falls silent: its next connection reads the history.
    for (const share of [0.2, 0.8]) timeline.schedule(share * lastsUs, () => call.send(PROGRESS));
    timeline.schedule(lastsUs, () => {
      call.close();
      this.#connect();
    });
  }

  #open(server: SimServer): EtcdCall {
    const startRevision = this.#expected?.nextRevision ?? 0;
    /** The setbacks of the call when the watch last had every change. */
    let inStepAt: number | null = null;
    return new EtcdCall(this.#cluster, server, watch(this.#range, startRevision), {
      isUnary: false,
      onSent: (response, { setbacks }) => {
        const message = watchMessageOf(response);
        if (message.kind === "progress" || (message.kind === "created" && startRevision === 0))
          inStepAt = setbacks;
        check("Watches", message.kind !== "cancelled" || inStepAt !== setbacks, () => {
          return `server ${server.id} ends a watch that had every change`;
        });
        return () => this.#receive(message);
      },
      onError: ({ message }) => this.#record("cannot watch", message),
    });
  }

  #receive(message: WatchMessage): void {
    switch (message.kind) {
      case "created":
        this.#expected ??= this.#cluster.checks.stateMachine.changes.expect(
          this.#range,
          message.revision + 1,
        );
        return;
      case "changed":
        this.#record("gets", message.changes.map(({ key, modRevision }) => `${key}@${modRevision}`).join());
        return this.#expected?.received(message.changes);
      case "progress":
        return this.#expected?.progressed(message.revision);
      case "cancelled":
        return this.#compacted(message.revision);
    }
  }

  #compacted(revision: Revision): void {
    const { changes } = this.#cluster.checks.stateMachine;
    const next = this.#expected?.nextRevision ?? Infinity;
    check("Watches", next < revision && revision <= changes.compactedRevision, () => {
      return `a watch from revision ${next} on is told that ${revision} was compacted; it is ${changes.compactedRevision}`;
    });
    this.#record("is told that its revision was compacted", { next, revision });
    this.#expected?.skipTo(revision);
  }

  #pickRange(): KeyRange {
    const { random, settings } = this.#cluster;
    return random.chance(0.5) ? keysWithPrefix("") : singleKey(`k${random.int(1, settings.keys)}`);
  }

  #record(what: string, detail: unknown): void {
    this.#cluster.record({ subject: `watcher ${this.#id}`, what, detail });
  }
}
