import { RpcServer, type Handlers } from "../../src/api/rpc-server.ts";
import { byteStringOf } from "../../src/base/byte-string.ts";
import { MessageCursor } from "../../src/base/protobuf/message-cursor.ts";
import { decodePut, decodeTransaction } from "../../src/engine/kv/txn/transaction-codec.ts";
import type { PutOperation } from "../../src/engine/kv/txn/transaction.ts";
import type { GrpcMethodImplementation } from "../../src/net/grpc/server/server-call.ts";
import { createUnaryMethod } from "../../src/net/grpc/server/unary-method.ts";
import { allHandlers, unexpected } from "../harness/handlers.ts";
import { freePorts } from "../harness/free-ports.ts";

export interface FakeFrontend extends AsyncDisposable {
  readonly address: string;
}

export type ReceivedPut = PutOperation & { readonly value: string | null };

/** Serves the puts of a Put or a Txn of etcd. May throw GrpcError. */
type Write = (puts: readonly ReceivedPut[]) => Promise<void> | void;

/** A response of etcd's API that has only a header. */
const HEADER_WITH_REVISION_7 = Buffer.of(0x0a, 2, 0x18, 7);
const SUCCEEDED_TRANSACTION = Buffer.of(...HEADER_WITH_REVISION_7, 0x10, 1);

function withString(put: PutOperation): ReceivedPut {
  return { ...put, value: put.value === null ? null : byteStringOf(put.value) };
}

/** Serves a FrontEnd in this process, on a free port. An RPC without a handler fails. */
export async function fakeFrontend(
  handlers: Partial<Handlers<"FrontEnd">>,
  write: Write = unexpected,
  otherMethods: readonly (readonly [path: string, method: GrpcMethodImplementation])[] = [],
): Promise<FakeFrontend> {
  const server = new RpcServer();
  server.addService("FrontEnd", {
    ...allHandlers("FrontEnd"),
    ExpiringClients: async () => ({}),
    CompareMembers: async () => ({ verdicts: [0, 1, 2].map((id) => ({ id, state: "equal", why: "" })) }),
    ...handlers,
  });
  const serving = (putsOf: (request: MessageCursor) => readonly PutOperation[]): GrpcMethodImplementation =>
    createUnaryMethod((request, call) => {
      const respond = async (): Promise<Buffer> => {
        const puts = putsOf(new MessageCursor(request)).map(withString);
        if (puts.length === 0) return SUCCEEDED_TRANSACTION;
        await write(puts);
        return HEADER_WITH_REVISION_7;
      };
      void respond().then(
        (response) => call.reply(response),
        (error) => call.fail(error),
      );
    });
  server.addMethods([
    ...otherMethods,
    ["/etcdserverpb.KV/Put", serving((request) => [decodePut(request)])],
    [
      "/etcdserverpb.KV/Txn",
      serving((request) => decodeTransaction(request).success.filter((each) => each.kind === "put")),
    ],
  ]);
  const port = await freePort();
  await server.listen(["127.0.0.1"], port);
  return { address: `127.0.0.1:${port}`, [Symbol.asyncDispose]: () => server.close() };
}

/** Resolves to a free port of 127.0.0.1. */
export function freePort(): Promise<number> {
  return freePorts(1);
}
