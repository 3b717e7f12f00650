import type { SocketHandler } from "bun";
import type { PendingWork } from "../../../base/process/pending-work.ts";
import type { ServerCall } from "../../../net/grpc/server/server-call.ts";
import { SimProcess } from "../process.ts";
import { runningProcess } from "./running-process.ts";
import type { SimSocket, SocketNetwork } from "./socket.ts";

const START_WALL_TIME_MS = 1_700_000_000_000;

/** A gRPC call whose first message has reached a member. */
export interface ArrivedCall {
  /** The caller's end of the connection. */
  readonly callerSocket: SimSocket;
  readonly serverHost: string;
  readonly path: string;
  readonly message: Buffer;
  readonly call: Pick<ServerCall, "isOver">;
}

/** The parts of `TcpNetwork` that a process uses. */
interface ProcessNetwork extends SocketNetwork {
  readonly onCallArrived: ((arrived: ArrivedCall) => void) | null;
  listen(process: HostProcess, hostname: string, port: number, handler: SocketHandler<unknown>): object;
  connect(
    process: HostProcess,
    ip: string,
    port: number,
    handler: SocketHandler<unknown>,
    data: unknown,
  ): void;
  closePortsOf(process: HostProcess): void;
}

/** Returns the simulated process whose code is running, or undefined outside the simulation. */
export function currentProcess(): HostProcess | undefined {
  return runningProcess.getStore() as HostProcess | undefined;
}

/** Returns the simulated wall-clock time, without any machine's clock drift. */
export function wallTimeWithoutDriftMs({ nowUs }: { readonly nowUs: number }): number {
  return START_WALL_TIME_MS + Math.floor(nowUs / 1000);
}

/**
 * A process on a simulated machine. While its code runs, the global timers, clocks, random numbers and sockets are the
 * simulated ones (globals.ts). `TcpNetwork.startProcess` creates it.
 */
export class HostProcess extends SimProcess {
  readonly host: string;
  readonly network: ProcessNetwork;
  readonly sockets: Set<SimSocket> = new Set();
  /** This process's value of each `ProcessLocal`. */
  readonly localValues: Map<object, unknown> = new Map();
  /** The budgets, queues and tables of calls that this process has created. */
  readonly pendingWork: PendingWork[] = [];

  constructor(network: ProcessNetwork, host: string, clockRate: number, onRan: () => void) {
    super(network.environment.timeline, clockRate, onRan);
    this.network = network;
    this.host = host;
  }

  /** Runs `action` at once, as code of this process. So do the promise callbacks that `action` registers. */
  override run<T>(action: () => T): T {
    return runningProcess.run(this, action);
  }

  /** Makes the caller, and the promise callbacks that it registers from now on, code of this process. */
  enter(): void {
    runningProcess.enterWith(this);
  }

  /** Ends the process. The kernel closes its ports, and resets its connections. */
  override kill(): void {
    super.kill();
    this.network.closePortsOf(this);
    for (const socket of this.sockets) socket.terminate();
  }
}
