import type { PeerReply, PeerRequest } from "../../engine/node/peer-message.ts";
import type { Transport } from "../../engine/node/transport.ts";
import { entryByteLength, type MemberId } from "../../engine/raft/entry.ts";
import { VOTE_TIMEOUT_MS } from "../../net/peer-transport.ts";
import type {
  ForwardReply,
  LeaderLink,
  NoReplyCause,
  ReplyToLeaderOnlyRequest,
} from "../../routing/writes/leader-link.ts";
import type { SimEnvironment } from "../environment.ts";
import type { NetworkSettings } from "../settings.ts";
import type { SimSocket } from "./os/socket.ts";
import { PEER_PORT } from "./os/system.ts";
import { TcpNetwork } from "./os/tcp-network.ts";
import type { SimProcess } from "./process.ts";

/**
 * The RPC timeouts are the same as in production, except that ReadIndex and snapshot chunks time out sooner. Unlike TCP,
 * this network never retransmits a lost message, so waiting longer would only delay the retry.
 */
const PRE_VOTE_TIMEOUT_MS = 300;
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

/**
 * The timeout of a forwarded request. It is far shorter than in production, where TCP retransmits lost packets. On this
 * network a lost message never arrives, so waiting longer would only delay the retry.
 */
export const FORWARD_TO_LEADER_TIMEOUT_MS = 500;

/** The latency of TCP between two members. Their messages get their latency before that, so that they can overtake. */
const TCP_LATENCY_BETWEEN_MEMBERS_US = 10;
/** The probability that a cut link rejects connections instead of dropping packets silently, and so looks like a crash. */
const FIREWALL_REJECT_CHANCE = 0.5;
/**
 * On a connection of a client or a frontend, one bad packet delays all later ones. So the probabilities of the settings
 * are divided by this number.
 */
const PACKETS_PER_FAULT_OF_CLIENT_CONNECTION = 30;
const MAX_CONNECTION_STALL_US = 3_000_000;
/** Multiplied by `lateCalls`, the probability that a member gives up a request to the leader that still arrives. */
const ABANDONED_FORWARD_SHARE = 0.25;

/**
 * The network of a cluster. All processes talk over simulated TCP. TCP never loses, repeats or reorders single messages,
 * so wrappers of each member's `Transport` and `LeaderLink` do that.
 */
export class SimNetwork {
  readonly tcp: TcpNetwork;
  /** The machines without power, which send and receive nothing. */
  readonly poweredOffHosts: Set<string> = new Set();
  readonly #environment: SimEnvironment;
  /** The cut links that reject connections, as "host>host". */
  readonly #rejectingLinks = new Set<string>();
  #connectionsStallUntilUs = 0;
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

  constructor(environment: SimEnvironment, settings: NetworkSettings) {
    this.#environment = environment;
    this.settings = settings;
    this.tcp = new TcpNetwork(environment, (from, to) => this.#dropsPackets(from, to));
    this.tcp.rejectsConnections = (from, to) => this.#rejectingLinks.has(`${from}>${to}`);
    this.tcp.latencyUs = (sender) => this.#packetLatencyUs(sender);
  }

  /** A link that is cut in one direction only loses messages. TCP would stop in both directions, and hide that case. */
  #dropsPackets(from: string, to: string): boolean {
    if (this.poweredOffHosts.has(from) || this.poweredOffHosts.has(to)) return true;
    if (this.#cutLinks.size === 0 || !isHostOfServer(from) || !isHostOfServer(to)) return false;
    const [a, b] = [Number(from.slice(1)), Number(to.slice(1))];
    return !this.isLinkUp(a, b) && !this.isLinkUp(b, a);
  }

  /** Returns a packet's latency. On the connections of clients and frontends, it also injects stalls and resets. */
  #packetLatencyUs(sender: SimSocket): number {
    if (isHostOfServer(sender.process.host) && isHostOfServer(sender.peer.process.host))
      return TCP_LATENCY_BETWEEN_MEMBERS_US;
    const { random, timeline } = this.#environment;
    const { latencyMinUs, latencyMaxUs, loss, delay, delayMaxUs, lateCalls } = this.settings;
    if (!random.chance(1 / PACKETS_PER_FAULT_OF_CLIENT_CONNECTION))
      return random.intSkewedToMin(latencyMinUs, latencyMaxUs);
    if (random.chance(loss)) timeline.schedule(0, () => sender.terminate());
    const mayStall = isHostOfServer(sender.peer.process.host) && random.chance(lateCalls / 10);
    const maxDelayUs = mayStall ? MAX_CONNECTION_STALL_US : random.chance(delay) ? delayMaxUs : 0;
    const latencyUs = random.int(latencyMinUs, latencyMaxUs + maxDelayUs);
    if (maxDelayUs > 0)
      this.#connectionsStallUntilUs = Math.max(this.#connectionsStallUntilUs, timeline.nowUs + latencyUs);
    return latencyUs;
  }

