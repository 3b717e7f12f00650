import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { RpcServer } from "../../src/api/rpc-server.ts";
import { nativeRoutes } from "../../src/frontend/native-routes.ts";
import { Router } from "../../src/frontend/router.ts";
import type { Cluster } from "../../src/routing/calls/cluster.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { sendUnaryRequest } from "../../src/net/grpc/client/unary-call.ts";
import { createMemorySocketPair } from "../../src/net/grpc/memory-socket.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { codecOfNativeMessage, services } from "../../src/net/wire/definition.ts";
import type { GetKey, KeyValue, PutManyArgs, WireReply } from "../../src/net/wire/wire.ts";

/** Long enough for a busy machine. Tests that wait for a timeout use BRIEF_MS. */
export const PATIENT_MS = 20_000;
export const BRIEF_MS = 1500;

const limits = { maxKeyBytes: 64, maxValueBytes: 1024, maxPendingBytes: 1 << 20 };

/** The routes of Get, Put and PutMany, with a client in the same process. */
export class Routing {
  readonly current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR);
  readonly router = new Router({ currentCluster: this.current, limits, requestTimeoutMs: PATIENT_MS });
  readonly #server = new RpcServer();
  readonly #client = new GrpcClient("", {
    maxMessageBytes: Infinity,
    open: () => {
      const { client, server } = createMemorySocketPair({});
      this.#server.serve(server);
      return client;
    },
  });

  constructor(cluster: Cluster | "changing" | null = "changing") {
    this.#server.addMethods(nativeRoutes(this.router, this.#server.queue));
    this.routeTo(cluster);
  }

  routeTo(cluster: Cluster | "changing" | null): void {
    this.current.set(cluster);
  }

  put(put: KeyValue, callerMs: number | null): Promise<WireReply> {
    return this.#call("Put", put, callerMs);
  }

  putMany(batch: PutManyArgs, callerMs: number | null): Promise<WireReply> {
    return this.#call("PutMany", batch, callerMs);
  }

  get(get: GetKey, callerMs: number | null): Promise<WireReply> {
    return this.#call("Get", get, callerMs);
  }

  /** The client has no timer of its own, so a busy machine cannot make it miss the reply. */
  send(method: "Get" | "Put" | "PutMany", request: Buffer, callerMs: number | null): Promise<Buffer> {
    return new Promise((resolve, reject) => {
      const options = { timeoutMs: callerMs ?? Infinity };
      sendUnaryRequest(
        this.#client,
        `/raft.FrontEnd/${method}`,
        frameMessage(request),
        options,
        (answer, end) => (answer === null ? reject(end.error) : resolve(answer)),
      ).dropDeadline();
    });
  }

  async #call(
    method: "Get" | "Put" | "PutMany",
    request: object,
    callerMs: number | null,
  ): Promise<WireReply> {
    const answer = await this.send(method, services.FrontEnd[method].requestSerialize(request), callerMs);
    return codecOfNativeMessage("raft.Reply").decode(answer);
  }
}
