/**
 * Enforces one connection limit across several ports.
 *
 * Members and health checks must get through even at the limit, but they can be recognised only by their first request.
 * So each port accepts a few spare connections beyond the limit, and refuses ordinary client calls on them. When the
 * spare slots are full, the oldest spare connection that no member uses is closed.
 */
import { fileDescriptorBudget } from "../../../base/process/descriptors.ts";
import type { ByteStream } from "../tcp-socket.ts";
import { ProcessLocal } from "../../../base/process/process-local.ts";
import { memoryShareListeners, memoryShares } from "../../../base/process/memory-shares.ts";

/**
 * The kind of caller. When memory is short, members and probes come before clients (call-memory.ts). On a connection that
 * was accepted beyond the connection limit:
 * - "member": the call is served, and the connection is never evicted.
 * - "probe": the call is a health check, and is served.
 * - "client": the call is refused, unless a member has already called on this connection.
 */
export type CallerClass = "member" | "probe" | "client";

export class ConnectionLimit {
  /** The connections that were refused or closed because of the limit. */
  refusedConnectionCount = 0;
  maxConnections: number;
  readonly #maxOverflowConnections: number;
  readonly #portAdmissionControls = new Set<PortAdmissionControl>();
  readonly #sockets = new Set<ByteStream>();
  /** The connections that may not have passed the TLS checks, oldest first. `#closeOldestUnverifiedTlsSocket` picks from them. */
  readonly #evictionCandidates = new Set<ByteStream>();

  /**
   * `maxSpare` is the number of connections allowed beyond `max` for members and health checks. It is divided equally
   * among the open ports.
   */
  constructor(max: number, maxSpare: number) {
    this.maxConnections = max;
    this.#maxOverflowConnections = maxSpare;
  }

  /** The number of open connections, excluding those accepted beyond `maxConnections` for members and health checks. */
  get connectionCountWithoutOverflow(): number {
    return this.#sockets.size;
  }

  get maxOverflowConnectionsPerPort(): number {
    return Math.floor(this.#maxOverflowConnections / Math.max(1, this.#portAdmissionControls.size));
  }

  addPort(port: PortAdmissionControl): void {
    this.#portAdmissionControls.add(port);
  }

  removePort(port: PortAdmissionControl): void {
    this.#portAdmissionControls.delete(port);
  }

  /** Counts the connection until it closes. Returns false if the limit is reached. */
  tryAdd(socket: ByteStream): boolean {
    if (this.#sockets.size >= this.maxConnections && !this.#closeOldestUnverifiedTlsSocket()) return false;
    this.#sockets.add(socket);
    this.#evictionCandidates.add(socket);
    socket.once("close", () => {
      this.#sockets.delete(socket);
      this.#evictionCandidates.delete(socket);
    });
    return true;
  }

  /**
   * Closes the oldest connection that has not passed the port's TLS checks, so that clients without a certificate
   * cannot use up the connection limit. Returns false if there is no such connection.
   */
  #closeOldestUnverifiedTlsSocket(): boolean {
    for (const socket of this.#evictionCandidates) {
      this.#evictionCandidates.delete(socket);
      if ((socket.refusal ?? null) === null) continue;
      socket.destroy();
      return true;
    }
    return false;
  }
}

/** Admits the connections of one port. */
export class PortAdmissionControl {
  readonly limit: ConnectionLimit;
  readonly #onRefused: (socket: ByteStream, reason: string) => void;
  /** The connections accepted beyond the limit, oldest first, each mapped to whether a member uses it. */
  readonly #overflowSocketToIsFromMember = new Map<ByteStream, boolean>();

  constructor(limit: ConnectionLimit, onRefused: (socket: ByteStream, reason: string) => void) {
    this.limit = limit;
    this.#onRefused = onRefused;
  }

  get refusalMessage(): string {
    return `too many connections: the limit is ${this.limit.maxConnections}, and depends on the limit of open files (ulimit -n) and on the memory limit`;
  }

  /**
   * Admits a new connection. Each port accepts a few connections beyond the limit, so that members and health checks
   * still get through. If there are too many of those, the oldest that is not a member's is closed. Returns false if
   * the new connection itself was closed.
   */
  admit(socket: ByteStream): boolean {
    if (this.limit.tryAdd(socket)) return true;
    this.#overflowSocketToIsFromMember.set(socket, false);
    socket.once("close", () => this.#overflowSocketToIsFromMember.delete(socket));
    if (this.#overflowSocketToIsFromMember.size <= this.limit.maxOverflowConnectionsPerPort) return true;
    const [oldest] = this.#overflowSocketToIsFromMember.entries().find(([, isMember]) => !isMember) ?? [
      socket,
    ];
    this.#overflowSocketToIsFromMember.delete(oldest);
    this.#recordRefusal(oldest);
    oldest.destroy();
    return oldest !== socket;
  }

  isOverflowSocket(socket: ByteStream): boolean {
    return this.#overflowSocketToIsFromMember.size > 0 && this.#overflowSocketToIsFromMember.has(socket);
  }

  /**
   * Returns whether a call may be served on a connection that was accepted beyond the limit. The connection becomes an
   * ordinary one if a slot has been freed meanwhile.
   */
  tryAdmitCallOnOverflowSocket(socket: ByteStream, caller: CallerClass): boolean {
    if (this.limit.tryAdd(socket)) return this.#overflowSocketToIsFromMember.delete(socket);
    if (caller === "member") this.#overflowSocketToIsFromMember.set(socket, true);
    if (caller !== "client" || this.#overflowSocketToIsFromMember.get(socket) === true) return true;
    this.#recordRefusal(socket);
    return false;
  }

  #recordRefusal(socket: ByteStream): void {
    this.limit.refusedConnectionCount += 1;
    this.#onRefused(socket, this.refusalMessage);
  }
}

/** The limit that the ports of this process share. */
export const sharedConnectionLimit = new ProcessLocal(() => {
  const { maxIncomingConnections, reservedForPeersAndProbes } = fileDescriptorBudget();
  const { maxConnections } = memoryShares.get();
  const limit = new ConnectionLimit(
    Math.min(maxIncomingConnections, maxConnections),
    Math.min(reservedForPeersAndProbes, Math.floor(maxConnections / 8)),
  );
  memoryShareListeners.get().add((shares) => {
    limit.maxConnections = Math.min(maxIncomingConnections, shares.maxConnections);
  });
  return limit;
});
