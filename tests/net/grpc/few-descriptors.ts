/**
 * attacks.test.ts starts this script with a low limit of open files. Two servers have a method that opens 50 files. It
 * ends with its standard input.
 */
import { closeSync, openSync } from "node:fs";
import { GrpcServer } from "../../../src/net/grpc/server/server.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";

const openFiles = createUnaryMethod((request, call) => {
  const files = Array.from({ length: 50 }, () => openSync("/dev/null", "r"));
  files.forEach(closeSync);
  call.send(frameMessage(request));
  call.end();
});
const port = Number(process.argv[2]);
for (const each of [port, port + 1]) {
  const server = new GrpcServer({
    methods: new Map([["/test.Service/Open", openFiles]]),
    http: () => new Response("not gRPC"),
    maxMessageBytes: 1000,
  });
  await server.listen(["127.0.0.1"], each);
}
await Bun.write(Bun.stdout, "ready");
await Bun.stdin.text();
process.exit();
