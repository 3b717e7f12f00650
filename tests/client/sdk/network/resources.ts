/** Records the timers and sockets of this process, also those that do not keep it alive. It replaces globals, so only programs use it. */
import { AsyncLocalStorage } from "node:async_hooks";
import net from "node:net";

interface Resource {
  readonly owner: string | undefined;
  /** The functions that made it, the innermost first. */
  readonly origin: string;
}

/** The name of the case that is running. */
export const OWNER: AsyncLocalStorage<string> = new AsyncLocalStorage();

const resources = new Map<unknown, Resource>();

/** Returns the origins of what is open. Without `owner`: of everything. */
export function openResources(owner?: string): readonly string[] {
  const owned = [...resources.values()].filter((each) => owner === undefined || each.owner === owner);
  return owned.map(({ origin }) => origin);
}

export function recordResources(): void {
  for (const name of ["setTimeout", "setInterval"] as const) {
    const start = globalThis[name];
    const recording = (action: (...args: unknown[]) => void, ms: number, ...args: unknown[]): unknown => {
      const timer = start(() => {
        if (name === "setTimeout") resources.delete(timer);
        action(...args);
      }, ms);
      record(timer, `${name} ${ms}`);
      return timer;
    };
    globalThis[name] = recording as never;
  }
  const clear = clearTimeout;
  const forget = (timer: never): void => {
    resources.delete(timer);
    clear(timer);
  };
  Object.assign(globalThis, { clearTimeout: forget, clearInterval: forget });
  const { connect } = net;
  net.connect = ((...args: Parameters<typeof connect>) => {
    const socket = connect(...args);
    record(socket, "socket");
    return socket.on("close", () => resources.delete(socket));
  }) as never;
}

function record(resource: unknown, kind: string): void {
  const callers = String(new Error(kind).stack).split(/\n\s*/).slice(3, 8);
  resources.set(resource, { owner: OWNER.getStore(), origin: `${kind} ${callers.join(" ")}` });
}
