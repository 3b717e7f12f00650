/** Settings of etcd that take several processes to show. */
import { expect } from "bun:test";
import { join } from "node:path";
import { Deployment } from "../../harness/deployment.ts";
import { notifySocket } from "../../harness/notify-socket.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

async function post(url: string, path: string, request: object) {
  const response = await fetch(`${url}/v3/${path}`, { method: "POST", body: JSON.stringify(request) });
  return { status: response.status, text: await response.text() };
}

function puts(count: number): object {
  return { success: Array.from({ length: count }, (_, at) => ({ request_put: { key: btoa(`k${at}`) } })) };
}

longTest(
  "a member with a file of settings tells systemd when it is ready, and admits what one without them replicates",
  async () => {
    await using members = await Deployment.create({ style: "etcd" });
    const { directory } = members;
    const url = members.clientUrl(0);
    using systemd = notifySocket(join(directory, "notify"));
    const settings = {
      name: "m0",
      "listen-client-urls": url,
      "listen-peer-urls": members.peerUrl(0),
      "initial-cluster": `m0=${members.peerUrl(0)},m1=${members.peerUrl(1)}`,
      "max-txn-ops": 1024,
      "max-request-bytes": 20_000_000,
      "max-learners": 0,
      "log-outputs": ["stderr", "own.log"],
    };
    await Bun.write(join(directory, "etcd.yml"), Bun.YAML.stringify(settings));
    const prefix = ["env", `NOTIFY_SOCKET=${directory}/notify`, "ETCD_CONFIG_FILE=etcd.yml"];
    const first = members.launch(0, { prefix, isBare: true });
    await waitFor("m0 has logged", () => first.output() !== "");
    expect(systemd.messages()).not.toContain("READY=1");
    members.launch(1, { peers: [0, 1], flags: ["--enable-grpc-gateway=false", "--max-learners=0"] });
    await waitFor("m0 is ready", () => systemd.messages().includes("READY=1"));

    expect((await post(url, "kv/txn", puts(1024))).text).toContain('"succeeded":true');
    expect((await post(url, "kv/txn", puts(1025))).text).toContain("too many operations");
    const put = (bytes: number) => post(url, "kv/put", { key: btoa("k"), value: btoa("v".repeat(bytes)) });
    expect((await put(17_000_000)).status).toBe(200);
    expect((await put(20_100_000)).text).toContain("request is too large");
    const learner = { peerURLs: [members.peerUrl(2)], isLearner: true };
    expect((await post(url, "cluster/member/add", learner)).text).toContain("too many learner members");
    expect((await post(members.clientUrl(1), "kv/range", { key: btoa("k") })).status).toBe(404);
    expect(await Bun.file(join(directory, "own.log")).text()).toContain("ready to serve client requests");
  },
);
