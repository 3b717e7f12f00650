/** `raftkv limit …`: sets, lists and removes the limits of prefixes and users. */
import { RaftKvError } from "../../../base/errors.ts";
import { callLimitsService } from "../../../client/commands/limits.ts";
import {
  limitValidationError,
  MAX_LIMIT_NAME_BYTES,
  MAX_USAGE_LIMIT_COUNT,
  LIMIT_KINDS,
  type UsageLimit,
  type LimitSubject,
  type LimitKind,
} from "../../../engine/kv/limits.ts";
import {
  LIST_LIMITS_RPC,
  REMOVE_LIMIT_RPC,
  SET_LIMIT_RPC,
  type LimitStatus,
} from "../../../net/wire/limit-codec.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { booleanFlag, option, optionalArgument } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION, keyToJson, keyToText } from "../../shared/keys.ts";
import { successResult, UsageError } from "../../shared/result.ts";
import { refuseUserWithPassword, withoutPossiblePassword } from "../users/user-name.ts";
import { renderTable, type Cell } from "../../shared/table.ts";
import { userOrRoleNameReader, utf8TextReader } from "../../shared/values.ts";
import { countLimitReader, sizeLimitReader, formatSizeLimit } from "../../../base/config/amounts.ts";
import { raftKvPasswordOf } from "../../shared/connection/raftkv-variables.ts";
import { withUserFlagAsLimitTarget } from "./user-option.ts";

const OPTION_NAME_BY_MEASURE = {
  keys: "keys",
  bytes: "bytes",
  writesPerSecond: "writes-per-second",
  writeBytesPerSecond: "write-bytes-per-second",
  readsPerSecond: "reads-per-second",
  readBytesPerSecond: "read-bytes-per-second",
} as const satisfies Record<LimitKind, string>;

const PREFIX_ARGUMENT = optionalArgument(
  utf8TextReader,
  'The limit is for the keys that begin with this. "" stands for all keys',
);

const LIMIT_TARGET_OPTIONS = {
  "for-user": option(
    "NAME",
    userOrRoleNameReader,
    "The limit is for the calls of this user. A colon is part of the name. Without a PREFIX, --user NAME does the same, and a second --user logs in",
  ),
  ...BASE64_OPTION,
};

export const limitSetCommand = withUserFlagAsLimitTarget(
  defineClientCommand({
    name: "limit set",
    summary: "Limit the keys under a prefix, or the calls of a user",
    details:
      "A prefix quota refuses the writes that would exceed it, and never a delete. A rate delays calls, and refuses them at their " +
      "deadline, or when too many wait. The numbers are for the whole cluster. The limit replaces an earlier one of the same prefix or user as a whole. " +
      `A cluster has at most ${MAX_USAGE_LIMIT_COUNT} limits, with names of up to ${MAX_LIMIT_NAME_BYTES} bytes. ` +
      `1MB is 1,000,000 bytes, and 1MiB is 1,048,576.`,
    arguments: { prefix: PREFIX_ARGUMENT },
    options: {
      keys: option("COUNT", countLimitReader, "Prefix quota: the most keys under the prefix"),
      bytes: option(
        "SIZE",
        sizeLimitReader,
        "Prefix quota: the most bytes of these keys and their values, without history",
      ),
      "writes-per-second": option("COUNT", countLimitReader, "Rate of writes"),
      "write-bytes-per-second": option("SIZE", sizeLimitReader, "Rate of the bytes that are written"),
      "reads-per-second": option("COUNT", countLimitReader, "Rate of reads"),
      "read-bytes-per-second": option("SIZE", sizeLimitReader, "Rate of the bytes that are read"),
      "dry-run": booleanFlag("Only count and log the calls that reach the limit"),
      ...LIMIT_TARGET_OPTIONS,
    },
    defaultTimeoutSeconds: 5,
    examples: [
      "limit set /registry/events/ --keys 100000 --bytes 1GB --writes-per-second 200",
      "limit set --user batch --read-bytes-per-second 20MB --dry-run",
    ],
    async run(values) {
      const given = LIMIT_KINDS.filter((measure) => values[OPTION_NAME_BY_MEASURE[measure]] !== null);
      const numbers = Object.fromEntries(
        given.map((measure) => [measure, values[OPTION_NAME_BY_MEASURE[measure]]]),
      );
      const limit: UsageLimit = { ...parseLimitSubject(values), ...numbers, isDryRun: values["dry-run"] };
      const problem = limitValidationError(limit);
      if (problem !== null)
        throw new UsageError(
          given.length > 0 ? problem : `${problem}, such as --keys or --writes-per-second`,
        );
      await refuseUserWithPassword(values.etcd, values["for-user"] ?? "");
      const { former } = await callLimitsService(values, SET_LIMIT_RPC, limit);
      const lines = [`limited ${limitTargetText(limit)}: ${limitValuesText(limit)}`];
      if (former !== null) lines.push(`this replaces: ${limitValuesText(former)}`);
      if (limit.scope === "user") {
        const { users } = await values.etcd.call("Auth/UserList", {});
        const enabled = await values.etcd.isAuthEnabled();
        if (!enabled)
          lines.push(
            "authentication is disabled, so it holds only for clients whose certificate has this name",
          );
        else if (!users.includes(values["for-user"] ?? ""))
          lines.push('there is no such user yet: see "raftkv user list"');
      }
      return successResult(lines.join("\n"), {
        ok: true,
        limit: limitJson(limit),
        former: former && limitJson(former),
      });
    },
  }),
);

