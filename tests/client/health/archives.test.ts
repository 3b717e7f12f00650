import { expect, test } from "bun:test";
import { archivesOf, archiveWarnings } from "../../../src/client/health/archives.ts";
import type { MemberStatus } from "../../../src/net/wire/wire.ts";

test.each([
  [3, ""],
  [4, "backupFailing"],
])(
  "K7: at cluster version %d, an agent that makes no proofs causes the warning %p",
  (clusterVersion, kind) => {
    const member = { server: { clusterVersion, backupLagMs: 0 } } as MemberStatus;
    const warnings = archivesOf([member]).flatMap(archiveWarnings);
    expect(warnings.map(([each]) => each).join()).toBe(kind);
  },
);
