import { once } from "node:events";
import { connect, createServer, type AddressInfo, type Socket } from "node:net";

/** Passes connections on to `target`. It cuts a connection instead of passing on the bytes for which `cutsAt` returns true. */
export async function startProxy(target: string) {
  const sockets = new Set<Socket>();
  const server = createServer((client) => {
    const member = connect(Number(target.split(":").at(-1)), "127.0.0.1");
    client.pipe(member);
    member.on("data", (bytes: Buffer) =>
      proxy.cutsAt(bytes) ? proxy.cut() : proxy.isMuted || client.write(bytes),
    );
    for (const socket of [client, member]) {
      sockets.add(socket.setNoDelay());
      socket.on("error", () => {}).on("close", () => [client.destroy(), member.destroy()]);
    }
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const proxy = {
    address: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    /** Drops all answers, until the next cut. */
    isMuted: false,
    cutsAt: (_bytes: Buffer) => false,
    cut() {
      for (const socket of sockets) socket.destroy();
      proxy.isMuted = false;
    },
    [Symbol.dispose]() {
      proxy.cut();
      server.close();
    },
  };
  return proxy;
}
