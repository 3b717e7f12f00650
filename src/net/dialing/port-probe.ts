/** Checks whether a process listens on a port, by connecting without sending any data. */
import type { Socket } from "bun";
import { localhostToIpv4, splitAddress } from "../grpc/client/client-socket.ts";
import { explainConnectError } from "../grpc/socket-problem.ts";
import { OS_NETWORK } from "./os-network.ts";

/** "refused" means that nothing listens on the port. "unknown" means that the machine did not respond. */
export type PortState = "open" | "refused" | "unknown";

/** The probe timeout. It must expire before ARP gives up after 3 s, because an ARP failure looks like a refused connection. */
const PROBE_TIMEOUT_MS = 1000;

export async function probePort(address: string): Promise<PortState> {
  const { host, port } = splitAddress(localhostToIpv4(address));
  // Bypass stale DNS answers: a refused connection at a former IP address would not show that the process has stopped.
  const ips = await Promise.race([OS_NETWORK.resolver.resolveFresh(host), Bun.sleep(PROBE_TIMEOUT_MS)]);
  const states = await Promise.all(
    (ips ?? []).map(async (ip) => {
      const first = await tryConnect(ip, port);
      // If the machine is down, the ARP lookup fails after 3 s, and that looks like a refused connection. The first
      // attempt may have joined a lookup that was about to fail, so try again. A new lookup cannot fail within
      // PROBE_TIMEOUT_MS, so a second refusal is real.
      return first === "refused" ? tryConnect(ip, port) : first;
    }),
  );
  if (states.includes("open")) return "open";
  // Ignore addresses with the state "noRoute". The name may resolve to both IPv4 and IPv6 addresses, while this machine
  // supports only one of the two.
  return states.includes("refused") && !states.includes("unknown") ? "refused" : "unknown";
}

function tryConnect(hostname: string, port: number): Promise<PortState | "noRoute"> {
  const { promise, resolve } = Promise.withResolvers<PortState | "noRoute">();
  const timer = setTimeout(() => resolve("unknown"), PROBE_TIMEOUT_MS);
  let isSent = false;
  const socket = {
    data(): void {},
    open(opened: Socket): void {
      resolve("open");
      opened.close();
    },
    connectError(_: Socket, error: Error): void {
      if (explainConnectError(error, hostname, isSent).code === "ECONNREFUSED") resolve("refused");
      else resolve(isSent ? "unknown" : "noRoute");
    },
  };
  Bun.connect({ hostname, port, socket }).catch(() => resolve("unknown"));
  isSent = true;
  return promise.finally(() => clearTimeout(timer));
}
