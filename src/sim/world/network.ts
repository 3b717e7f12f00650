import type { PeerReply, PeerRequest } from "../../engine/node/peer-message.ts";
import type { Transport } from "../../engine/node/transport.ts";
import { findMemberById, type Configuration } from "../../engine/raft/configuration.ts";
import { entryByteLength, type Member, type MemberId } from "../../engine/raft/entry.ts";
import type { ForwardHandler } from "../../routing/forward-handler.ts";
import type { SimEnvironment } from "../environment.ts";
import type { NetworkSettings } from "../settings.ts";
import { SimIdleConnections } from "./held-connections.ts";
import type { SimProcess } from "./process.ts";

/**
 * The RPC timeouts are the same as in production, except that snapshot chunks time out sooner. Unlike TCP, this network
 * never retransmits a lost chunk, so waiting longer would only delay the retry.
 */
const REQUEST_VOTE_TIMEOUT_MS = 300;
const APPEND_ENTRIES_TIMEOUT_MS = 1000;
const TIMEOUT_NOW_TIMEOUT_MS = 300;
const READ_INDEX_TIMEOUT_MS = 500;
const SNAPSHOT_CHUNK_TIMEOUT_MS = 500;
/**
 * The last chunk of a snapshot has a longer timeout, because the receiver verifies and installs the whole snapshot
 * before it replies.
 */
const LAST_SNAPSHOT_CHUNK_TIMEOUT_MS = 2000;

/** The longest delay between the end of a partition and the delivery of the messages that it delayed. */
const MAX_DELIVERY_DELAY_AFTER_HEAL_US = 1_000_000;

/** A running server, as the network sees it. */
export interface PeerEndpoint {
  readonly process: SimProcess;
  readonly forwardHandler?: ForwardHandler | undefined;
  /** Handles a request, and calls `reply` at most once. A null reply means that the request is refused. */
  handleRequest(request: PeerRequest, reply: (reply: PeerReply | null) => void): void;
}

/** The network between servers, and between clients and servers. It loses, duplicates, delays and reorders messages. */
export class SimNetwork {
  readonly #environment: Pick<SimEnvironment, "timeline" | "random" | "faultCounter" | "recordTraceEvent">;
  readonly endpointOf: (id: MemberId) => PeerEndpoint | null;
  /** Links that are cut, as "from>to". */
  #cutLinks = new Set<string>();
  /** The servers that accept no incoming connections. Their outgoing calls still work. */
  readonly #serversWithBlockedPort = new Set<MemberId>();
  /** The servers whose non-empty AppendEntries are dropped. This simulates a network path that loses large packets. */
  readonly #serversUnableToSendEntries = new Set<MemberId>();
  /** The throttled servers, with the bytes per second at which they can send entries to each peer. */
  readonly #maxBytesPerSecondBySender = new Map<MemberId, number>();
  /** The time until which each throttled link is busy, by "from>to". */
  readonly #busyUntilUsByLink = new Map<string, number>();
  /** The name of each link in the trace, by sender and receiver. */
  readonly #linkNames: string[][] = [];
  /** The deliveries of messages that a partition has delayed. `heal` schedules them. */
  #delayedDeliveries: (() => void)[] = [];
  /** The number of messages that a partition has delayed and that have not arrived yet. */
  #partitionDelayedMessageCount = 0;
  settings: NetworkSettings;
  readonly idleConnections: SimIdleConnections;

  /** `endpointOf` returns a server's endpoint, or null if the server is not running. */
  constructor(
    environment: Pick<SimEnvironment, "timeline" | "random" | "faultCounter" | "recordTraceEvent">,
    settings: NetworkSettings,
    endpointOf: (id: MemberId) => PeerEndpoint | null,
  ) {
    this.#environment = environment;
    this.settings = settings;
    this.endpointOf = endpointOf;
    this.idleConnections = new SimIdleConnections(environment, {
      isRunning: (id) => endpointOf(id) !== null,
      isLinkUp: (from, to) => this.isLinkUp(from, to),
      randomLatencyUs: () => this.#randomLatencyUs(),
    });
  }

  /**
   * Cuts a link in one direction until `heal` is called. Its messages, including those already in flight, are either
   * dropped or delayed until then.
   */
  cut(from: MemberId, to: MemberId): void {
    this.#cutLinks.add(`${from}>${to}`);
    this.idleConnections.maybeRefuseConnectionsOnLink(from, to);
  }

  /** Cuts the links between a server and each of the others, in both directions. */
  cutBothWays({ id }: { readonly id: MemberId }, others: readonly { readonly id: MemberId }[]): void {
    for (const other of others) {
      this.cut(id, other.id);
      this.cut(other.id, id);
    }
  }

