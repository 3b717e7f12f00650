import { EventEmitter } from "node:events";
import type { ByteStream } from "../../src/net/grpc/tcp-socket.ts";
import type { CallContext } from "../../src/api/rpc-server.ts";
import { CallRecord } from "../../src/net/grpc/server/call-record.ts";

/** Returns what a handler knows of a call whose client has not said who it is. */
export function anonymousCall(remainingMs: number | null = null): CallContext {
  return {
    remainingMs,
    record: new CallRecord(),
    header: () => null,
    memory: { enterGate: async () => {}, keepInsideGate() {} },
    connection: new EventEmitter() as ByteStream,
  };
}
