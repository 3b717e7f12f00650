import { expect, test } from "bun:test";
import { isVerdict, shouldRetryForwardedCall } from "../../../src/routing/calls/attempt-outcome.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import { errorCodeFromWire, errorCodeOfStatus, reasonOf } from "../../../src/net/wire/error-codes.ts";
import {
  grpcErrorWithReason,
  userFacingErrorText,
  ETCD_ERRORS,
  etcdError,
  type EtcdErrorText,
} from "../../../src/net/wire/etcd-errors.ts";
import { DISKS_FULL_ERROR, NOT_PROPOSED_ERROR } from "../../../src/net/wire/write-errors.ts";

test("the reason decides, whatever the text is", () => {
  expect(isVerdict(grpcErrorWithReason("verdict", STATUS.unknown, "reworded"))).toBe(true);
  expect(isVerdict(grpcErrorWithReason("other", STATUS.invalidArgument, "etcdserver: key not found"))).toBe(
    false,
  );
  expect(shouldRetryForwardedCall(grpcErrorWithReason("answerLost", STATUS.unavailable, "reworded"))).toBe(
    false,
  );
  expect(shouldRetryForwardedCall(grpcErrorWithReason("damaged", STATUS.dataLoss, "reworded"))).toBe(true);
});

test("an error of etcd has the same reason as ours", () => {
  const texts = Object.keys(ETCD_ERRORS) as EtcdErrorText[];
  for (const { status, message, reason } of [...texts.map(etcdError), NOT_PROPOSED_ERROR])
    expect<string | null>(reasonOf(new GrpcError(status, message))).toBe(reason);
  expect(reasonOf(new GrpcError(STATUS.unavailable, "the connection was lost"))).toBeNull();
});

test("a refusal that a member also gives before it proposes a write is no verdict", () => {
  const texts = [
    "mvcc: database space exceeded",
    "request is too large",
    "corrupt cluster",
    "permission denied",
  ] as const;
  expect(texts.map(etcdError).filter(isVerdict)).toEqual([]);
});

test("full disks have etcd's exact error, and only the reason names them", () => {
  const { status, message, reason } = etcdError("mvcc: database space exceeded");
  expect([DISKS_FULL_ERROR.status, DISKS_FULL_ERROR.message]).toEqual([status, message]);
  expect(errorCodeOfStatus(status, DISKS_FULL_ERROR.reason)).toBe(errorCodeOfStatus(status, reason));
  expect(userFacingErrorText(message, reasonOf(DISKS_FULL_ERROR))).toContain("exceeded: the disk is full");
  expect(userFacingErrorText(message, "noSpace")).toBe("mvcc: database space exceeded");
});

test("a code or a status that several kinds of errors share is read as the general one", () => {
  expect([errorCodeFromWire("UNAVAILABLE"), errorCodeFromWire("INTERNAL")]).toEqual([
    "unavailable",
    "internal",
  ]);
  expect(errorCodeOfStatus(STATUS.unavailable, null)).toBe("unknownOutcome");
  expect(errorCodeOfStatus(STATUS.resourceExhausted, "other")).toBe("invalidArgument");
  expect(errorCodeOfStatus(STATUS.resourceExhausted, "noSpace")).toBe("diskFull");
});
