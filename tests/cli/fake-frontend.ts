import { createServer } from "node:net";
import { RpcServer, type Handlers } from "../../src/api/rpc-server.ts";

export interface FakeFrontend extends AsyncDisposable {
  readonly address: string;
}

/** Serves a FrontEnd in this process, on a free port. An RPC without a handler fails. */
export async function fakeFrontend(handlers: Partial<Handlers<"FrontEnd">>): Promise<FakeFrontend> {
  const server = new RpcServer();
  server.add("FrontEnd", {
    StartRaft: missing,
    NewCluster: missing,
    StartServer: missing,
    StopServer: missing,
    WhoAmI: missing,
    ReplaceServer: missing,
    Get: missing,
    Put: missing,
    PutMany: missing,
    Status: missing,
    AddMember: missing,
    PromoteMember: missing,
    RemoveMember: missing,
    TransferLeadership: missing,
    ...handlers,
  });
  const port = await freePort();
  await server.listen(["127.0.0.1"], port);
  return { address: `127.0.0.1:${port}`, [Symbol.asyncDispose]: () => server.close() };
}

async function missing(): Promise<never> {
  throw new Error("unexpected call");
}

/** Returns a port of 127.0.0.1 that is free at this moment. */
export async function freePort(): Promise<number> {
  const { promise, resolve, reject } = Promise.withResolvers<number>();
  const probe = createServer();
  probe.once("error", reject);
  probe.listen(0, "127.0.0.1", () => {
    const address = probe.address();
    const port = typeof address === "object" && address !== null ? address.port : 0;
    probe.close(() => resolve(port));
  });
  return promise;
}
