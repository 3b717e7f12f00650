import { expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import { errorNameOf, type ErrorName } from "../../../src/client/core/error-names.ts";
import { classifyErrorStatus, errorStatusOf, hasErrorName } from "../../../src/client/core/classify.ts";
import { ETCD_ERRORS, etcdError, type EtcdErrorText } from "../../../src/net/wire/etcd-errors.ts";
import { NOT_PROPOSED_ERROR } from "../../../src/net/wire/write-errors.ts";
import { statusOf } from "../sdk/sessions/scripted-servers.ts";

test.each<[string, ErrorName | null]>([
  ["etcdserver: permission denied", "denied"],
  ["rpc error: code = PermissionDenied desc = etcdserver: permission denied", "denied"],
  ["auth: invalid auth token", "invalidToken"],
  ["mvcc: required revision has been compacted", "compacted"],
  ["grpc: received message larger than max (9 vs. 8)", "messageTooLarge"],
  ["Received message larger than max (9 vs 8)", "messageTooLarge"],
  ["Attempted to send message with a size larger than 8", "messageTooLarge"],
  ['etcdserver: quota exceeded: the limit for the prefix "message larger than " is 1 keys', null],
  ["etcdserver: the limit for the user requested lease not found", null],
])("%p has the name %p", (message, name) => {
  expect(errorNameOf(message)).toBe(name);
});

test("an error is the same over both transports, with and without its reason", () => {
  for (const error of (Object.keys(ETCD_ERRORS) as EtcdErrorText[]).map(etcdError))
    for (const reason of [error.reason, ""])
      expect(errorStatusOf(statusOf({ code: error.status, details: error.message, reason }))).toEqual(
        errorStatusOf(error),
      );
});

test("the status among the causes decides, unless an earlier attempt is in doubt", () => {
  const cause = new RaftKvError("failedPrecondition", "reworded", {
    cause: etcdError("request is too large"),
  });
  const errors = [
    new RaftKvError("io", "wrapped", { cause }),
    new RaftKvError("unknownOutcome", "in doubt", { cause }),
    new RaftKvError("invalidArgument", "etcdserver: request is too large"),
  ];
  expect(errors.map((error) => hasErrorName(error, "resultTooLarge"))).toEqual([true, false, false]);
});

test("C2: only from RaftKV does an exceeded deadline show that a write was not proposed", () => {
  expect(
    [true, false].map(
      (isRaftKv) => classifyErrorStatus(errorStatusOf(NOT_PROPOSED_ERROR), isRaftKv).writeEffect,
    ),
  ).toEqual(["none", "unknown"]);
});
