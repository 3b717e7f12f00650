import { AsyncLocalStorage } from "node:async_hooks";
import { SimProcess } from "../process.ts";
import type { SimSocket } from "./socket.ts";
import type { TcpNetwork } from "./tcp-network.ts";

const START_WALL_TIME_MS = 1_700_000_000_000;

/** Follows a process through its promises. A plain variable would not, because one process can resolve another's promise. */
const runningProcess = new AsyncLocalStorage<HostProcess | undefined>();

/** Returns the simulated process whose code is running, or undefined outside the simulation. */
export function currentProcess(): HostProcess | undefined {
  return runningProcess.getStore();
}

/** Runs `action` with the real timers, clocks and sockets. */
export function outsideSimulation(action: () => void): void {
  runningProcess.run(undefined, action);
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
  readonly network: TcpNetwork;
  readonly sockets: Set<SimSocket> = new Set();
  /** This process's value of each `ProcessLocal`. */
  readonly localValues: Map<object, unknown> = new Map();

  constructor(network: TcpNetwork, host: string, clockRate: number, onRan: () => void) {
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
