import { AsyncLocalStorage } from "node:async_hooks";
import type { SimProcess } from "../process.ts";

/** Follows a process through its promises. A plain variable would not, because one process can resolve another's promise. */
export const runningProcess: AsyncLocalStorage<SimProcess | undefined> = new AsyncLocalStorage();

/** Runs `action` with the real timers, clocks and sockets. */
export function outsideSimulation(action: () => void): void {
  runningProcess.run(undefined, action);
}
