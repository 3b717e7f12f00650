/** The JSON gateway of a process with 128 MiB builds large answers only when they have a slot. The tests run in virtual time. */
import { expect } from "bun:test";
import { EventEmitter } from "node:events";
import { jsonGateway } from "../../../src/api/http/json-gateway.ts";
import { memoryBudgetWithin, memoryShares, sharesOfBudget } from "../../../src/base/process/memory-shares.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { GrpcServer } from "../../../src/net/grpc/server/server.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { longTest } from "../../long-test.ts";
import { serverOptions } from "../../net/grpc/serving.ts";
import { atSite } from "../../server/recording/simulated-site.ts";

const MIB = 1024 * 1024;

/** A client that has sent a request. It reads nothing until `read` is called. */
interface Client {
  readonly response: Promise<Response>;
  readonly wasAborted: () => boolean;
  /** Resolves to the length of the body. */
  readonly read: () => Promise<number>;
}

type Post = (path: "kv/put" | "kv/deleterange" | "watch") => Client;

const pairOf = (bytes: number): Buffer => encodeMessage([[5, Buffer.alloc(bytes)]]);

function answerWith(field: number, message: Buffer): ReturnType<typeof createUnaryMethod> {
  const framed = frameMessage(encodeMessage([[field, message]]));
  return createUnaryMethod((_, call) => {
    call.send(framed);
    call.end();
  });
}

/** A put returns a previous value of 1 MiB, a watch has an event of 5 MiB, and a delete has a small answer. */
function withGateway(story: (post: Post) => Promise<void>): Promise<void> {
  return atSite(1, (site) => {
    const process = site.network.startProcess("gateway");
    process.localValues.set(memoryShares, sharesOfBudget(memoryBudgetWithin(128 * MIB)));
    return process.run(() => {
      const server = new GrpcServer(
        serverOptions({
          "/etcdserverpb.KV/Put": answerWith(2, pairOf(MIB)),
          "/etcdserverpb.KV/DeleteRange": answerWith(3, pairOf(1)),
          "/etcdserverpb.Watch/Watch": answerWith(11, encodeMessage([[2, pairOf(5 * MIB)]])),
        }),
      );
      const handle = jsonGateway((connection) => server.serve(connection));
      return story((path) => {
        const responseEvents = Object.assign(new EventEmitter(), { destroyed: false });
        const close = (): void => void Object.assign(responseEvents, { destroyed: true }).emit("close");
        const response = Promise.resolve(
          handle({
            method: "POST",
            target: `/v3/${path}`,
            header: () => null,
            headerNames: () => [],
            body: Buffer.from("{}"),
            connection: createMemorySocketPair({}).server,
            responseEvents,
            beginChunk() {},
            chargeMemory() {},
            abortUnread: close,
          }),
        );
        const read = async (): Promise<number> => {
          let bytes = 0;
          for await (const part of (await response).body ?? []) bytes += part.length;
          close();
          return bytes;
        };
        return { response, wasAborted: () => responseEvents.destroyed, read };
      });
    });
  });
}

longTest("I3: large answers of writes wait until others are read, and small calls pass them", () =>
  withGateway(async (post) => {
    const clients = Array.from({ length: 60 }, () => post("kv/put"));
    await Bun.sleep(2000);
    expect(clients.filter(({ response }) => Bun.peek.status(response) === "fulfilled").length).toBeWithin(
      1,
      25,
    );
    expect(await post("kv/deleterange").read()).toBeLessThan(100);
    expect(Math.min(...(await Promise.all(clients.map(({ read }) => read()))))).toBeGreaterThan(MIB);
  }),
);

longTest(
  "I4: a client that stops reading a long line loses its connection, but only if another line waits",
  () =>
    withGateway(async (post) => {
      const stalled = [post("watch"), post("watch")];
      await Bun.sleep(60_000);
      expect(stalled.filter(({ wasAborted }) => wasAborted())).toHaveLength(0);
      expect(await post("watch").read()).toBeGreaterThan(5 * MIB);
      expect(stalled.filter(({ wasAborted }) => wasAborted())).toHaveLength(1);
    }),
);
