import { createConnection, createServer, type Socket } from "node:net";
import { pipeline } from "node:stream";
import { splitAddress } from "../../src/net/grpc/client/client-socket.ts";

/** Stands in for a load balancer. Disposing it also ends its connections. */
export function forward(from: string, to: string, passes: "all" | "only gRPC" = "all"): Disposable {
  const sockets = new Set<Socket>();
  const server = createServer((socket) => {
    sockets.add(socket);
    socket.on("error", () => {});
    socket.once("data", (first: Buffer) => {
      if (passes === "only gRPC" && first.toString().startsWith("GET ")) return void socket.destroy();
      const member = createConnection(splitAddress(to));
      member.write(first);
      pipeline(socket, member, socket, () => {});
    });
  });
  server.listen(splitAddress(from));
  return {
    [Symbol.dispose](): void {
      server.close();
      for (const socket of sockets) socket.destroy();
    },
  };
}
