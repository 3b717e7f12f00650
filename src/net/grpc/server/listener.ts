import { chmodSync, lstatSync, rmSync } from "node:fs";
import type { TCPSocketListener } from "bun";
import { describeError, errnoOf, isUnsupportedSyscallError, RaftKvError } from "../../../base/errors.ts";
import { INHERITED_UMASK } from "../../../base/process/umask.ts";
import type { PortAdmissionControl } from "./connection-limit.ts";
import { withReverseConnections } from "./offered-connection.ts";
import { beginWithSmallReceiveBuffers } from "./socket-buffers.ts";
import type { MemoryBudget } from "../http2/memory-budget.ts";
import { isSocketPath, listenTcp, type ByteStream } from "../tcp-socket.ts";
import { listenTls, type ServerTls } from "../tls/tls-port.ts";

/** A server's listening sockets, and the connections that they have accepted. */
export class SocketListener {
  readonly #admissionControl: PortAdmissionControl;
  readonly #tls: ServerTls | null;
  readonly #budget: MemoryBudget;
  readonly #onConnection: (socket: ByteStream) => void;
  readonly #listeningSockets: TCPSocketListener[] = [];
  readonly #sockets = new Set<ByteStream>();

  constructor(
    admission: PortAdmissionControl,
    tls: ServerTls | null,
    budget: MemoryBudget,
    onConnection: (socket: ByteStream) => void,
  ) {
    this.#admissionControl = admission;
    this.#tls = tls;
    this.#budget = budget;
    this.#onConnection = onConnection;
  }

  /**
   * Listens on `port` at each of `hosts`. Resolves to the port, which the system chooses if `port` is 0.
   *
   * Binding to the first host must succeed. A later host, such as `::1`, is skipped if the machine lacks it. The host
   * "::" means all addresses, even on a machine without IPv6. If the port is taken, closes all listeners and rejects
   * with RaftKvError "io".
   */
  async listen(hosts: readonly string[], port: number): Promise<number> {
    let chosen = port;
    this.#admissionControl.limit.addPort(this.#admissionControl);
    for (const [position, host] of hosts.entries()) {
      try {
        const listener = this.#open(host, chosen);
        this.#listeningSockets.push(listener);
        if (isSocketPath(host)) applyUmask(host);
        else {
          chosen = listener.port;
          // Bun's types lack this property.
          beginWithSmallReceiveBuffers(
            { descriptor: (listener as { readonly fd?: number }).fd },
            this.#budget,
          );
        }
      } catch (error) {
        if (position > 0 && (port === 0 || !isAddressInUse(error))) continue;
        this.close();
        const why = isAddressInUse(error)
          ? "is in use by another process: stop it, or choose another port"
          : `cannot be opened: ${describeError(error)}`;
        const what = isSocketPath(host) ? `the socket ${host}` : `port ${port} on ${host}`;
        throw new RaftKvError("io", `${what} ${why}`, { cause: error });
      }
    }
    return chosen;
  }

  /** Stops listening. Existing connections stay open. */
  close(): void {
    this.#admissionControl.limit.removePort(this.#admissionControl);
    for (const listener of this.#listeningSockets.splice(0)) listener.stop();
  }

  /** Resolves when all connections are closed. After `graceMs` the remaining ones are cut off. */
  async waitForConnectionsToClose(graceMs: number): Promise<void> {
    const timer = setTimeout(() => {
      for (const socket of this.#sockets) socket.destroy();
    }, graceMs);
    await Promise.all(Array.from(this.#sockets, waitForClose));
    clearTimeout(timer);
  }

  #open(host: string, port: number): TCPSocketListener {
    const accept = (socket: ByteStream): void => this.#accept(socket);
    if (isSocketPath(host)) removeOldSocket(host);
    try {
      return this.#tls === null
        ? listenTcp(host, port, accept, withReverseConnections)
        : listenTls(host, port, accept, this.#tls);
    } catch (error) {
      if (host === "::" && !isAddressInUse(error)) return this.#open("0.0.0.0", port);
      throw error;
    }
  }

  #accept(socket: ByteStream): void {
    if (!this.#admissionControl.admit(socket)) return;
    this.#sockets.add(socket);
    socket.once("close", () => this.#sockets.delete(socket));
    this.#onConnection(socket);
  }
}

/** Sets a Unix socket's mode from the operator's umask, as etcd does. Ignores file systems without modes. */
function applyUmask(socketPath: string): void {
  try {
    chmodSync(socketPath, 0o777 & ~INHERITED_UMASK);
  } catch (error) {
    if (!isUnsupportedSyscallError(error)) throw error;
  }
}

function isAddressInUse(error: unknown): boolean {
  return errnoOf(error) === "EADDRINUSE";
}

/** Removes a Unix socket left behind by a killed process. Throws if the path is not a socket. */
function removeOldSocket(path: string): void {
  if (lstatSync(path, { throwIfNoEntry: false })?.isSocket() === false) throw new Error("it is another file");
  rmSync(path, { force: true });
}

function waitForClose(socket: ByteStream): Promise<void> {
  return new Promise((resolve) => socket.once("close", () => resolve()));
}
