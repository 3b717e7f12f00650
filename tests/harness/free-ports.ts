import { createServer } from "node:net";

/** Below the range from which Linux takes ports for outgoing connections. */
const LOWEST = 12_000;
const HIGHEST = 31_000;

/** How long ports stay reserved. By then the test listens on them. */
const RESERVED_MS = 60_000;

/** Finds `count` consecutive free ports, reserves them for this test, and returns the first. */
export async function freePorts(count: number): Promise<number> {
  for (let attempt = 0; attempt < 200; attempt += 1) {
    const first = LOWEST + Math.floor(Math.random() * (HIGHEST - LOWEST - count));
    const ports = Array.from({ length: count }, (_, i) => first + i);
    const reservations = await Promise.all(ports.map(reserve));
    const release = (): void => {
      for (const reservation of reservations) reservation?.close();
    };
    if (reservations.every(Boolean) && (await Promise.all(ports.map(isFree))).every(Boolean)) {
      setTimeout(release, RESERVED_MS).unref();
      return first;
    }
    release();
  }
  throw new Error(`no ${count} consecutive free ports`);
}

/**
 * Marks a port as reserved with a UDP socket of the same number, which other test processes see, too. RaftKV does not
 * use UDP. Returns null if the port is already reserved.
 */
async function reserve(port: number): Promise<{ readonly close: () => void } | null> {
  try {
    const socket = await Bun.udpSocket({ hostname: "127.0.0.1", port });
    socket.unref();
    return socket;
  } catch {
    return null;
  }
}

function isFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}
