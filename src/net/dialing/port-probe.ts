/** Finds out whether a process listens on a port, without a word of any protocol. */
import type { Socket } from "bun";
import { pinnedAddress, splitAddress } from "../grpc/client/client-socket.ts";
import { connectError } from "../grpc/socket-problem.ts";
import { OS_NETWORK } from "./os-network.ts";

/** "refused": the machine says that nothing listens. "unknown": it does not answer. */
export type PortState = "open" | "refused" | "unknown";

/** Shorter than the 3 s after which ARP gives up. */
const PROBE_MS = 1000;

export async function probePort(address: string): Promise<PortState> {
  const { host, port } = splitAddress(pinnedAddress(address));
  // A refusal at a former address would not show that the process has stopped.
  const ips = await Promise.race([OS_NETWORK.resolver.resolveAfresh(host), Bun.sleep(PROBE_MS)]);
  const states = await Promise.all(
    (ips ?? []).map(async (ip) => {
      const first = await knock(ip, port);
      // The end of an ARP search looks like a refusal. The next attempt begins a new search.
      return first === "refused" ? knock(ip, port) : first;
    }),
  );
  if (states.includes("open")) return "open";
  // A name may also have an address of a family that this machine lacks.
  return states.includes("refused") && !states.includes("unknown") ? "refused" : "unknown";
}

function knock(hostname: string, port: number): Promise<PortState | "noRoute"> {
  const { promise, resolve } = Promise.withResolvers<PortState | "noRoute">();
  const timer = setTimeout(() => resolve("unknown"), PROBE_MS);
  let isSent = false;
  const socket = {
    data(): void {},
    open(opened: Socket): void {
      resolve("open");
      opened.close();
    },
    connectError(_: Socket, error: Error): void {
      if (connectError(error, hostname, isSent).code === "ECONNREFUSED") resolve("refused");
      else resolve(isSent ? "unknown" : "noRoute");
    },
  };
  Bun.connect({ hostname, port, socket }).catch(() => resolve("unknown"));
  isSent = true;
  return promise.finally(() => clearTimeout(timer));
}
