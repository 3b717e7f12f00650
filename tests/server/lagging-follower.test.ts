/** Rule L8 for whole members, in virtual time: a follower that cannot keep up sends its clients elsewhere. */
import * as grpc from "@grpc/grpc-js";
import { expect, test } from "bun:test";
import { FailoverConnection } from "../../src/client/core/connection.ts";
import { RPCS } from "../../src/client/core/rpcs.ts";
import { openPlaintextSocket } from "../../src/net/grpc/client/client-socket.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { FAR_BEHIND_ERROR_TEXT } from "../../src/net/wire/etcd-errors.ts";
import type { SimMachine } from "../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import { etcdRequest, type SimEtcdRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import { SdkChannel } from "../../src/sim/world/clients/programs/sdk-channel.ts";
import { longTest } from "../long-test.ts";
import { atSite } from "./recording/simulated-site.ts";

const REFUSAL = `etcdserver: ${FAR_BEHIND_ERROR_TEXT}`;
const GET = etcdRequest("KV/Range", [1, "small"]);

interface Story {
  readonly site: ClusterSite;
  readonly leader: SimMachine;
  readonly follower: SimMachine;
  /** Limits what the leader's connections to the follower carry to `bytes` in each `delayMs`. */
  readonly setLink: (bytes: number, delayMs: number) => void;
  /** Writes 200 kB a second at the leader. */
  readonly writeFor: (seconds: number) => Promise<void>;
  /** Calls the follower. Resolves to the error's text or to "OK", and to the whole seconds that the call took. */
  readonly call: (request: SimEtcdRequest) => Promise<readonly [outcome: string, seconds: number]>;
}

function withFollower(story: (parts: Story) => Promise<void>): Promise<void> {
  return atSite(1, async (site) => {
    for (const machine of site.machines) {
      machine.flags.initialCluster = site.machines.map(({ address }) => address);
      machine.start();
    }
    await site.learnClusterIdFromEach(site.machines);
    await site.sleep(6000);
    site.callTimeoutMs = 30_000;
    const statuses = await site.statusesOf(site.machines);
    const leader =
      site.machines[statuses.findIndex((each) => each?.id === each?.leaderId)] ?? expect.unreachable();
    const follower = site.machines.find((each) => each !== leader) ?? expect.unreachable();
    const setLink = (bytes: number, delayMs: number): void => {
      site.network.latencyUs = (sender) => {
        const isLimited = sender.process.host === leader.host && sender.peer.process.host === follower.host;
        sender.bufferBytes = isLimited ? bytes : 1 << 20;
        return isLimited ? 1000 * delayMs : 100;
      };
    };
    setLink(1 << 20, 1);
    await story({
      site,
      leader,
      follower,
      setLink,
      async writeFor(seconds) {
        for (let puts = 0; puts < 5 * seconds; puts++)
          await Promise.all([
            site.callEtcdApi(leader, etcdRequest("KV/Put", [1, "k"], [2, Buffer.alloc(40_000)])),
            site.sleep(200),
          ]);
      },
      async call(request) {
        const beganAtMs = site.clock.nowMs();
        const answer = await site.callEtcdApi(follower, request);
        return [
          typeof answer === "string" ? answer : "OK",
          Math.floor((site.clock.nowMs() - beganAtMs) / 1000),
        ];
      },
    });
  });
}

/** The follower's link carries about 20 kB a second, and it is a megabyte behind. */
function withLaggingFollower(story: (parts: Story) => Promise<void>): Promise<void> {
  return withFollower(async (parts) => {
    parts.setLink(1000, 20);
    await parts.writeFor(7);
    await story(parts);
  });
}