  /** Drops the calls of other servers to server `id` until `heal`. */
  blockPort(id: MemberId): void {
    this.#serversWithBlockedPort.add(id);
  }

  acceptsCalls(id: MemberId): boolean {
    return !this.#serversWithBlockedPort.has(id);
  }

  /** Drops every non-empty AppendEntries that server `id` sends, until `heal` is called. */
  dropNonEmptyAppendsSentBy(id: MemberId): void {
    this.#serversUnableToSendEntries.add(id);
  }

  /** Throttles the entries that server `id` sends, until `heal`. Other messages overtake them, as with the real transport. */
  throttle(id: MemberId, bytesPerSecond: number): void {
    this.#maxBytesPerSecondBySender.set(id, bytesPerSecond);
  }

  /** Whether a throttled link is still carrying entries. */
  get hasBusyThrottledLink(): boolean {
    return this.#busyUntilUsByLink.values().some((untilUs) => untilUs > this.#environment.timeline.nowUs);
  }

  /** Repairs all links. The messages that were held back arrive soon, as when TCP sends them again. */
  heal(): void {
    const { timeline, random } = this.#environment;
    const held = this.#delayedDeliveries;
    this.#cutLinks = new Set();
    this.#serversWithBlockedPort.clear();
    this.#serversUnableToSendEntries.clear();
    this.#maxBytesPerSecondBySender.clear();
    this.#busyUntilUsByLink.clear();
    this.#delayedDeliveries = [];
    this.idleConnections.heal();
    for (const arrive of held) timeline.schedule(random.int(1, MAX_DELIVERY_DELAY_AFTER_HEAL_US), arrive);
  }

  /** Whether any message that a partition has delayed has yet to arrive. */
  get hasMessagesDelayedByPartition(): boolean {
    return this.#partitionDelayedMessageCount > 0;
  }

  /** Returns whether messages from one server reach the other. */
  isLinkUp(from: MemberId, to: MemberId): boolean {
    return this.#cutLinks.size === 0 || !this.#cutLinks.has(`${from}>${to}`);
  }

