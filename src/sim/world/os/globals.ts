/**
 * Replaces the global timers, clocks, random numbers and sockets, so that production code runs unchanged in virtual
 * time. Each replacement calls the original unless a simulated process is running. Only a program that simulates
 * installs them, so members and frontends pay nothing.
 *
 * `AsyncLocalStorage` tells which process is running. The sockets are `Bun.connect` and `Bun.listen`. Code that runs in
 * a simulation must allow for these limits:
 *
 * - Code that calls a member must run in a process: `process.run(…)`. Otherwise it uses real timers and sockets.
 * - State in a module variable is shared by all simulated processes. Put it into a `ProcessLocal`
 *   (`src/base/process/process-local.ts`).
 * - Draw random bytes from the global `crypto.getRandomValues`. An import from `node:crypto` cannot be replaced, and
 *   neither can `new Date()`.
 * - TCP delivers in order, splits and joins writes, has small buffers, stalls and resets. It never loses, repeats or
 *   reorders a single message, so wrappers of each member's `Transport` and `LeaderLink` do that
 *   (`src/sim/world/network.ts`).
 * - grpc-js stalls in virtual time, so the TypeScript client gets a small channel over our own gRPC client
 *   (`src/sim/world/clients/programs/sdk-channel.ts`).
 */
import type { SocketHandler } from "bun";
import type { Timer } from "../../../base/clock.ts";
import { collectPendingWorkWith } from "../../../base/process/pending-work.ts";
import { separateProcessLocalsBy } from "../../../base/process/process-local.ts";
import { poisonReturnedBuffers } from "../../../net/grpc/spare-buffers.ts";
import { currentProcess, wallTimeWithoutDriftMs, type HostProcess } from "./host-process.ts";

/** A pid is part of a member's status, so the real one would change the length of messages. */
const SIMULATED_PID = 4321;
const RANDOM_FRACTION_STEPS = 2 ** 30;

interface SocketOptions {
  readonly hostname: string;
  readonly port: number;
  readonly socket: SocketHandler<unknown>;
  readonly data?: unknown;
}

/** The result of `setTimeout` or `setInterval`. */
class SimTimeout {
  #timer: Timer;

  constructor(process: HostProcess, action: () => void, delayMs: number, repeats: boolean) {
    // As in Bun, a delay loses its fraction, and is at least 1 ms.
    const wholeMs = Math.max(1, Math.floor(delayMs) || 0);
    const fire = (): void => {
      if (repeats) this.#timer = process.setTimer(wholeMs, fire);
      action();
    };
    this.#timer = process.setTimer(wholeMs, fire);
  }

  cancel(): void {
    this.#timer.cancel();
  }

  ref(): this {
    return this;
  }

  unref(): this {
    return this;
  }
}

let areInstalled = false;

export function installSimulatedGlobals(): void {
  if (areInstalled) return;
  areInstalled = true;
  separateProcessLocalsBy(() => currentProcess()?.localValues);
  collectPendingWorkWith((work) => currentProcess()?.pendingWork.push(work));
  poisonReturnedBuffers();
  replaceTime();
  replaceRandomness();
  replace(Bun, "connect", (process, { hostname, port, socket, data }: SocketOptions) => {
    process.network.connect(process, hostname, port, socket, data);
    // Production code learns the outcome from its handler.
    return Promise.resolve();
  });
  replace(Bun, "listen", (process, { hostname, port, socket }: SocketOptions) =>
    process.network.listen(process, hostname, port, socket),
  );
  // Passwords stay plain text, because bcrypt takes real time on another thread.
  replace(Bun.password, "hash", async (_, password: Buffer) => password.toString("latin1"));
  replace(Bun.password, "verify", async (_, password: Buffer, hash: string) => {
    return password.toString("latin1") === hash;
  });
  replace(process, "emitWarning", ({ network, host }, what: string) =>
    network.environment.recordTraceEvent({ subject: host, what }),
  );
  replace(AbortSignal, "any", (_, signals: readonly AbortSignal[]) => combineSignals(signals));
  const { pid } = process;
  Object.defineProperty(process, "pid", {
    get: () => (currentProcess() === undefined ? pid : SIMULATED_PID),
  });
}

/**
 * Like `AbortSignal.any`. Bun never frees the result of that while it has a listener and is not aborted, and a simulated
 * process ends without removing its listeners.
 */
function combineSignals(signals: readonly AbortSignal[]): AbortSignal {
  const combined = new AbortController();
  for (const signal of signals) {
    const abort = (): void => combined.abort(signal.reason);
    if (signal.aborted) abort();
    else signal.addEventListener("abort", abort);
  }
  return combined.signal;
}

function replaceTime(): void {
  replace(performance, "now", (process) => process.nowMs());
  replace(Date, "now", ({ network }) => wallTimeWithoutDriftMs(network.environment.timeline));
  replace(globalThis, "setImmediate", (process, action: () => void) => process.defer(action));
  replace(Bun, "sleep", (_, ms: number) => new Promise((resolve) => setTimeout(resolve, ms)));
  replace(AbortSignal, "timeout", (_, ms: number) => {
    const controller = new AbortController();
    setTimeout(() => controller.abort(new DOMException("The operation timed out.", "TimeoutError")), ms);
    return controller.signal;
  });
  for (const kind of ["Timeout", "Interval"] as const) {
    replace(globalThis, `set${kind}`, (process, action: () => void, delayMs: number) => {
      return new SimTimeout(process, action, delayMs, kind === "Interval");
    });
    const clear = globalThis[`clear${kind}`];
    Reflect.set(globalThis, `clear${kind}`, (timer: Parameters<typeof clear>[0] | SimTimeout) =>
      timer instanceof SimTimeout ? timer.cancel() : clear(timer),
    );
  }
}

function replaceRandomness(): void {
  replace(Math, "random", ({ network }) => {
    return network.environment.random.int(0, RANDOM_FRACTION_STEPS - 1) / RANDOM_FRACTION_STEPS;
  });
  replace(crypto, "getRandomValues", ({ network }, bytes: Uint8Array) => {
    for (const at of bytes.keys()) bytes[at] = network.environment.random.int(0, 255);
    return bytes;
  });
}

/** Replaces the function `owner[name]`. Within a simulated process, `simulated` answers instead. */
function replace<Owner extends object, Arguments extends unknown[]>(
  owner: Owner,
  name: keyof Owner,
  simulated: (process: HostProcess, ...given: Arguments) => unknown,
): void {
  const original = owner[name] as (...given: Arguments) => unknown;
  const replacement = (...given: Arguments): unknown => {
    const process = currentProcess();
    return process === undefined ? original.apply(owner, given) : simulated(process, ...given);
  };
  // Keep the original's properties, such as the one through which `util.promisify` finds its promise variant.
  Reflect.set(owner, name, Object.setPrototypeOf(replacement, original));
}
