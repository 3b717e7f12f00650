import { expect } from "bun:test";
import { Deployment } from "../../../harness/deployment.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { raftkv } from "../../raftkv-process.ts";

longTest("member add tells a certificate that does not fit from a server that does not run", async () => {
  await using at = await Deployment.create();
  for (const args of [["localhost"], ["10.9.9.9", "--out", "other"]])
    await raftkv(["cert", "server", ...args], { cwd: at.directory });
  at.launch(0, { peers: [0], flags: ["--tls", "server"] });
  const connection = ["--address", at.address(0), "--tls", "server"];
  await waitFor("a leader", async () => (await at.run("put", "k", "v", ...connection)).code === 0);
  const address = `127.0.0.2:${at.basePort + 1}`;
  const add = async (): Promise<string> =>
    (await at.run("member", "add", "1", "--at", address, ...connection)).stderr;
  expect(await add()).toContain("start it first");
  at.launch(1, { flags: ["--tls", "other", "--join", at.address(0), "--listen", address] });
  const error = await waitFor("server 1 listens", async () => {
    const text = await add();
    return text.includes("the port is closed") ? null : text;
  });
  expect(error).toMatch(/a server runs at .*certificate.*127\.0\.0\.2/);
});

longTest("member update changes the peer URLs", async () => {
  await using at = await Deployment.create({ style: "etcd" });
  await at.bootstrap([0]);
  const { code } = await at.run(
    "member",
    "update",
    "0",
    "--peer-urls",
    at.peerUrl(1),
    "--address",
    at.clientUrl(0),
  );
  expect(code).toBe(0);
  expect(await at.call(0, "cluster/member/list")).toMatchObject({ members: [{ peerURLs: [at.peerUrl(1)] }] });
});

longTest("member update does not cut off a server that a frontend runs", async () => {
  await using at = await Deployment.create();
  await at.startFrontend();
  await at.startRaft(1);
  const { code, stderr } = await at.run("member", "update", "0", "--peer-urls", at.peerUrl(1));
  expect([code, stderr]).toEqual([6, expect.stringContaining("is run by this frontend")]);
  expect((await at.leader([0])).members).toMatchObject([{ address: at.address(0) }]);
});
