import { expect } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { $ } from "bun";
import { connect } from "../../../src/client/sdk/index.ts";
import { startCluster } from "../../../src/client/sdk/testing/index.ts";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { startProxy } from "./proxy.ts";

const timeoutMs = Infinity;

longTest.each([
  ["127.0.0.1", "localhost"],
  ["localhost", "127.0.0.1"],
])("a certificate for %s is accepted there, and refused at %s", async (host, other) => {
  using stack = new DisposableStack();
  const directory = stack.adopt(mkdtempSync(join(tmpdir(), "raftkv-sdk-")), (path) =>
    rmSync(path, { recursive: true }),
  );
  const [certFile, keyFile] = [join(directory, "tls.crt"), join(directory, "tls.key")];
  const names = `subjectAltName=${host === "localhost" ? "DNS" : "IP"}:${host}`;
  await $`openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext ${names} -out ${certFile} -keyout ${keyFile}`.quiet();
  const flags = [
    `--cert-file=${certFile}`,
    `--key-file=${keyFile}`,
    `--trusted-ca-file=${certFile}`,
    "--client-cert-auth",
  ];
  await using cluster = await startCluster({ executable: EXECUTABLE, flags });
  const tls = { ca: readFileSync(certFile), cert: readFileSync(certFile), key: readFileSync(keyFile) };
  const at = (name: string) => ({ endpoints: cluster.endpoints.join().replace("127.0.0.1", name), tls });
  await using kv = await connect({ ...at(host), timeoutMs });
  await kv.put("k", "");
  await waitFor("a refusal", async () =>
    /does not match/.test(String(await connect({ ...at(other), timeoutMs: 1000 }).catch(String))),
  );
});

longTest("through a frontend, a lost answer is given again, and a forgotten one ends the call", async () => {
  await using stack = new AsyncDisposableStack();
  const cluster = stack.use(await Deployment.create({ settings: PATIENT }));
  await cluster.startFrontend();
  await cluster.startRaft(1);
  using proxy = await startProxy(cluster.frontendAddress);
  await using direct = await connect({ endpoints: cluster.frontendAddress, timeoutMs });
  await using kv = await connect({ endpoints: proxy.address, timeoutMs });
  for (const [key, bytes] of Object.entries({ ok: 10, unknownOutcome: 5000 })) {
    await kv.put("read", "v".repeat(bytes));
    proxy.isMuted = true;
    const outcome = kv.transaction({ success: [{ put: key, value: "" }, { get: "read" }] }).then(
      () => "ok",
      ({ code }) => code,
    );
    await waitFor("the write", () => direct.get(key));
    proxy.cut();
    expect([await outcome, (await direct.get(key))?.version]).toEqual([key, 1]);
  }
});

longTest("a wait for a lock outlasts an outage, and a lease that is granted after it is alive", async () => {
  await using cluster = await startCluster({ executable: EXECUTABLE });
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs });
  await using hasty = await waitFor("a client", () =>
    connect({ endpoints: cluster.endpoints, timeoutMs: 1000 }),
  );
  const first = await kv.lock("job", { ttl: 600 });
  const { second } = await waitFor("a waiter", async () => {
    const asked = hasty.lock("job", { ttl: 2 });
    await Promise.race([asked, kv.watch({ prefix: "job/", fromRevision: first.fencingToken + 1 }).next()]);
    return { second: asked };
  });
  await cluster.pause(0);
  const isAborted = kv.lease({ ttl: 6 }).then(({ signal }) => signal.aborted);
  await Bun.sleep(6000);
  await cluster.resume(0);
  await kv.delete(first.guard.key);
  expect(await isAborted).toBe(false);
  expect((await second).fencingToken).toBeGreaterThan(first.fencingToken);
});

longTest(
  "an update and a history do not mix the data of a cluster with that of its replacement",
  async () => {
    await using stack = new AsyncDisposableStack();
    const cluster = stack.use(await Deployment.create({ settings: PATIENT }));
    await cluster.startFrontend();
    await cluster.startRaft(1);
    await using kv = await connect({ endpoints: cluster.frontendAddress, timeoutMs });
    const fill = async (value: string) => {
      await using writer = await connect({ endpoints: cluster.frontendAddress, timeoutMs });
      await writer.put("k", value);
      for (let count = 0; count < 8; count++) await writer.put("long", value.repeat(200_000));
    };
    await fill("old");
    const changes = kv.history({ key: "long" });
    await changes.next();
    const updated = await kv
      .update("k", async (read) => {
        await cluster.startRaft(1).then(() => fill("new"));
        return `${read}+`;
      })
      .catch(({ code }) => code);
    const end = await Array.fromAsync(changes).then(
      () => "ok",
      ({ code }) => code,
    );
    expect([updated, await cluster.get("k"), end]).toEqual(["unknownOutcome", "new", "clusterChanged"]);
  },
);

longTest("a client writes nothing to another cluster among its endpoints", async () => {
  await using own = await startCluster({ executable: EXECUTABLE });
  await using other = await startCluster({ executable: EXECUTABLE });
  const endpoints = [...own.endpoints, ...other.endpoints];
  expect(await connect({ endpoints }).catch(({ code }) => code)).toBe("invalidArgument");
  await other.kill(0);
  await using kv = await connect({ endpoints, timeoutMs });
  await Promise.all([own.kill(0), other.restart(0)]);
  expect(await kv.get("k", { timeoutMs: 3000 }).catch(({ code }) => code)).toBe("clusterChanged");
  await Promise.all([kv.put("k", ""), own.restart(0)]);
  await using reader = await connect({ endpoints: other.endpoints, timeoutMs });
  expect([(await kv.get("k"))?.version, await reader.get("k")]).toEqual([1, undefined]);
});
