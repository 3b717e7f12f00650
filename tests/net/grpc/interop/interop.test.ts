import { afterAll, expect, test } from "bun:test";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { CASES } from "./interop-cases.ts";
import { callsOf, grpcJsCalls } from "./interop-client.ts";
import { interopMethods, startGrpcJsServer } from "./interop-service.ts";
import { closeAll, newClient, onCleanUp, startServer } from "../serving.ts";

afterAll(closeAll);

const { port } = await startServer(Object.fromEntries(interopMethods));

const grpcJs = grpcJsCalls(port);
onCleanUp(grpcJs.close);

const grpcJsServer = await startGrpcJsServer();
onCleanUp(grpcJsServer.close);

for (const [name, run] of Object.entries(CASES)) {
  test(`${name}: grpc-js calls our server`, () => run(grpcJs.open));
  test(`${name}: our client calls grpc-js`, () => run(callsOf(newClient(grpcJsServer.port))));
  test(`${name}: our client calls our server`, () => run(callsOf(newClient(port))));
}

test("grpc-js gets the status of a request that is refused while it is being sent", async () => {
  const call = grpcJs.open("TestService.UnaryCall");
  call.send({ payload: { body: new Uint8Array(10_000_000) } });
  call.finish();
  expect((await call.end()).status).toBe(STATUS.resourceExhausted);
});
