/** The machines' ports, and the paths between them. socket.ts has the connections. */
import { isIP } from "node:net";
import type { Socket, SocketHandler } from "bun";
import type { SimEnvironment } from "../../environment.ts";
import { SimDns } from "./address-plan.ts";
import { installSimulatedGlobals } from "./globals.ts";
import { HostProcess, type ArrivedCall } from "./host-process.ts";
import { SimSocket } from "./socket.ts";
import { giveMemoryShares } from "../../checks/memory-waits.ts";

/** When an unanswered SYN is sent again, as on Linux. After the last attempt, the connect fails. */
const SYN_RETRY_DELAYS_MS = [1000, 2000, 4000, 8000, 16_000, 32_000, 64_000];
const FIRST_CLIENT_PORT = 32_768;

interface Listener {
  readonly process: HostProcess;
  readonly handler: SocketHandler<unknown>;
}

export class TcpNetwork {
  readonly environment: SimEnvironment;
  readonly simDns: SimDns = new SimDns();
  /** The listening ports, by "machine:port". */
  readonly ports: Map<string, Listener> = new Map();
  /** Returns whether packets between two hosts are dropped. */
  readonly isCut: (from: string, to: string) => boolean;
  /** Returns whether a firewall refuses new connections between two hosts. */
  rejectsConnections: (from: string, to: string) => boolean = () => false;
  /** Returns how long the next packet from this socket takes. */
  latencyUs: (sender: SimSocket) => number = ({ process, peer }) =>
    this.randomLatencyUs() + this.distanceUs(process.host, peer.process.host);
  /** Returns how much longer a packet takes because its two hosts stand at different sites. */
  distanceUs: (from: string, to: string) => number = () => 0;
  onCallArrived: ((arrived: ArrivedCall) => void) | null = null;
  /** Maps a host to the hosts that it cannot reach, although other hosts can. */
  readonly unreachableHostsBySender: Map<string, readonly string[]> = new Map();
  readonly #processes = new Set<HostProcess>();
  /** For each unanswered SYN, the function that sends it again. */
  readonly #unansweredSyns = new Set<() => void>();
  #lastClientPort = FIRST_CLIENT_PORT;
  /**
   * The time at which each machine's firewall last lost its connection table. The firewall drops the packets of
   * connections that were opened earlier.
   */
  readonly #conntrackFlushedAtUsByHost = new Map<string, number>();

  constructor(environment: SimEnvironment, isCut: TcpNetwork["isCut"]) {
    installSimulatedGlobals();
    this.environment = environment;
    this.isCut = (from, to) =>
      from !== to && (isCut(from, to) || this.unreachableHostsBySender.get(from)?.includes(to) === true);
  }

  /** `clockRate` is the speed of the process's clock; 1 is exact. `onRan` is called after each of its callbacks. */
  startProcess(host: string, clockRate: number = 1, onRan: () => void = () => {}): HostProcess {
    const process = new HostProcess(this, host, clockRate, onRan);
    this.#processes.add(process);
    giveMemoryShares(process, this.environment);
    return process;
  }