  /**
   * Cuts a link in one direction until `heal` is called. Its messages, including those already in flight, are either
   * dropped or delayed until then.
   */
  cut(from: MemberId, to: MemberId): void {
    this.#cutLinks.add(`${from}>${to}`);
    if (from === to || this.isLinkUp(to, from) || !this.#environment.random.chance(FIREWALL_REJECT_CHANCE))
      return;
    const [a, b] = [hostOfServer(from), hostOfServer(to)];
    this.#rejectingLinks.add(`${a}>${b}`).add(`${b}>${a}`);
    this.tcp.resetConnections((host, otherHost) => this.tcp.rejectsConnections(host, otherHost));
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
    this.#rejectingLinks.clear();
    this.tcp.retransmitAll();
    for (const arrive of held) timeline.schedule(random.int(1, MAX_DELIVERY_DELAY_AFTER_HEAL_US), arrive);
  }

  /** Whether any message that a partition or a stalled connection has delayed has yet to arrive. */
  get hasDelayedMessages(): boolean {
    return (
      this.#partitionDelayedMessageCount > 0 ||
      this.#environment.timeline.nowUs < this.#connectionsStallUntilUs
    );
  }

  /** Returns whether messages from one server reach the other. */
  isLinkUp(from: MemberId, to: MemberId): boolean {
    return this.#cutLinks.size === 0 || !this.#cutLinks.has(`${from}>${to}`);
  }

  /** Puts the message faults in front of the real transport of server `from`. */
  wrapTransport(from: MemberId, process: SimProcess, real: Transport): Transport {
    return {
      connectToDetectPeerExit: (to, onEnd) => real.connectToDetectPeerExit?.(to, onEnd) ?? (() => {}),
      send: (to, request, settle) => {
        const call = (): void => this.#call(from, process, to, request, real, settle);
        const transferUs = this.#reserveBandwidthAndGetDelayUs(from, to, request);
        // Start the request's timeout only after its last byte is sent, because the real transport times out only on a
        // lack of progress.
        if (transferUs === 0) call();
        else process.scheduleIoCallback(transferUs, call);
      },
      msSinceUploadProgress: (to) => {
        const untilUs = this.#busyUntilUsByLink.get(`${from}>${to}`);
        return untilUs === undefined ? null : Math.max(0, this.#environment.timeline.nowUs - untilUs) / 1000;
      },
      linkTo: (to) => real.linkTo?.(to) ?? null,
      roundTripMs: (to) => real.roundTripMs?.(to) ?? 0,
      setPeers: (configuration) => real.setPeers(configuration),
      close: () => real.close(),
    };
  }

  /** Puts the message faults in front of the real link on which server `from` forwards requests to the leader. */
  wrapLeaderLink(from: MemberId, process: SimProcess, real: LeaderLink): LeaderLink {
    const call = <R extends ForwardReply | ReplyToLeaderOnlyRequest>(
      to: MemberId,
      settle: (reply: R | NoReplyCause) => void,
      transmit: (onReply: (reply: R | NoReplyCause) => void) => void,
      isAccepted: (reply: R) => boolean,
    ): void => {
      const settleOnce = onceOrAfterTimeout(process, FORWARD_TO_LEADER_TIMEOUT_MS, "lost", settle);
      if (!this.acceptsCalls(to)) return;
      // The connection breaks behind the request, so the sender learns of the loss before the leader has replied.
      if (this.#environment.random.chance(ABANDONED_FORWARD_SHARE * this.settings.lateCalls))
        process.scheduleIoCallback(this.settings.latencyMinUs, () => settleOnce("lost"));
      // Send a duplicate only after the leader has accepted the original. Otherwise the sender could get a refusal
      // while the copy takes effect.
      const accepted = Promise.withResolvers<void>();
      let isCopy = false;
      this.send(from, to, null, () => {
        if (isCopy) return void accepted.promise.then(() => process.handleIo(() => transmit(() => {})));
        isCopy = true;
        process.handleIo(() =>
          transmit((reply) => {
            if (typeof reply !== "string" && isAccepted(reply)) accepted.resolve();
            this.send(to, from, null, () => process.handleIo(() => settleOnce(reply)));
          }),
        );
      });
    };
    return {
      forward: (to, request, settle) =>
        call(
          to,
          settle,
          (onReply) => real.forward(to, request, onReply),
          ({ accepted }) => accepted === request.commands.length,
        ),
      askLeader: (to, request, settle) =>
        call(
          to,
          settle,
          (onReply) => real.askLeader(to, request, onReply),
          ({ refusal }) => refusal === null,
        ),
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
    real: Transport,
    settle: (reply: PeerReply | null) => void,
  ): void {
    const settleOnce = onceOrAfterTimeout(process, peerRequestTimeoutMs(request), null, settle);
    const hasEntries = request.kind === "appendEntries" && request.entries.length > 0;
    if (!this.acceptsCalls(to) || (hasEntries && this.#serversUnableToSendEntries.has(from))) {
      this.#trace(from, to, request, "is lost");
      return;
    }
    const sendBack = (reply: PeerReply | null): void =>
      this.send(to, from, reply, () => process.handleIo(() => settleOnce(reply)));
    this.send(from, to, request, () => process.handleIo(() => real.send(to, request, sendBack)));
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

  /** Sends a message between the operator and a server. These links are never cut. */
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

export function hostOfServer(id: MemberId): string {
  return `m${id}`;
}

export function addressOfServer(id: MemberId): string {
  return `${hostOfServer(id)}:${PEER_PORT}`;
}

function isHostOfServer(host: string): boolean {
  return host.startsWith("m");
}

/** Returns a function that calls `settle` at most once. After `timeoutMs`, `settle` gets `timedOut`. */
function onceOrAfterTimeout<R>(
  process: SimProcess,
  timeoutMs: number,
  timedOut: NoInfer<R>,
  settle: (reply: R) => void,
): (reply: R) => void {
  let isSettled = false;
  const settleOnce = (reply: R): void => {
    if (isSettled) return;
    isSettled = true;
    timeout.cancel();
    settle(reply);
  };
  const timeout = process.setTimer(timeoutMs, () => settleOnce(timedOut));
  return settleOnce;
}

function peerRequestTimeoutMs(request: PeerRequest): number {
  switch (request.kind) {
    case "timeoutNow":
      return TIMEOUT_NOW_TIMEOUT_MS;
    case "readIndex":
      return READ_INDEX_TIMEOUT_MS;
    case "requestVote":
      return request.preVote ? PRE_VOTE_TIMEOUT_MS : VOTE_TIMEOUT_MS;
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
