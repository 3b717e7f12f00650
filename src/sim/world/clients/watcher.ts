/**
 * A client with a few random watches. It repeatedly drops its connection, and resumes each watch at another server
 * after the last revision received. It also stops reading or cancels a watch at random.
 */
import { isEmptyRange, singleKeyRange } from "../../../engine/kv/key-range.ts";
import { WatchEventChecker } from "../../checks/expected-events.ts";
import { range, type SimCluster } from "../cluster.ts";
import { RandomOperations } from "./random-operations.ts";
import { SimServer } from "../server.ts";
import { WatchConnection, type ClientWatch } from "./watch-connection.ts";
import { WATCH_PROGRESS_REQUEST, type SimWatchOptions } from "./watch-messages.ts";
import type { SimEndpoint } from "./etcd-call.ts";

const MAX_CONNECTION_LIFETIME_US = 2_000_000;
const MIN_CONNECTION_LIFETIME_US = 100_000;
/** How long the client waits for the next fragment before it closes the connection. */
const FRAGMENT_TIMEOUT_US = 250_000;
const MAX_WATCHES = 4;
/** The probability that a watch is replaced by a new one at a reconnect, instead of being resumed. */
const NEW_WATCH_CHANCE = 0.1;
/**
 * The probability of each disruptive action per connection. The actions are pausing reads, cancelling a watch, and
 * requesting an invalid watch.
 */
const WATCH_DISRUPTION_CHANCE = 0.25;

export class SimWatcher {
  readonly #id: number;
  readonly #cluster: SimCluster;
  readonly #randomOperations: RandomOperations;
  /** Increases with each connection, to select the servers in round-robin order. */
  #serverRotationIndex: number;
  /**
   * Null during the random workload. Set it when the client must receive all outstanding events. From then on, the
   * client connects only to these servers, and no longer pauses, cancels or replaces its watches.
   */
  serversToCatchUpFrom: readonly SimServer[] | null = null;
  #watches: readonly ClientWatch[];

  readonly #endpoints: readonly SimEndpoint[];
  #connection: WatchConnection | null = null;
  #isStopped = false;

  constructor(
    id: number,
    cluster: SimCluster,
    endpoints: readonly SimEndpoint[] = [...cluster.servers, ...cluster.frontends, ...cluster.frontends],
    watches: number = cluster.random.int(1, MAX_WATCHES),
  ) {
    this.#endpoints = endpoints;
    this.#id = id;
    this.#cluster = cluster;
    this.#randomOperations = new RandomOperations(cluster);
    this.#serverRotationIndex = cluster.random.int(0, cluster.servers.length - 1);
    this.#watches = range(watches).map(() => this.#newWatch());
    this.connect();
  }

  /** Whether every watch has received all events committed so far. */
  get hasReceivedAllEvents(): boolean {
    return this.#watches.every(({ eventChecker }) => eventChecker?.hasReceivedAllEvents ?? false);
  }

  /** Stops reconnecting once the current connection ends. */
  stop(): void {
    this.#isStopped = true;
  }

  /** Closes the connection. The watches resume at the next `connect`. */
  disconnect(): void {
    this.#connection?.call.close();
    this.#connection = null;
  }

  connect(): void {
    const { timeline, random } = this.#cluster;
    this.#serverRotationIndex += 1;
    const isFree = this.serversToCatchUpFrom === null;
    const servers = this.serversToCatchUpFrom ?? this.#endpoints;
    const server = servers[this.#serverRotationIndex % servers.length] ?? this.#cluster.servers[0];
    this.#watches = this.#watches.map((watch) =>
      isFree && random.chance(NEW_WATCH_CHANCE) ? this.#newWatch() : watch,
    );
    const [first = this.#newWatch(), ...others] = random.shuffle(this.#watches);
    const connection = new WatchConnection(this.#cluster, server, first, (what, detail) =>
      this.#cluster.recordTraceEvent({
        subject: `watcher ${this.#id}`,
        what: `${what} at ${server.name}`,
        detail,
      }),
    );
    this.#connection = connection;
    const { call } = connection;
    // A stream at a frontend lasts longer, so that it often lives through a failover.
    const lastsUs = random[server instanceof SimServer ? "intSkewedToMin" : "int"](
      MIN_CONNECTION_LIFETIME_US,
      MAX_CONNECTION_LIFETIME_US,
    );
    const sometime = (action: () => void): void => timeline.schedule(random.int(0, lastsUs), action);
    for (const watch of others)
      timeline.schedule(random.intSkewedToMin(0, lastsUs), () => connection.add(watch));
    // Request progress notifications. Each one claims that all events up to its revision were sent, so the client can
    // detect dropped events. Without notifications, the next reconnect would replay those events and hide the bug.
    for (const share of [0.2, 0.8])
      timeline.schedule(share * lastsUs, () => call.send(WATCH_PROGRESS_REQUEST));
    if (isFree && random.chance(WATCH_DISRUPTION_CHANCE))
      sometime(() => call.pauseReading(random.int(1, lastsUs / 2)));
    if (isFree && random.chance(WATCH_DISRUPTION_CHANCE)) sometime(() => connection.cancelRandomWatch());
    if (random.chance(WATCH_DISRUPTION_CHANCE))
      sometime(() => connection.requestInvalidWatch(this.#randomWatchOptions()));
    timeline.schedule(lastsUs, () => this.#closeAndReconnect(connection, 0));
  }

  /**
   * Closes the connection and reconnects. A client that is catching up keeps the connection for as long as fragments of
   * a response keep arriving, because a reconnect would restart that response from its first fragment.
   */
  #closeAndReconnect(connection: WatchConnection, fragmentedBefore: number): void {
    if (connection !== this.#connection) return;
    const { bufferedEventCount } = connection;
    if (this.serversToCatchUpFrom !== null && bufferedEventCount > fragmentedBefore) {
      this.#cluster.timeline.schedule(FRAGMENT_TIMEOUT_US, () =>
        this.#closeAndReconnect(connection, bufferedEventCount),
      );
      return;
    }
    this.disconnect();
    if (!this.#isStopped) this.connect();
  }

  /** Returns a random watch that starts now, in the past, or in the near future. */
  #newWatch(): ClientWatch {
    const { random, checks } = this.#cluster;
    const { model } = checks.stateMachineChecker;
    const options = this.#randomWatchOptions();
    if (isEmptyRange(options.range)) return this.#newWatch();
    const start = random.pick([
      0,
      0,
      random.int(1, model.revision),
      this.#randomOperations.randomRevision(),
      model.revision + random.int(1, 4),
    ]);
    return { options, eventChecker: start === 0 ? null : new WatchEventChecker(model, options, start) };
  }

  #randomWatchOptions(): SimWatchOptions {
    const { random, settings } = this.#cluster;
    const key = singleKeyRange(`k${random.int(1, settings.keys)}`);
    const some = this.#randomOperations.randomKeyRange();
    return {
      range: random.pick([{ start: "\0", end: null }, { start: "\0", end: null }, key, some, some]),
      wantsPuts: random.chance(0.85),
      wantsDeletions: random.chance(0.85),
      wantsFormer: random.chance(0.5),
      wantsProgress: random.chance(0.3),
      mayBeSplit: random.chance(0.5),
    };
  }
}
