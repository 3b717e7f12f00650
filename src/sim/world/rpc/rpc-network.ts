/** Carries the encoded messages of unary calls, watches and snapshots between simulated processes, in place of sockets and HTTP/2. */
import type { GrpcListener } from "../../../api/rpc-server.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { pause } from "../../../base/clock.ts";
import type { GrpcServerOptions } from "../../../net/grpc/server/server.ts";
import type { SimEnvironment } from "../../environment.ts";
import type { SimProcess } from "../process.ts";
import { SimDns } from "./address-plan.ts";

/** How long calls in flight may take to end when their port closes. */
const CLOSE_GRACE_MS = 20;

/** A process on the network. */
export interface RpcEndpoint {
  readonly host: string;
  readonly clock: SimProcess;
}

export interface SimPort extends RpcEndpoint {
  readonly address: string;
  readonly options: GrpcServerOptions;
  /** Callbacks that reset each connection when the port closes. */
  readonly onCloseCallbacks: Set<() => void>;
}

export interface ArrivedCall {
  readonly caller: RpcEndpoint;
  /** The host of the server that received the call. */
  readonly serverHost: string;
  readonly connection: object;
  readonly path: string;
  readonly message: Buffer;
  readonly callState: { readonly isOver: boolean };
}

export class RpcNetwork {
  readonly environment: SimEnvironment;
  readonly simDns: SimDns = new SimDns();
  /** The listening ports, by "machine:port". */
  readonly ports: Map<string, SimPort> = new Map();
  /** Returns whether packets between two hosts are dropped. */
  readonly isCut: (from: string, to: string) => boolean;
  /** Called for every request and response, with the host of the RPC's client. */
  onRequestOrResponse: (caller: string) => void = () => {};
  onCallArrived: ((arrived: ArrivedCall) => void) | null = null;
  /** Maps a host to the hosts that it cannot reach, although other hosts can. */
  readonly unreachableHostsBySender: Map<string, readonly string[]> = new Map();
  /**
   * The time at which each machine's firewall last lost its connection table. The firewall drops the packets of
   * connections that were opened earlier.
   */
  readonly #conntrackFlushedAtUsByHost = new Map<string, number>();

  constructor(environment: SimEnvironment, isCut: RpcNetwork["isCut"]) {
    this.environment = environment;
    this.isCut = (from, to) =>
      from !== to && (isCut(from, to) || this.unreachableHostsBySender.get(from)?.includes(to) === true);
  }

  newServer(owner: RpcEndpoint, options: GrpcServerOptions): GrpcListener {
    let open: SimPort | null = null;
    return {
      serve: () => {},
      drain: async () => {},
      listen: async (_, port) => {
        const address = `${owner.host}:${port}`;
        if (this.ports.has(address)) throw new RaftKvError("io", `${address} is in use`);
        open = { ...owner, address, options, onCloseCallbacks: new Set() };
        this.ports.set(address, open);
        return port;
      },
      close: async () => {
        if (open === null || this.ports.get(open.address) !== open) return;
        this.ports.delete(open.address);
        await pause(owner.clock, CLOSE_GRACE_MS);
        for (const closed of open.onCloseCallbacks) closed();
      },
    };
  }

  onProcessEnded(clock: SimProcess): void {
    for (const port of this.ports.values()) {
      if (port.clock !== clock) continue;
      this.ports.delete(port.address);
      for (const closed of port.onCloseCallbacks) closed();
    }
  }

  /**
   * Silently drops all further packets on a machine's existing connections. This simulates a firewall that has lost its
   * connection table.
   */
  blackholeConnections(host: string): void {
    this.#conntrackFlushedAtUsByHost.set(host, this.environment.timeline.nowUs);
  }

  /** Returns whether the packets of a connection are dropped. */
  dropsPackets(from: string, to: string, madeAtUs: number): boolean {
    const forgottenAtUs = Math.max(
      this.#conntrackFlushedAtUsByHost.get(from) ?? 0,
      this.#conntrackFlushedAtUsByHost.get(to) ?? 0,
    );
    return madeAtUs < forgottenAtUs || this.isCut(from, to);
  }

  randomLatencyUs(): number {
    const { random, settings } = this.environment;
    return random.intSkewedToMin(settings.network.latencyMinUs, settings.network.latencyMaxUs);
  }
}