  get liveProcesses(): readonly HostProcess[] {
    return [...this.#processes];
  }

  /** The open sockets of all processes. */
  get sockets(): readonly SimSocket[] {
    return [...this.#processes].flatMap(({ sockets }) => Array.from(sockets));
  }

  /** Serves `Bun.listen`. A real IPv4 address, such as 0.0.0.0, stands for the process's machine, which has no IPv6. */
  listen(
    process: HostProcess,
    hostname: string,
    port: number,
    handler: SocketHandler<unknown>,
  ): { readonly port: number; stop(): void } {
    if (isIP(hostname) === 6) throw systemError("EADDRNOTAVAIL");
    const address = `${isIP(hostname) === 0 ? hostname : process.host}:${port}`;
    if (this.ports.has(address)) throw systemError("EADDRINUSE");
    const listener = { process, handler };
    if (process.isAlive) this.ports.set(address, listener);
    return { port, stop: () => void (this.ports.get(address) === listener && this.ports.delete(address)) };
  }

  closePortsOf(process: HostProcess): void {
    this.#processes.delete(process);
    for (const [address, listener] of this.ports)
      if (listener.process === process) this.ports.delete(address);
  }

  /** Serves `Bun.connect`. */
  connect(
    process: HostProcess,
    ip: string,
    port: number,
    handler: SocketHandler<unknown>,
    data: unknown,
  ): void {
    const fail = (code: string, delayUs: number): void =>
      process.scheduleIoCallback(delayUs, () =>
        handler.connectError?.({ data } as Socket<unknown>, systemError(code)),
      );
    const sendSyn = (attempt: number): void => {
      if (!process.isAlive) return;
      const host = this.simDns.hostAt(ip);
      if (host !== null && this.rejectsConnections(process.host, host))
        return fail("ECONNREFUSED", this.randomLatencyUs());
      if (host === null || this.isCut(process.host, host) || this.isCut(host, process.host))
        return retry(attempt);
      const listener = this.ports.get(`${host}:${port}`);
      if (listener === undefined)
        return fail("ECONNREFUSED", this.randomLatencyUs() + this.distanceUs(host, process.host));
      const client = new SimSocket(process, (this.#lastClientPort += 1), handler, data);
      new SimSocket(listener.process, port, listener.handler, undefined).accept(client);
    };
    const retry = (attempt: number): void => {
      const delayMs = SYN_RETRY_DELAYS_MS[attempt];
      if (delayMs === undefined) return fail("ETIMEDOUT", 0);
      const again = (): void => void (this.#unansweredSyns.delete(again) && sendSyn(attempt + 1));
      this.#unansweredSyns.add(again);
      this.environment.timeline.schedule(1000 * delayMs, again);
    };
    const distanceUs = this.distanceUs(process.host, this.simDns.hostAt(ip) ?? "");
    this.environment.timeline.schedule(this.environment.settings.network.latencyMinUs + distanceUs, () =>
      sendSyn(0),
    );
  }

  /** Sends all dropped packets again now, instead of after TCP's backoff. */
  retransmitAll(): void {
    for (const again of this.#unansweredSyns) this.environment.timeline.schedule(0, again);
    for (const socket of this.sockets) socket.retransmit();
  }

  /** Resets the connections that `isAffected` selects by their two machines. */
  resetConnections(isAffected: (host: string, otherHost: string) => boolean): void {
    for (const socket of this.sockets)
      if (isAffected(socket.process.host, socket.peer.process.host)) socket.terminate();
  }

  /**
   * Silently drops all further packets on a machine's existing connections. This simulates a firewall that has lost its
   * connection table.
   */
  blackholeConnections(host: string): void {
    this.#conntrackFlushedAtUsByHost.set(host, this.environment.timeline.nowUs);
  }

  /** Ends the connections that a firewall has forgotten, as keepalives do within minutes. */
  expireForgottenConnections(): void {
    for (const socket of this.sockets) if (this.#isForgotten(socket)) socket.terminate();
  }

  /** Returns whether the packets that `sender` sends are dropped now. */
  dropsPackets(sender: SimSocket): boolean {
    return this.#isForgotten(sender) || this.isCut(sender.process.host, sender.peer.process.host);
  }

  #isForgotten({ process, peer, openedAtUs }: SimSocket): boolean {
    const forgottenAtUs = Math.max(
      this.#conntrackFlushedAtUsByHost.get(process.host) ?? 0,
      this.#conntrackFlushedAtUsByHost.get(peer.process.host) ?? 0,
    );
    return openedAtUs < forgottenAtUs;
  }

  randomLatencyUs(): number {
    const { random, settings } = this.environment;
    return random.intSkewedToMin(settings.network.latencyMinUs, settings.network.latencyMaxUs);
  }
}

function systemError(code: string): Error {
  return Object.assign(new Error(code), { code });
}