  /** Returns the transport of server `from`. The transport works only as long as `process` is alive. */
  createTransport(from: MemberId, process: SimProcess): Transport {
    let peers: Configuration = [];
    this.idleConnections.onProcessStarted(from);
    return {
      connectToDetectPeerExit: (to, onEnd) => this.idleConnections.open(from, process, to, onEnd),
      send: (to, request, settle) => {
        const peer = findMemberById(peers, to);
        if (peer === null || !hasValidAddress(peer)) return process.scheduleIoCallback(0, () => settle(null));
        const transferUs = this.#reserveBandwidthAndGetDelayUs(from, to, request);
        // Start the request's timeout only after its last byte is sent, because the real transport times out only on a
        // lack of progress.
        if (transferUs === 0) this.#call(from, process, to, request, settle);
        else process.scheduleIoCallback(transferUs, () => this.#call(from, process, to, request, settle));
      },
      msSinceUploadProgress: (to) => {
        const untilUs = this.#busyUntilUsByLink.get(`${from}>${to}`);
        return untilUs === undefined ? null : Math.max(0, this.#environment.timeline.nowUs - untilUs) / 1000;
      },
      setPeers: (configuration) => {
        peers = configuration;
      },
      close: () => {},
    };
  }

  /**
   * Queues a request on a throttled link, and returns the microseconds until it has been transmitted. Returns 0 if the
   * link is not throttled or the request has no entries.
   */
  #reserveBandwidthAndGetDelayUs(from: MemberId, to: MemberId, request: PeerRequest): number {
    const bytesPerSecond = this.#maxBytesPerSecondBySender.get(from);
    if (bytesPerSecond === undefined || request.kind !== "appendEntries" || request.entries.length === 0)
      return 0;
    const { nowUs } = this.#environment.timeline;
    const bytes = request.entries.reduce((sum, entry) => sum + entryByteLength(entry), 0);
    const link = `${from}>${to}`;
    const untilUs =
      Math.max(nowUs, this.#busyUntilUsByLink.get(link) ?? 0) + Math.ceil((1e6 * bytes) / bytesPerSecond);
    this.#busyUntilUsByLink.set(link, untilUs);
    return untilUs - nowUs;
  }

  #call(
    from: MemberId,
    process: SimProcess,
    to: MemberId,
    request: PeerRequest,
    settle: (reply: PeerReply | null) => void,
  ): void {
    let settled = false;
    const settleOnce = (reply: PeerReply | null): void => {
      if (settled) return;
      settled = true;
      timeout.cancel();
      settle(reply);
    };
    const timeout = process.setTimer(peerRequestTimeoutMs(request), () => settleOnce(null));
    const hasEntries = request.kind === "appendEntries" && request.entries.length > 0;
    if (!this.acceptsCalls(to) || (hasEntries && this.#serversUnableToSendEntries.has(from))) {
      this.#trace(from, to, request, "is lost");
      return;
    }
    this.send(from, to, request, () => {
      const endpoint = this.endpointOf(to);
      if (endpoint === null) {
        // No process listens there, so the machine refuses the connection.
        this.send(to, from, null, () => process.scheduleIoCallback(0, () => settleOnce(null)));
        return;
      }
      endpoint.process.scheduleIoCallback(0, () =>
        endpoint.handleRequest(request, (reply) =>
          this.send(to, from, reply, () => process.scheduleIoCallback(0, () => settleOnce(reply))),
        ),
      );
    });
  }

  /** Sends a message from one server to another. `arrive` is called once, twice or never. */
  send(from: MemberId, to: MemberId, message: PeerRequest | PeerReply | null, arrive: () => void): void {
    const { random, faultCounter, timeline } = this.#environment;
    if (random.chance(this.settings.loss)) {
      faultCounter.increment("messageLost");
      this.#trace(from, to, message, "is lost");
      return;
    }
    const isDuplicated = random.chance(this.settings.duplication);
    if (isDuplicated) faultCounter.increment("messageDuplicated");
    for (let copy = 0; copy < (isDuplicated ? 2 : 1); copy += 1) {
      const latencyUs = this.#randomLatencyUs();
      timeline.schedule(latencyUs, () => {
        const connected = this.isLinkUp(from, to);
        const isHeld = !connected && random.chance(this.settings.holdBack);
        const what = connected ? "arrives" : isHeld ? "is held back" : "link is cut";
        this.#trace(from, to, message, what, latencyUs);
        if (connected) arrive();
        else if (isHeld) this.#delayUntilHealed(from, to, message, arrive);
      });
    }
  }

  /** Delays a message until its link is healed. By then its sender may have timed out or crashed. */
  #delayUntilHealed(
    from: MemberId,
    to: MemberId,
    message: PeerRequest | PeerReply | null,
    arrive: () => void,
  ): void {
    this.#partitionDelayedMessageCount += 1;
    const arriveLate = (): void => {
      if (!this.isLinkUp(from, to)) {
        this.#delayedDeliveries.push(arriveLate);
        return;
      }
      this.#partitionDelayedMessageCount -= 1;
      this.#environment.faultCounter.increment("messageLate");
      this.#trace(from, to, message, "arrives late");
      arrive();
    };
    this.#delayedDeliveries.push(arriveLate);
  }

  /** Sends a message between a client and a server. These links are never cut. */
  sendOnClientLink(arrive: () => void): void {
    const { random, timeline } = this.#environment;
    if (random.chance(this.settings.loss)) return;
    timeline.schedule(this.#randomLatencyUs(), arrive);
  }

  #randomLatencyUs(): number {
    const { random, faultCounter } = this.#environment;
    const { latencyMinUs, latencyMaxUs, delay, delayMaxUs } = this.settings;
    if (random.chance(delay)) {
      faultCounter.increment("messageDelayed");
      return random.int(latencyMaxUs, latencyMaxUs + delayMaxUs);
    }
    return random.intSkewedToMin(latencyMinUs, latencyMaxUs);
  }

  #trace(
    from: MemberId,
    to: MemberId,
    message: PeerRequest | PeerReply | null,
    what: string,
    latencyUs = 0,
  ): void {
    if (message === null) return;
    const subject = ((this.#linkNames[from] ??= [])[to] ??= `${from} -> ${to}`);
    this.#environment.recordTraceEvent({ subject, what, message, latencyUs });
  }
}

/** Returns the address of a server that is added after the bootstrap. Bootstrap members have an empty address. */
export function addressOfNonBootstrapMember(id: MemberId): string {
  return `spare-${id}:9001`;
}

/** Returns whether the member can be reached at its configured address in the simulated network. */
function hasValidAddress({ id, address }: Member): boolean {
  return address === "" || address === addressOfNonBootstrapMember(id);
}

function peerRequestTimeoutMs(request: PeerRequest): number {
  switch (request.kind) {
    case "timeoutNow":
      return TIMEOUT_NOW_TIMEOUT_MS;
    case "readIndex":
      return READ_INDEX_TIMEOUT_MS;
    case "requestVote":
      return REQUEST_VOTE_TIMEOUT_MS;
    case "appendEntries":
    case "hashState":
    case "fetchValues":
    case "versions":
      return APPEND_ENTRIES_TIMEOUT_MS;
    case "snapshotChunk": {
      const { offset, data, info } = request;
      return offset + data.length === info.totalBytes
        ? LAST_SNAPSHOT_CHUNK_TIMEOUT_MS
        : SNAPSHOT_CHUNK_TIMEOUT_MS;
    }
  }
}
