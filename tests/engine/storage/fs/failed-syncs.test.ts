import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { syncDirectoryUntilFailure } from "../../../../src/engine/storage/fs/failed-syncs.ts";

test.each([
  ["io", "EIO", "io"],
  ["io", "ENOENT", "synced"],
  ["diskFull", "EMFILE", "synced"],
] as const)(
  "P5: after a directory's fsync fails with %s (%s), the next one ends as %s",
  async (code, errno, next) => {
    const faults = [
      new RaftKvError(code, "cannot sync", { cause: Object.assign(new Error(errno), { code: errno }) }),
    ];
    const syncDirectory = () => (faults.length > 0 ? Promise.reject(faults.pop()) : Promise.resolve());
    const sync = syncDirectoryUntilFailure({ syncDirectory });
    const outcomeOf = (path: string) =>
      sync(path).then(
        () => "synced",
        (error: RaftKvError): string => error.code,
      );
    expect([await outcomeOf("a"), await outcomeOf("a"), await outcomeOf("b")]).toEqual([
      code,
      next,
      "synced",
    ]);
  },
);