test("L8: a follower that cannot keep up refuses a read after 2 s, then all calls at once, until it has caught up", () =>
  withLaggingFollower(async ({ site, leader, follower, setLink, call }) => {
    expect(await call(GET)).toEqual([REFUSAL, 2]);
    expect(await call(GET)).toEqual([REFUSAL, 0]);
    expect(await call(etcdRequest("KV/Put", [1, "refused"]))).toEqual([REFUSAL, 0]);
    expect(await call(etcdRequest("KV/Range", [1, "small"], [7, 1]))).toEqual(["OK", 0]);

    const { privilegedDialer } = site.authenticator;
    const key = Buffer.from("refused");
    const frontend = new RpcClient("FrontEnd", follower.address, privilegedDialer);
    const store = new RpcClient("KeyValueStore", follower.address, privilegedDialer);
    const refusal = { code: "UNAVAILABLE", error: expect.stringContaining(FAR_BEHIND_ERROR_TEXT) };
    expect(await frontend.call("Get", { key }, 1000)).toMatchObject(refusal);
    expect(await frontend.call("Put", { key }, 1000)).toMatchObject(refusal);
    expect(await store.call("Get", { arg: key, consistency: "LINEARIZABLE" }, 1000)).toMatchObject(refusal);

    setLink(1 << 20, 1);
    await site.sleep(1000);
    expect(await call(GET)).toEqual(["OK", 0]);
    const refused = await site.callEtcdApi(leader, etcdRequest("KV/Range", [1, "refused"]));
    expect(typeof refused === "string" ? refused : refused.integerField(4)).toBe(0);
  }));

longTest("L8: the probes of a follower that refuses its clients fail at once, and say why", () =>
  withLaggingFollower(async ({ site, leader, follower, setLink }) => {
    const probe = async ({ address }: SimMachine, path: string): Promise<readonly [string, number]> => {
      const beganAtMs = site.clock.nowMs();
      const socket = openPlaintextSocket(address);
      let response = "";
      socket.on("data", (bytes: Buffer) => (response += bytes.toString()));
      socket.write(Buffer.from(`GET ${path} HTTP/1.0\r\nhost: localhost\r\n\r\n`));
      await new Promise((resolve) => socket.on("end", resolve));
      socket.destroy();
      return [response, Math.floor((site.clock.nowMs() - beganAtMs) / 1000)];
    };
    const refusal = expect.stringMatching(new RegExp(`^HTTP/1.1 503.*${REFUSAL}`, "s"));
    const success = expect.stringMatching(/^HTTP\/1.1 200/);
    expect(await probe(follower, "/readyz")).toEqual([refusal, 2]);
    for (const path of ["/readyz", "/health"]) expect(await probe(follower, path)).toEqual([refusal, 0]);
    for (const path of ["/livez", "/health?serializable=true"])
      expect(await probe(follower, path)).toEqual([success, 0]);
    expect(await probe(leader, "/readyz")).toEqual([success, 0]);

    setLink(1 << 20, 1);
    await site.sleep(1000);
    expect(await probe(follower, "/readyz")).toEqual([success, 0]);
  }),
);

longTest("L8: a write that was sent keeps waiting, and shows the lag to later ones", () =>
  withLaggingFollower(async ({ site, setLink, call }) => {
    const sent = call(etcdRequest("KV/Put", [1, "sent"]));
    await site.sleep(3000);
    expect(await call(etcdRequest("KV/Put", [1, "refused"]))).toEqual([REFUSAL, 0]);
    setLink(1 << 20, 1);
    expect(await sent).toEqual(["OK", 3]);
  }),
);

longTest("L8: the TypeScript client goes to another member", () =>
  withLaggingFollower(async ({ site, leader, follower }) => {
    const connection = new FailoverConnection({
      grpc,
      dial: (address) => new SdkChannel(address, () => {}),
      metadataFor: () => ({}),
      addresses: [follower.address, leader.address],
      firstAddressIndex: 0,
      account: null,
      timeoutMs: 3000,
    });
    const beganAtMs = site.clock.nowMs();
    const { count } = await connection.read(
      RPCS.range,
      { key: Buffer.from("k") },
      connection.newTimeBudget(),
    );
    expect([count, Math.floor((site.clock.nowMs() - beganAtMs) / 1000)]).toEqual([1n, 2]);
    connection.close();
  }),
);

test("L8: a follower that is about to catch up answers late", () =>
  withFollower(async ({ setLink, writeFor, call }) => {
    setLink(1000, 8);
    await writeFor(1);
    expect(await call(GET)).toEqual(["OK", 2]);
  }));

longTest("L8: a follower that is only distant answers", () =>
  withFollower(async ({ setLink, writeFor, call }) => {
    setLink(1 << 20, 120);
    const writing = writeFor(5);
    for (let reads = 0; reads < 20; reads++) expect((await call(GET))[0]).toBe("OK");
    await writing;
  }),
);
