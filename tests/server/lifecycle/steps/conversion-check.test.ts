import * as files from "node:fs/promises";
import * as clocks from "../../../../src/base/clock.ts";
import * as directories from "../../../../src/etcd-files/data-directory.ts";
import * as conversion from "../../../../src/server/lifecycle/steps/conversion.ts";
import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import {
  checkConversion,
  type EtcdDirectoryToCheck,
} from "../../../../src/server/lifecycle/steps/conversion-check.ts";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";
import { archiveOf } from "../../../etcd-files/recorded.ts";
import { longTest } from "../../../long-test.ts";

afterEach(() => mock.restore());

/** Checks a recorded member. `changed` replaces what is read of its files, and `meanwhile` runs in place of each pause. */
async function check(
  changed: object = {},
  flags: Partial<EtcdDirectoryToCheck> = {},
  meanwhile = async (_database: string) => {},
) {
  await using directory = await temporaryDirectory();
  await (await archiveOf("3.5.21")).extract(directory.path, { glob: "b/**" });
  const path = `${directory.path}/b`;
  const { inspectEtcdDirectory } = directories;
  using _ = spyOn(directories, "inspectEtcdDirectory").mockImplementation(async (...args) =>
    Object.defineProperties(await inspectEtcdDirectory(...args), Object.getOwnPropertyDescriptors(changed)),
  );
  spyOn(clocks, "pause").mockImplementation(() => meanwhile(`${path}/member/snap/db`));
  const findings = { refusals: [], warnings: [] };
  const plan = await checkConversion(
    { fs: new OsFileSystem(), path, walDirectory: null, forcesNewCluster: false, ...flags },
    findings,
  );
  return { ...plan, ...findings };
}

function refuse(): never {
  throw new RaftKvError("failedPrecondition", "refused");
}

longTest("a check reads the data, and warns of what a conversion would drop", async () => {
  expect(await check()).toMatchObject({
    data: { revision: 14, keys: 93 },
    refusals: [],
    warnings: [],
    isIncomplete: false,
  });
  expect((await check({ hasV2Keys: true, areWritesFenced: true })).warnings.join()).toMatch(
    /API v2.*is fenced/,
  );
});

test.each([
  [true, false, ["refused"]],
  [true, true, []],
  [false, false, []],
])(
  "members on several machines (authentication: %p, certificates: %p)",
  async (isAuthEnabled, provesMembers, refusals) => {
    spyOn(conversion, "requireMembersOnOneMachine").mockImplementation(refuse);
    expect(await check({ isAuthEnabled }, { authenticatesPeers: provesMembers })).toMatchObject({ refusals });
  },
);

test.each([
  [true, []],
  [false, ["refused"]],
])("a database may lack writes of the log only while etcd runs: %p", async (isRunning, refusals) => {
  spyOn(conversion, "isLocked").mockResolvedValue(isRunning);
  expect(await check({ requireWalFullyApplied: refuse, hasExactConsistentIndex: true })).toMatchObject({
    refusals,
  });
});

test("a step that fails three times while etcd writes is left undecided", async () => {
  let writes = 0;
  const found = await check({ readState: refuse }, {}, (database) => files.utimes(database, 0, ++writes));
  expect([found, writes]).toMatchObject([
    {
      data: null,
      isIncomplete: true,
      refusals: [],
      warnings: [expect.stringContaining("kept writing: the keys")],
    },
    3,
  ]);
});

test.each([
  [0, []],
  [9, [expect.stringContaining("has 1 free")]],
])("a full file system with %d blocks is refused if it reports a size", async (blocks, refusals) => {
  spyOn(files, "statfs").mockResolvedValue({ blocks, bavail: 1, bfree: 1, bsize: 1 } as never);
  expect(await check()).toMatchObject({ refusals });
});

test("a directory that this user cannot write to is refused", async () => {
  spyOn(files, "access").mockImplementation(async () => refuse());
  expect((await check()).refusals.join()).toContain("this user cannot write");
});

test("a bug is not reported as a refusal", async () => {
  await expect(check({ readState: () => Promise.reject(new TypeError("a bug")) })).rejects.toThrow("a bug");
});
