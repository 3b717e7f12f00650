import { afterEach, beforeEach, expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import { initialConfiguration, type Configuration } from "../../../src/engine/raft/configuration.ts";
import { PLAIN_DIALER } from "../../../src/net/dialer.ts";
import {
  startOrRejoin,
  type AutoRejoin,
  type KnownMember,
} from "../../../src/server/lifecycle/steps/auto-rejoin.ts";
import { freePorts } from "../../harness/free-ports.ts";
import { FakeMember } from "./steps/fake-member.ts";
import { OS_SYSTEM } from "../../../src/server/system.ts";

const REFUSAL = new RaftKvError("failedPrecondition", "refused");

/** Server 0 runs. The server under test has the address of server 1. */
let zero: FakeMember;
let basePort: number;
let members: Configuration;
let search: AutoRejoin;

const addressOf = (id: number): string => `127.0.0.1:${basePort + id}`;

beforeEach(async () => {
  basePort = await freePorts(3);
  members = initialConfiguration([0, 1, 2], addressOf);
  zero = await FakeMember.start(basePort, { id: 0, clusterId: "c", members });
  const [own, contacts, stop] = [[addressOf(1)], [0, 2].map(addressOf), new AbortController().signal];
  search = {
    own,
    contacts,
    stop,
    system: OS_SYSTEM,
    dialer: PLAIN_DIALER,
    hasData: async () => false,
    retryMs: 0,
  };
});

afterEach(() => zero.close());

const choice = (more: Partial<AutoRejoin> = {}): Promise<KnownMember | null> =>
  startOrRejoin({ ...search, ...more }, async (known) => known);

test("a member without data rejoins, and one that was only added joins", async () => {
  expect(await choice()).toEqual({ id: 1, creation: { kind: "rejoin", clusterId: "c", members } });
  zero.status = { ...zero.status, unstarted: members.slice(1, 2) };
  expect(await choice()).toMatchObject({ id: 1, creation: { kind: "join" } });
});

test("a member with data, a stranger and a member of a new cluster start as without the flag", async () => {
  expect(await choice({ hasData: async () => true })).toBeNull();
  zero.status = { ...zero.status, members: initialConfiguration([0, 2], addressOf) };
  expect(await choice()).toBeNull();
  zero.status = { id: 0, role: "waiting" };
  expect(await choice()).toBeNull();
  await expect(startOrRejoin(search, () => Promise.reject(REFUSAL))).rejects.toBe(REFUSAL);
});

test("a cluster that responds late is rejoined, and a refusal is waited out", async () => {
  const running = zero.status;
  zero.status = {};
  const kinds: unknown[] = [];
  await startOrRejoin(search, async (known) => {
    zero.status = running;
    if (kinds.push(known?.creation.kind) < 3) throw REFUSAL;
  });
  expect(kinds).toEqual([undefined, "rejoin", "rejoin"]);
});

test("the wait ends with a stop, and with fewer than three voters", async () => {
  const refused = (more: Partial<AutoRejoin>): Promise<unknown> =>
    startOrRejoin({ ...search, ...more }, () => Promise.reject(REFUSAL)).catch((error: unknown) => error);
  expect(await refused({ stop: AbortSignal.abort() })).toMatchObject({ code: "unavailable" });
  zero.status = { ...zero.status, members: members.slice(0, 2) };
  expect(await refused({})).toBe(REFUSAL);
});

test("P9: a second process does not take the place of a member that is running", async () => {
  const one = await FakeMember.start(basePort + 1, { id: 1, clusterId: "c", members });
  const error = await choice().catch((reason: unknown) => reason);
  await one.close();
  expect(error).toMatchObject({ message: expect.stringContaining("it is already running") });
});
