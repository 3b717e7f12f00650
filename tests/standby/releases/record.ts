/**
 * Takes a standby of a release to each stage, and packs its files and those of its source into <commit>.tar.gz beside this script.
 *
 *   bun tests/standby/releases/record.ts COMMIT
 */
import { equal } from "node:assert/strict";
import { rm } from "node:fs/promises";
import { connect, createServer, type AddressInfo } from "node:net";
import { $ } from "bun";
import { splitAddress } from "../../../src/net/grpc/client/client-socket.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { earlierRelease } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { Pair, put, untilSaid, type Stage } from "./pair.ts";

/** Each such value fills one step of a load. */
const STEP_BYTES = 600_000;

const STAGES: Readonly<Record<Stage, (pair: Pair) => Promise<void>>> = {
  async loading(pair) {
    for (const key of ["large/1", "large/2", "large/3"]) await put(pair.source, key, "v".repeat(STEP_BYTES));
    let sentBytes = 0;
    const isCut = (): boolean => sentBytes > 1.5 * STEP_BYTES;
    const proxy = createServer((agent) => {
      const standby = connect(splitAddress(pair.standby.clientAddress(0)));
      for (const socket of [agent, standby]) socket.on("error", () => socket.destroy());
      standby.pipe(agent);
      agent.on("data", (bytes) => {
        sentBytes += bytes.length;
        if (!isCut()) standby.write(bytes);
      });
    });
    await new Promise<void>((resolve) => proxy.listen(0, "127.0.0.1", resolve));
    const agent = pair.follow("run", [], `127.0.0.1:${(proxy.address() as AddressInfo).port}`);
    await waitFor("the second part is cut off", isCut);
    await agent.stop("SIGKILL");
    proxy.close();
  },
  async following(pair) {
    const agent = pair.follow("run");
    await pair.untilProven();
    await agent.stop("SIGKILL");
  },
  async held(pair) {
    await STAGES.following(pair);
    await pair.source.kill([0]);
    await rm(pair.source.dataDirectory(0), { recursive: true });
    await pair.source.start(0);
    await put(pair.source, "unrelated", "");
    const agent = pair.follow("run");
    await untilSaid(agent, "keeps its data");
    await agent.stop("SIGTERM");
  },
  async fenced(pair) {
    await STAGES.sealed(pair);
    await pair.source.call(0, "auth/user/add", { name: "late", password: "example" });
    // Its plan sees the new user, and removes the seal.
    await pair.follow("takeover").ended;
  },
  async sealed(pair) {
    await STAGES.following(pair);
    await (await pair.seal()).stop("SIGKILL");
  },
  async open(pair) {
    await STAGES.sealed(pair);
    await pair.source.kill([0]);
    equal((await pair.follow("takeover", ["--yes"]).ended).code, 0);
  },
};

const commit = Bun.argv[2] ?? "";
await using files = await temporaryDirectory();
for (const [stage, reach] of Object.entries(STAGES)) {
  await using pair = await Pair.create(earlierRelease(commit));
  const { source, standby } = pair;
  await pair.start();
  await source.call(0, "lease/grant", { ID: 7, TTL: 3600 });
  await source.call(0, "auth/user/add", { name: "alice", password: "example" });
  await put(source, "key", "first");
  await put(source, "key", "second", 7);
  await reach(pair);
  process.stdout.write(`${stage}: ${JSON.stringify((await standby.status(0)).standby)}\n`);
  // A standby refuses this call before its first load.
  if (stage !== "loading")
    equal((await standby.server(0).call("TakeSnapshot", { anyServer: true }, 30_000)).error, "");
  for (const [name, cluster] of Object.entries({ source, standby })) {
    await cluster.stop([0]);
    await $`env cp -r --sparse=always ${cluster.dataDirectory(0)} ${files.path}/${stage}-${name}`;
  }
}
await $`tar -czf ${import.meta.dir}/${commit}.tar.gz --sparse --exclude=reserve --owner=0 --group=0 -C ${files.path} .`;