export const limitListCommand = defineClientCommand({
  name: "limit list",
  summary: "List the limits, their present use, and how often they were reached",
  details:
    "REACHED counts the calls that were refused or delayed, or would have been without --dry-run. Each member counts from its " +
    "start, or from the last change of the limit.",
  defaultTimeoutSeconds: 5,
  async run(values) {
    const { limits, silentMembers } = await callLimitsService(values, LIST_LIMITS_RPC, { local: false });
    const table = renderTable(
      ["FOR", "MEASURE", "LIMIT", "USED", "REACHED", "MODE"],
      limits.flatMap(limitUsageRows),
    );
    const silent = silentMembers.join(", ");
    const json = limits.map(({ limit, uses }) => ({
      ...limitJson(limit),
      used: Object.fromEntries(uses.map(({ measure, used }) => [measure, used ?? null])),
      reached: Object.fromEntries(uses.map(({ measure, reached }) => [measure, reached])),
    }));
    const stderr = silent === "" ? null : `the counts lack the members that did not answer: ${silent}`;
    return successResult(
      limits.length === 0 ? "there are no limits" : table,
      { limits: json, silentMembers },
      stderr,
    );
  },
});

export const limitRemoveCommand = withUserFlagAsLimitTarget(
  defineClientCommand({
    name: "limit remove",
    summary: "Remove the limit of a prefix or a user",
    arguments: { prefix: PREFIX_ARGUMENT },
    options: LIMIT_TARGET_OPTIONS,
    defaultTimeoutSeconds: 5,
    examples: ["limit remove /registry/events/", "limit remove --user batch"],
    async run(values) {
      const subject = parseLimitSubject(values);
      // Even a removal that finds no limit is written to the Raft log, so look first if the name may contain a password.
      if (subject.scope === "user" && subject.name.includes(":")) {
        const { limits } = await callLimitsService(values, LIST_LIMITS_RPC, { local: false });
        if (!limits.some(({ limit }) => limit.scope === "user" && limit.name === subject.name))
          throw noLimitError({ ...subject, name: withoutPossiblePassword(subject.name) });
      }
      const { former } = await callLimitsService(values, REMOVE_LIMIT_RPC, { ...subject, isDryRun: false });
      if (former === null) throw noLimitError(subject);
      return successResult(`removed the limit for ${limitTargetText(subject)}: ${limitValuesText(former)}`, {
        ok: true,
        former: limitJson(former),
      });
    },
  }),
);

function noLimitError(subject: LimitSubject): RaftKvError {
  return new RaftKvError(
    "failedPrecondition",
    `there is no limit for ${limitTargetText(subject)}: see "raftkv limit list"`,
  );
}

interface LimitTargetFlagValues {
  readonly prefix: string | null;
  readonly "for-user": string | null;
  readonly user: string | null;
  readonly "password-file": string | null;
  readonly base64: boolean;
}

/** Returns the prefix or user that the limit applies to. Throws UsageError. */
function parseLimitSubject({
  prefix,
  "for-user": user,
  user: login,
  base64,
  ...rest
}: LimitTargetFlagValues): LimitSubject {
  // The arguments `/app --user alice` look like a limit for alice under /app. But with a PREFIX, --user is the login,
  // so the limit would apply to all users. A --user without a password suggests this mistake, so refuse it.
  const hasPassword =
    login?.includes(":") === true ||
    rest["password-file"] !== null ||
    raftKvPasswordOf(login ?? "") !== undefined;
  if (prefix !== null && (user !== null || (login !== null && login !== "root" && !hasPassword)))
    throw new UsageError(
      "a limit is for a PREFIX or for a user, not for both. To log in, give --user with a password",
    );
  if (user !== null) return { scope: "user", name: Buffer.from(user).toString("latin1") };
  if (prefix === null)
    throw new UsageError('give a PREFIX, or --user NAME. The prefix "" stands for all keys');
  return { scope: "prefix", name: argumentBytes(prefix, base64).toString("latin1") };
}

function limitTargetText({ scope, name }: LimitSubject): string {
  return name === "" ? "all keys" : `${scope} ${keyToText(Buffer.from(name, "latin1"))}`;
}

function amountText(measure: LimitKind, amount: number): string {
  return /bytes/i.test(measure) ? formatSizeLimit(amount) : `${amount}`;
}

function limitValuesText(limit: UsageLimit): string {
  const parts = LIMIT_KINDS.flatMap((measure) => {
    const amount = limit[measure];
    return amount === undefined ? [] : [`${OPTION_NAME_BY_MEASURE[measure]} ${amountText(measure, amount)}`];
  });
  return parts.join(", ") + (limit.isDryRun ? " (dry run)" : "");
}

function limitUsageRows({ limit, uses }: LimitStatus): readonly (readonly Cell[])[] {
  return uses.map(({ measure, used, reached }) => [
    limitTargetText(limit),
    OPTION_NAME_BY_MEASURE[measure],
    amountText(measure, limit[measure] ?? 0),
    used === undefined ? null : amountText(measure, used),
    reached,
    limit.isDryRun ? "dry run" : "enforced",
  ]);
}

function limitJson({ scope, name, isDryRun, ...numbers }: UsageLimit): object {
  return { [scope]: keyToJson(Buffer.from(name, "latin1")), ...numbers, dryRun: isDryRun };
}
