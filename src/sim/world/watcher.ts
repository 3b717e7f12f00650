/**
 * A client that watches a key or all keys. Its connection breaks again and again. Then it continues at another server, after
 * the last revision that it has got. Everything that it gets is compared with the committed log.
 */
import { isInRange, keysWithPrefix, singleKey, type KeyRange } from "../../engine/kv/key-range.ts";
import type { KeyVersion, Revision } from "../../engine/kv/key-version.ts";
import { RangeWatch, type WatchReceiver } from "../../engine/watch/range-watch.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import type { ExpectedChanges } from "../checks/store-changes.ts";
import { check } from "../checks/violation.ts";
import type { SimCluster } from "./cluster.ts";
import type { RunningServer, SimServer } from "./server.ts";

/** How long a connection lasts, at most. Most are shorter. */
const MAX_CONNECTION_US = 1_000_000;
const MIN_CONNECTION_US = 50_000;
/** How often a client begins a new watch, instead of continuing the last one. */
const NEW_WATCHES = 0.1;
/** A server waits for its client when this many messages are on their way. */
const MAX_UNREAD = 2;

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
    const { timeline, random, network } = this.#cluster;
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
    const connection = new Connection(this.#cluster, server, this.#range, {
      startRevision: this.#expected?.nextRevision ?? 0,
      created: (revision) => {
        this.#expected ??= changes.expect(this.#range, revision);
      },
      changed: (received) => {
        this.#record("gets", received.map(({ key, modRevision }) => `${key}@${modRevision}`).join());
        this.#expected?.received(received);
      },
      compacted: (revision) => this.#compacted(revision),
    });
    network.sendForClient(() => connection.open());
    timeline.schedule(random.skewed(MIN_CONNECTION_US, MAX_CONNECTION_US), () => {
      connection.close();
      this.#connect();
    });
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

/** What a client does with the messages of a watch. */
interface WatchClient {
  /** 0: from now on. */
  readonly startRevision: Revision;
  readonly created: (firstRevision: Revision) => void;
  readonly changed: (changes: readonly KeyVersion[]) => void;
  readonly compacted: (revision: Revision) => void;
}

/** One watch at one server. Messages arrive in order until the connection breaks. */
class Connection implements WatchReceiver {
  readonly #cluster: SimCluster;
  readonly #server: SimServer;
  readonly #range: KeyRange;
  readonly #client: WatchClient;
  #isOpen = true;
  /** Messages on their way to the client. */
  readonly #unread: (() => void)[] = [];
  #wake = (): void => {};
  #sentRevision: Revision = 0;
  /** The store of which the client has every change; null: it may miss some. A snapshot from the leader is another store. */
  #knownStore: WatchHub["store"] | null = null;

  constructor(cluster: SimCluster, server: SimServer, range: KeyRange, client: WatchClient) {
    this.#cluster = cluster;
    this.#server = server;
    this.#range = range;
    this.#client = client;
  }

  /** The request has reached the server. */
  open(): void {
    const { state } = this.#server;
    if (state.kind === "running") state.process.input(0, () => this.#watch(state));
  }

  /** The client gives up the connection. */
  close(): void {
    this.#isOpen = false;
  }

  #watch({ hub, process }: RunningServer): void {
    const { startRevision, created } = this.#client;
    const firstRevision = startRevision === 0 ? hub.revision + 1 : startRevision;
    const watch = new RangeWatch(hub, this.#range, startRevision, this);
    this.#send(() => created(firstRevision));
    watch.start();
    // The server notices later that the client is gone.
    process.setTimer(MAX_CONNECTION_US / 1000, () => {
      if (watch.knows(hub.revision)) this.#checkAllSent(hub, firstRevision);
      watch.close();
    });
  }

  /** The client would not notice a watch that falls silent: its next connection reads the missing changes from the history. */
  #checkAllSent({ store }: WatchHub, firstRevision: Revision): void {
    const from = Math.max(firstRevision, this.#sentRevision + 1, store.compactedRevision);
    for (const { key, modRevision } of store.changesOf(this.#range, from)) {
      check("Watches", !isInRange(key, this.#range), () => {
        return `server ${this.#server.id} has not sent ${key}@${modRevision} to a watch that has caught up`;
      });
    }
  }

  get isDrained(): boolean {
    return this.#unread.length <= MAX_UNREAD;
  }

  /** The watch is behind, because its client reads slowly or there is much to send. */
  whenDrained(action: () => void): void {
    this.#knownStore = null;
    const { state } = this.#server;
    if (state.kind !== "running") return;
    const wake = (): void => state.process.input(0, action);
    if (this.isDrained) wake();
    else this.#wake = wake;
  }

  send(changes: readonly KeyVersion[]): void {
    this.#sentRevision = changes.at(-1)?.modRevision ?? this.#sentRevision;
    this.#send(() => this.#client.changed(changes));
  }

  caughtUp(): void {
    this.#knownStore = this.#store;
  }

  compacted(revision: Revision): void {
    check("Watches", this.#knownStore !== this.#store, () => {
      return `server ${this.#server.id} ends a watch that had every change, because ${revision} was compacted`;
    });
    this.#send(() => this.#client.compacted(revision));
  }

  get #store(): WatchHub["store"] | null {
    const { state } = this.#server;
    return state.kind === "running" ? state.hub.store : null;
  }

  #send(message: () => void): void {
    this.#unread.push(message);
    this.#cluster.network.sendForClient(() => {
      const first = this.#unread.shift();
      if (this.#isOpen) first?.();
      if (!this.isDrained) return;
      this.#wake();
      this.#wake = () => {};
    });
  }
}
