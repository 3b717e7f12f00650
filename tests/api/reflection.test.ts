import { afterEach, expect, test } from "bun:test";
import { reflectionService } from "../../src/api/reflection.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { ProtoFields } from "../../src/base/protobuf/proto-fields.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { FairScheduler } from "../../src/net/grpc/server/turn-queue.ts";
import { STATUS } from "../../src/net/grpc/status.ts";
import { closeAll, newClient, startServer } from "../net/grpc/serving.ts";

afterEach(closeAll);

/** Opens a stream, and returns a function that sends a request on it. */
async function connect(at: "member" | "frontend", version = "v1") {
  const { port } = await startServer(Object.fromEntries(reflectionService(at, new FairScheduler())));
  const path = `/grpc.reflection.${version}.ServerReflection/ServerReflectionInfo`;
  const stream = new ClientStream(newClient(port), path, { timeoutMs: 60_000 });
  const responses = stream[Symbol.asyncIterator]();
  return async (field: number, name: string): Promise<ProtoFields> => {
    stream.call.send(frameMessage(encodeMessage([[field, name]])));
    return new ProtoFields((await responses.next()).value);
  };
}

/** Returns the names of the files (field 4) or the services (field 6) in a response. */
function namesIn(response: ProtoFields, field: 4 | 6): readonly string[] {
  return response
    .messageField(field)
    .repeatedMessageField(1)
    .map((each) => each.byteStringField(1));
}

test.each([
  ["member", "v1"],
  ["frontend", "v1alpha"],
] as const)(
  "a %s lists in %s the services that users can call there, and describes each",
  async (at, version) => {
    const ask = await connect(at, version);
    const services = namesIn(await ask(7, "*"), 6);
    expect(services).toEqual(
      expect.arrayContaining(["raft.FrontEnd", "etcdserverpb.KV", "grpc.health.v1.Health"]),
    );
    expect(services).not.toContain("raft.Standby");
    expect(services.includes("raft.KeyValueStore")).toBe(at === "member");
    for (const service of services) expect(namesIn(await ask(4, service), 4)).not.toBeEmpty();
  },
);

test("a file is found by its name or any symbol, and comes with its imports", async () => {
  const ask = await connect("member");
  expect(namesIn(await ask(3, "lock.proto"), 4)).toEqual([
    "lock.proto",
    "rpc.proto",
    "auth.proto",
    "kv.proto",
  ]);
  for (const symbol of ["raft.FrontEnd.Delete", "raft.ListReply.cursor", "raft.Code", "raft.LOCAL"])
    expect(namesIn(await ask(4, symbol), 4)).toEqual(["raft.proto"]);
  expect(namesIn(await ask(4, "mvccpb.Event.EventType"), 4)).toEqual(["kv.proto"]);
});

test("an unknown name leaves the stream open, and a huge one ends it", async () => {
  const ask = await connect("member");
  for (const field of [3, 4, 6])
    expect((await ask(field, "raft.Nothing")).messageField(7).integerField(1)).toBe(STATUS.notFound);
  expect((await ask(6, "raft.Reply")).messageField(5).byteStringField(1)).toBe("raft.Reply");
  await expect(ask(4, "x".repeat(5000))).rejects.toThrow("too large");
});
