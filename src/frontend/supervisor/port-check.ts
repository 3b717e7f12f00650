import { connect } from "node:net";
import { createNodeJsDnsLookup } from "../../net/dialing/os-network.ts";

/** The timeout for connecting to a port. A timeout counts as "in use", because a hung process still holds its port. */
const CONNECT_TIMEOUT_MS = 500;

/** Returns whether any process listens on the port, at one of the hosts. */
export async function isPortTaken(hosts: readonly string[], port: number): Promise<boolean> {
  return (await Promise.all(hosts.map((host) => hasListener(host, port)))).includes(true);
}

function hasListener(host: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host, port, lookup: createNodeJsDnsLookup() });
    const settle = (isTaken: boolean): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(isTaken);
    };
    const timer = setTimeout(() => settle(true), CONNECT_TIMEOUT_MS);
    socket.on("connect", () => settle(true));
    socket.on("error", () => settle(false));
  });
}
