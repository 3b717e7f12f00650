/** Finds unused ports for test members, and keeps each port reserved even while its member is down. */
import { randomInt } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { createServer } from "node:net";

export const HOST = "127.0.0.1";

/** The port range lies below the ephemeral ports of Linux and macOS, so the system never hands out these ports by itself. */
const LOWEST_PORT = 12_000;
const HIGHEST_PORT = 31_000;
const MAX_PORT_RESERVATION_ATTEMPTS = 200;

export interface ReservedPort {
  readonly port: number;
  release(): void;
}

/**
 * Reserves a free TCP port by binding the UDP port with the same number. The UDP socket acts as a lock between test
 * processes, and leaves the TCP port free for the member.
 */
export async function reservePort(): Promise<ReservedPort> {
  for (let attempt = 1; ; attempt += 1) {
    const port = randomInt(LOWEST_PORT, HIGHEST_PORT);
    const socket = createSocket("udp4");
    try {
      const bound = once(socket, "listening");
      socket.bind({ port, address: HOST, exclusive: true });
      await bound;
      const server = createServer().listen({ port, host: HOST, exclusive: true });
      await once(server, "listening");
      await once(server.close(), "close");
      socket.unref();
      return { port, release: () => void socket.close() };
    } catch (cause) {
      socket.close();
      if (attempt === MAX_PORT_RESERVATION_ATTEMPTS)
        throw new Error(`no free port on ${HOST}: ${String(cause)}`, { cause });
    }
  }
}
