/** One real member, with a client and commands that call it. */
import { connect, type Client } from "../../../src/client/sdk/index.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { raftkv, type Finished } from "../raftkv-process.ts";

interface Site extends AsyncDisposable {
  readonly cluster: Deployment;
  readonly kv: Client;
  /** Runs a command, whose arguments contain no spaces. */
  run(line: string, stdin?: string): Promise<Finished>;
}

export async function startSite(): Promise<Site> {
  await using cleanup = new AsyncDisposableStack();
  const cluster = cleanup.use(await Deployment.create({ style: "etcd" }));
  await cluster.bootstrap([0], { flags: ["--bcrypt-cost=4"] });
  const address = cluster.clientAddress(0);
  const kv = cleanup.use(await waitFor("the member serves", () => connect({ endpoints: address })));
  const owned = cleanup.move();
  return {
    cluster,
    kv,
    run: (line, stdin = "") =>
      raftkv([...line.split(" "), "--address", address], { cwd: cluster.directory, stdin }),
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/** Enables authentication. The user alice, with the password pw, has this permission for the prefix app/. */
export async function enableAuthWithAlice(
  cluster: Deployment,
  permType: "READ" | "WRITE" | "READWRITE",
): Promise<void> {
  const perm = { permType, key: btoa("app/"), range_end: btoa("app0") };
  for (const [path, body] of [
    ["user/add", { name: "root", password: "pw" }],
    ["user/grant", { user: "root", role: "root" }],
    ["user/add", { name: "alice", password: "pw" }],
    ["role/add", { name: "app" }],
    ["role/grant", { name: "app", perm }],
    ["user/grant", { user: "alice", role: "app" }],
    ["enable", {}],
  ] as const)
    await cluster.call(0, `auth/${path}`, body);
}
