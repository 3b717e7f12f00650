import { once } from "node:events";
import { connect, createServer, type AddressInfo, type Socket } from "node:net";

const PACKET_BYTES = 16 * 1024;

interface Link {
  readonly kilobits?: number;
  readonly roundTripMs?: number;
}

export interface SlowProxy extends Disposable {
  readonly address: string;
  readonly maxAnswerBytesInFlight: number;
}

/** Accepts any number of bytes at once, and passes them on as a narrow or long link would. */
export async function startSlowProxy(target: string, link: Link): Promise<SlowProxy> {
  let maxBytes = 0;
  const server = createServer((client) => {
    const member = connect(Number(target.split(":").at(-1)), "127.0.0.1");
    forward(client, member, link);
    forward(member, client, link, (bytes) => (maxBytes = Math.max(maxBytes, bytes)));
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  return {
    address: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    get maxAnswerBytesInFlight() {
      return maxBytes;
    },
    [Symbol.dispose]: () => void server.close(),
  };
}

function forward(
  from: Socket,
  to: Socket,
  { kilobits = Infinity, roundTripMs = 0 }: Link,
  onInFlight?: (bytes: number) => void,
): void {
  let inFlightBytes = 0;
  let freeMs = 0;
  let queue = Promise.resolve();
  const deliver = async (packet: Buffer, dueMs: number): Promise<void> => {
    if (to.destroyed) return;
    if (dueMs > performance.now()) await Bun.sleep(dueMs - performance.now());
    to.write(packet);
    inFlightBytes -= packet.length;
  };
  from.setNoDelay().on("error", () => {});
  from.on("close", () => to.destroy());
  from.on("data", (bytes: Buffer) => {
    inFlightBytes += bytes.length;
    onInFlight?.(inFlightBytes);
    for (let at = 0; at < bytes.length; at += PACKET_BYTES) {
      const packet = bytes.subarray(at, at + PACKET_BYTES);
      freeMs = Math.max(freeMs, performance.now()) + (8 * packet.length) / kilobits;
      const dueMs = freeMs + roundTripMs / 2;
      queue = queue.then(() => deliver(packet, dueMs));
    }
  });
}
