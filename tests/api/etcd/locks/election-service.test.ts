/** The service Election by itself, on a store that the test controls. */
import { afterEach, expect, test } from "bun:test";
import { electionService } from "../../../../src/api/etcd/locks/election-service.ts";
import { ResponseHeaderEncoder } from "../../../../src/api/etcd/header.ts";
import type { EtcdContext } from "../../../../src/api/etcd/context.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { WatchHub } from "../../../../src/engine/watch/watch-hub.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { applyAll } from "../../../engine/kv/machines.ts";
import { closeAll, startServer } from "../../../net/grpc/serving.ts";
import { EtcdApi, failure } from "../../../conformance/any-etcd/etcd-api.ts";
import { EVERY_RIGHT } from "../../every-right.ts";

afterEach(closeAll);

const NO_IDS = { request: null, routed: null };

function proclaim(value: string): Command {
  const operation = { kind: "put", key: "e/1", value, lease: 1n, wantsFormer: false } as const;
  return { kind: "operation", operation, ...NO_IDS };
}

test("G6: an observer whose next leader has a damaged value gets a status", async () => {
  const machine = new KvStateMachine();
  const context = {
    machine,
    watchHub: new WatchHub(machine),
    queue: new FairScheduler(),
    headerEncoder: new ResponseHeaderEncoder("cluster", 0, () => 1),
    access: { prepareLinearizableRead: async () => {} },
    authorizer: EVERY_RIGHT,
  };
  const { port } = await startServer(Object.fromEntries(electionService(context as unknown as EtcdContext)));
  const client = new EtcdApi(`127.0.0.1:${port}`);
  using _ = { [Symbol.dispose]: () => client.close() };
  applyAll(machine, [{ kind: "grantLease", lease: 1n, ttlSeconds: 10, ...NO_IDS }, proclaim("first")]);
  context.watchHub.onEntriesApplied();
  const leaders = client.observe("e");
  await leaders.next();
  for (const segment of machine.store.segments.all()) {
    segment.readValue = () => {
      throw new RaftKvError("corruption", "a value is damaged");
    };
  }
  applyAll(machine, [proclaim("second")]);
  context.watchHub.onEntriesApplied();
  expect(await failure(leaders.next())).toStartWith('14 the value of key "e/1" at revision');
});
