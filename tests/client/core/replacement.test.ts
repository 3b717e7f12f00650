import { Metadata } from "@grpc/grpc-js";
import { expect, test } from "bun:test";
import { toAttemptFailure } from "../../../src/client/core/failure.ts";
import { ClusterReplacementDetector } from "../../../src/client/core/replacement.ts";
import { STATUS } from "../../../src/net/grpc/status.ts";

test.each([
  ["etcdserver: no leader", false],
  ["this member has not caught up since its start: there is no leader", false],
  ["no leader served the call in time", false],
  ["connection refused", true],
])("after %p, a foreign cluster counts as the replacement: %p", (details, isReplaced) => {
  const detector = new ClusterReplacementDetector(["a", "b"]);
  detector.recordOwnClusterAnswer("a");
  expect(detector.recordOtherClusterAndCheckReplaced("a", 0)).toBe(false);
  const cause = Object.assign(new Error(details), {
    code: STATUS.unavailable,
    details,
    metadata: new Metadata(),
  });
  detector.resetIfErrorMeansNoLeader(toAttemptFailure(cause, { address: "b", isRaftKv: true }).error);
  expect(detector.recordOtherClusterAndCheckReplaced("a", 5000)).toBe(isReplaced);
});
