/** What the users of a standby can read after their rights have changed at the source (Y7), in virtual time. */
import { expect, spyOn } from "bun:test";
import { RaftKvError } from "../../src/base/errors.ts";
import { RPCS } from "../../src/client/core/rpcs.ts";
import { clusterProblems } from "../../src/health/problems.ts";
import type { AuthChange } from "../../src/engine/kv/auth/auth-change.ts";
import { singleKeyRange } from "../../src/engine/kv/key-range.ts";
import { RPC } from "../../src/net/methods.ts";
import type { MemberStatus } from "../../src/net/wire/wire.ts";
import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import type { SourceAndStandby } from "../../src/sim/standby/site-pair.ts";
import { etcdRequestForAuthChange } from "../../src/sim/world/clients/auth-messages.ts";
import { etcdRequest, type SimEtcdRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import { ClusterLink } from "../../src/standby/rpc/link.ts";
import { reloadStandbyFromSource } from "../../src/standby/loading.ts";
import { StandbyClient } from "../../src/standby/standby-client.ts";
import { planTakeoverOfLostSource } from "../../src/standby/takeover/exits.ts";
import { afterLongTests, beforeLongTests } from "../long-hooks.ts";
import { longTest } from "../long-test.ts";
import { atSite } from "../server/recording/simulated-site.ts";
import { StandbyWriter } from "../../src/standby/claim.ts";
import { following, replaceAgent, run, standbyState } from "./simulated-pair.ts";

const KEY = Buffer.from("secret");
const RANGE = singleKeyRange("secret");
const USERS: readonly AuthChange[] = [
  { kind: "addUser", user: "root", passwordHash: "root" },
  { kind: "grantRole", user: "root", role: "root" },
  { kind: "addRole", role: "reader" },
  { kind: "grantPermission", role: "reader", range: RANGE, access: "read" },
  ...["ann", "bob"].flatMap((user): AuthChange[] => [
    { kind: "addUser", user, passwordHash: user },
    { kind: "grantRole", user, role: "reader" },
  ]),
];
const ENABLE: AuthChange = { kind: "enable", tokenKey: "" };
const DELETE_ANN: AuthChange = { kind: "deleteUser", user: "ann" };
const ONLY_ROOT = "only root";

// Virtual time does not wait for the threads that hash passwords.
const spies = new DisposableStack();
beforeLongTests(() => {
  const { hashSync, verifySync } = Bun.password;
  const cheap = { algorithm: "bcrypt", cost: 4 } as const;
  spies.use(spyOn(Bun.password, "hash").mockImplementation(async (text) => hashSync(text, cheap)));
  spies.use(spyOn(Bun.password, "verify").mockImplementation(async (text, hash) => verifySync(text, hash)));
});
afterLongTests(() => spies.dispose());

/** Each side has one member. */
function withSource(story: (source: ClusterSite) => Promise<void>): Promise<void> {
  return atSite(1, story, undefined, 1);
}

async function send(site: ClusterSite, what: SimEtcdRequest): Promise<void> {
  const answer = await site.callEtcdApi(site.machines[0], what);
  if (typeof answer === "string") throw new Error(`${what.method}: ${answer}`);
}

function putSecret(source: ClusterSite, value: string): Promise<void> {
  return send(source, etcdRequest("KV/Put", [1, KEY], [2, value]));
}

async function followingWith(
  source: ClusterSite,
  changes: readonly AuthChange[],
  hasOwnLogin: boolean = false,
): Promise<SourceAndStandby> {
  // A site otherwise enables authentication by chance.
  source.enableAuthentication = async () => {};
  const pair = await following(source, Number(hasOwnLogin));
  await pair.stopOrKillAgents();
  for (const change of changes) await send(source, etcdRequestForAuthChange(change));
  await putSecret(source, "old");
  await pair.waitForStandbyCatchUp();
  return pair;
}

/** Starts an agent that gets a snapshot only while `budget.hasSnapshot` is true. */
async function rationAgent(pair: SourceAndStandby, budget: { hasSnapshot: boolean }): Promise<void> {
  await replaceAgent(pair, (parts) => {
    parts.source.budget.timeUntilSnapshotAllowedMs = () => (budget.hasSnapshot ? 0 : 100_000);
    return parts;
  });
  await pair.source.sleep(5000);
}

/** A user's password is its name. null: the client has no login. */
function clientOf({ standby }: SourceAndStandby, name: string | null): ClusterLink {
  const logins = async () => (name === null ? [] : [{ name, password: name }]);
  const { dialer } = standby.authenticator;
  return new ClusterLink(
    { name: "standby", addresses: [], dialer, loadAccounts: logins },
    standby.machines[0].address,
  );
}

/** Resolves to the secret, or to the error. */
function read(client: ClusterLink): Promise<string> {
  return client
    .call(RPCS.range, { key: KEY, serializable: true })
    .then(({ kvs }) => String(kvs[0]?.value), String);
}

/** Resolves to the messages and the error of a watch, which grow. */
async function watch(client: ClusterLink): Promise<readonly string[]> {
  await read(client);
  const seen: string[] = [];
  const messages = client.stream(RPCS.watch, { create_request: { key: KEY, start_revision: 1 } });
  Array.fromAsync(messages, (message) => seen.push(String(message))).catch((error: RaftKvError) =>
    seen.push(`${error.code}: ${error.message}`),
  );
  return seen;
}

function untilRead(pair: SourceAndStandby, name: string | null): Promise<void> {
  return pair.source.requireEventually(`${name} reads the new secret`, async () => {
    using client = clientOf(pair, name);
    return (await read(client)) === "new secret";
  });
}

async function warningOf({ standby }: SourceAndStandby): Promise<string | undefined> {
  const [machine] = standby.machines;
  await standby.sleep(1000);
  const members = [{ id: 0, address: machine.address, server: await standby.statusOf(machine) }];
  return clusterProblems(members as MemberStatus[], 0).find(({ kind }) => kind === "standbyUsers")?.text;
}

/** Resolves to the plan of the takeover. */
async function loseSource(pair: SourceAndStandby): Promise<string> {
  for (const machine of pair.source.machines) machine.kill();
  await pair.source.sleep(6000);
  pair.checker.isDataLossAccepted = true;
  let text = "";
  const hasOpened = await run(pair, async (parts) => {
    const plan = await planTakeoverOfLostSource(parts, new StandbyClient(parts));
    text = plan.confirmationLines.join("\n");
    await plan.run(() => {});
  });
  expect(hasOpened).toBeTrue();
  return text;
}

const LOSSES: readonly AuthChange[] = [
  DELETE_ANN,
  { kind: "revokePermission", role: "reader", range: RANGE },
  { kind: "setPassword", user: "ann", passwordHash: "other" },
];

longTest.each(LOSSES.flatMap((loss) => [true, false].map((has) => [loss.kind, has, loss] as const)))(
  "Y7: after %s, a token and its watch get no new key (the budget has a snapshot: %p)",
  (_, hasSnapshot, loss) =>
    withSource(async (source) => {
      const pair = await followingWith(source, [...USERS, ENABLE]);
      using ann = clientOf(pair, "ann");
      const seen = await watch(ann);
      await rationAgent(pair, { hasSnapshot });
      await send(source, etcdRequestForAuthChange(loss));
      await putSecret(source, "new secret");
      await untilRead(pair, "root");
      expect(await read(ann)).not.toBe("new secret");
      expect(seen.join()).toContain("old");
      expect(seen.join()).not.toContain("new secret");
    }),
);

longTest("Y7: the refusal outlasts restarts, lets watches retry, and ends when the users are copied", () =>
  withSource(async (source) => {
    const pair = await followingWith(source, [...USERS, ENABLE]);
    const budget = { hasSnapshot: false };
    const earlier = await watch(clientOf(pair, "bob"));
    await rationAgent(pair, budget);
    await send(source, etcdRequestForAuthChange(DELETE_ANN));
    await putSecret(source, "new secret");
    await untilRead(pair, "root");
    const later = await watch(clientOf(pair, "bob"));
    await rationAgent(pair, budget);
    for (const seen of [earlier, later]) expect(seen.at(-1)).toMatch(/^unavailable: .*only root/);
    for (const machine of pair.standby.machines) machine.kill();
    for (const machine of pair.standby.machines) machine.start();
    await untilRead(pair, "root");
    expect(await read(clientOf(pair, "bob"))).toContain(ONLY_ROOT);
    budget.hasSnapshot = true;
    await untilRead(pair, "bob");
    expect(await warningOf(pair)).toBeUndefined();
  }),
);

longTest.each([
  ["enabling authentication holds new keys back", ENABLE, "old"],
  ["another change holds nothing back", DELETE_ANN, "new secret"],
])("Y7: at a standby without authentication, %s", (_, change, expected) =>
  withSource(async (source) => {
    const pair = await followingWith(source, USERS);
    const budget = { hasSnapshot: false };
    await rationAgent(pair, budget);
    await send(source, etcdRequestForAuthChange(change));
    await putSecret(source, "new secret");
    await source.sleep(8000);
    expect(await read(clientOf(pair, null))).toBe(expected);
    budget.hasSnapshot = true;
    await untilRead(pair, "bob");
  }),
);

longTest(
  "the last revision of a source that fails before its users are checked is served, and leaves no warning",
  () =>
    withSource(async (source) => {
      const pair = await followingWith(source, [...USERS, ENABLE]);
      await rationAgent(pair, { hasSnapshot: false });
      const { revision } = standbyState(pair);
      source.network.onCallArrived = ({ path, serverHost }) => {
        const member = source.machines.find((machine) => machine.host === serverHost);
        const hasSent = member !== undefined && pair.checker.stateMachines.get(member)?.revision !== revision;
        if (hasSent && path === RPC.Auth.AuthStatus.path) for (const each of source.machines) each.kill();
      };
      await source.callEtcdApi(source.machines[0], etcdRequest("KV/Put", [1, KEY], [2, "new secret"]));
      await untilRead(pair, "bob");
      expect(await loseSource(pair)).not.toContain("revoked");
      expect(await warningOf(pair)).toBeUndefined();
    }),
);

longTest("Y7: a standby with frozen users serves only root", () =>
  withSource(async (source) => {
    const pair = await followingWith(source, [...USERS, ENABLE]);
    await run(pair, async (parts) => {
      const claim = await StandbyWriter.acquireWriteAccessWithRetries(parts, new StandbyClient(parts));
      await claim.saveNotesAndReleaseWriteAccess({ users: { isCopyingDisabled: true } });
    });
    await putSecret(source, "new secret");
    await untilRead(pair, "root");
    expect(await read(clientOf(pair, "ann"))).toContain(ONLY_ROOT);
  }),
);

longTest("Y7: a download that fails leaves only root served", () =>
  withSource(async (source) => {
    const pair = await followingWith(source, [...USERS, ENABLE]);
    await replaceAgent(pair, (parts) => ({
      ...parts,
      createScratchFile: () => Promise.reject(new RaftKvError("diskFull", "no disk space")),
    }));
    await send(source, etcdRequestForAuthChange(DELETE_ANN));
    await putSecret(source, "new secret");
    await source.sleep(8000);
    expect(await read(clientOf(pair, "ann"))).toContain(ONLY_ROOT);
  }),
);

longTest("Y7: a takeover with stale users serves them, and warns until the operator has checked them", () =>
  withSource(async (source) => {
    const pair = await followingWith(source, [...USERS, ENABLE]);
    await rationAgent(pair, { hasSnapshot: false });
    await send(source, etcdRequestForAuthChange(DELETE_ANN));
    await putSecret(source, "new secret");
    await untilRead(pair, "root");
    expect(await loseSource(pair)).toContain("revoked");
    await untilRead(pair, "bob");
    await send(pair.standby, etcdRequestForAuthChange({ kind: "addRole", role: "unrelated" }));
    const [, role = ""] = /raftkv role add ([\w-]+)/.exec((await warningOf(pair)) ?? "") ?? [];
    expect(role).not.toBe("");
    await send(pair.standby, etcdRequestForAuthChange({ kind: "addRole", role }));
    expect(await warningOf(pair)).toBeUndefined();
  }),
);

longTest("B16: a standby copies a revocation, and that it was taken back, without authentication", () =>
  withSource(async (source) => {
    const revocation = { id: "*", name: "pay", revokedAtMs: 0, expiresAtMs: 0 };
    const pair = await followingWith(source, [{ kind: "revokeCertificate", revocation }]);
    expect(standbyState(pair).auth.revocations).toMatchObject([{ id: "*", name: "pay" }]);
    await rationAgent(pair, { hasSnapshot: true });
    await send(source, etcdRequestForAuthChange({ kind: "unrevokeCertificate", revocation }));
    await putSecret(source, "new");
    await pair.waitForStandbyCatchUp();
    expect(standbyState(pair).auth.revocations).toEqual([]);
  }),
);

const NEEDS_LOGIN = "user name is empty";

async function disableAuth(pair: SourceAndStandby): Promise<void> {
  await send(pair.source, etcdRequest("Auth/AuthDisable"));
  await pair.source.requireEventually(
    "the agent has sent the users",
    () => pair.checker.storedNotes?.usersMark.startsWith("false") === true,
  );
}

// The simulator's checker also looks at the standby after every entry, so there is no open moment.
longTest.each<[string, readonly AuthChange[], (pair: SourceAndStandby) => Promise<unknown>]>([
  ["the first snapshot", [], async () => {}],
  ["users that the source does not enable", USERS, (pair) => pair.source.sleep(10_000)],
  [
    "a reload",
    [],
    async (pair) =>
      expect(await run(pair, async (parts) => void (await reloadStandbyFromSource(parts)))).toBe(true),
  ],
  ["auth disable at the source", [...USERS, ENABLE], disableAuth],
  ["a takeover", [], async (pair) => expect(await loseSource(pair)).toContain("must log in")],
])("Y8: a standby keeps its own login after %s", (_, changes, act) =>
  withSource(async (source) => {
    const pair = await followingWith(source, changes, true);
    await act(pair);
    expect(await read(clientOf(pair, null))).toContain(NEEDS_LOGIN);
    expect(await warningOf(pair)).toBeUndefined();
  }),
);

longTest("Y8: a standby without its own login is as open as its source", () =>
  withSource(async (source) => {
    const pair = await followingWith(source, [...USERS, ENABLE]);
    expect(await read(clientOf(pair, null))).toContain(NEEDS_LOGIN);
    await disableAuth(pair);
    await putSecret(source, "new secret");
    await untilRead(pair, null);
  }),
);

longTest("Y8: a standby with its own login still copies the source's revocations", () =>
  withSource(async (source) => {
    const revocation = { id: "*", name: "pay", revokedAtMs: 0, expiresAtMs: 0 };
    const pair = await followingWith(source, [{ kind: "revokeCertificate", revocation }], true);
    await source.requireEventually(
      "the revocation is copied",
      () => standbyState(pair).auth.revocations.length > 0,
    );
    expect(await read(clientOf(pair, null))).toContain(NEEDS_LOGIN);
  }),
);
